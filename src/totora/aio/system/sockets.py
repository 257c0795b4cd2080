"""Binds sockets and sets their options, for all ports of a node."""

from __future__ import annotations

import errno
import socket
from collections.abc import Sequence
from typing import Final

from .forking import keep_from_children
from .resolving import AddrInfo

BACKLOG: Final = 1024


def tune(sock: socket.socket, *, idle_s: int, interval_s: int, timeout_ms: int = 0) -> None:
    """Send small messages at once, and find out if the other host has gone.

    idle_s, interval_s: the time before the first of three probes, and between them.
    timeout_ms: how long data may remain unacknowledged; 0: the default of the system.
    """
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        ("TCP_KEEPIDLE", idle_s),
        ("TCP_KEEPALIVE", idle_s),  # macOS calls it so.
        ("TCP_KEEPINTVL", interval_s),
        ("TCP_KEEPCNT", 3),
        ("TCP_USER_TIMEOUT", timeout_ms),
    ):
        if hasattr(socket, option):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)


def bound(found: AddrInfo) -> socket.socket:
    """A bound socket, which listens if it can. Raises OSError."""
    family, kind, protocol, _, name = found
    sock = socket.socket(family, kind, protocol)
    try:
        sock.setblocking(False)
        keep_from_children(sock.fileno())
        if kind == socket.SOCK_STREAM:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        else:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
            # On macOS this limits the size of a datagram, to 9 KiB by default.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 256 << 10)
        sock.bind(name)
        if kind == socket.SOCK_STREAM:
            # Two sockets may be bound to this address, but only one can listen.
            sock.listen(BACKLOG)
    except BaseException:
        sock.close()
        raise
    return sock


def all_bound(infos: Sequence[AddrInfo]) -> list[socket.socket]:
    """Bound sockets for all of these addresses that this host has, because a name may resolve to one of each family. Raises
    OSError.
    """
    sockets: list[socket.socket] = []
    missing: OSError | None = None
    try:
        for family, kind, protocol, text, name in dict.fromkeys(infos):
            # Port 0 chooses a port. The others use the same one.
            port = name[1] or (sockets[0].getsockname()[1] if sockets else 0)
            try:
                sockets.append(bound((family, kind, protocol, text, (name[0], port, *name[2:]))))
            except OSError as error:
                if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                    raise
                missing = error
        if not sockets:
            raise missing or OSError("no address is known for it")
    except BaseException:
        for sock in sockets:
            sock.close()
        raise
    return sockets
