"""`UdpSockets`: sends and receives the UDP datagrams of a node, for the module `network`."""

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ...types import Address, format_address
from .dialling import task_of
from .log_messages import log_event
from .rate_limit import RateLimiter
from .readers import add_reader, remove_reader
from .resolving import is_name, late_lookup, look_up

LOOK_UP_EVERY_S: Final = 5.0
WARN_EVERY_NS: Final = 60_000_000_000

_OTHER_FAMILY: Final = (
    "has only IPv4 or IPv6, and this node only the other: list all nodes with addresses of one family"
)


class UdpSockets:
    """The UDP sockets of a node, one for each address on which it listens.

    Each is read until it is empty, so that a burst does not overflow it.

    Names are resolved in other threads, and again from time to time. Datagrams that are sent before that are lost. Datagrams from
    an address of a name have that name as their sender.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        sockets: Sequence[socket.socket],
        address: Address,
        received: Callable[[Address, bytes], None],
    ) -> None:
        self._loop = loop
        self._sockets = sockets
        self._senders = {sock.family == socket.AF_INET6: sock for sock in reversed(sockets)}
        """The first socket of each family, by whether that is IPv6."""
        self._warnings = RateLimiter(WARN_EVERY_NS)
        self._received = received
        self.address = address
        self._closed = False
        self._found: dict[Address, Address] = {}
        self._named: dict[Address, Address] = {}
        self._look_up_at: dict[Address, float] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        for sock in sockets:
            add_reader(loop, sock, partial(self._readable, sock))

    def _readable(self, sock: socket.socket) -> None:
        for _ in range(256):
            try:
                data, source = sock.recvfrom(65_536)
            except BlockingIOError, InterruptedError:
                return
            except OSError:
                continue  # The error concerns an earlier datagram that the other host has refused.
            address = (source[0], source[1])
            if (name := self._named.get(address)) is not None:
                self._found[name] = address  # The peer may listen on only this one of its name's addresses.
            try:
                self._received(name or address, data)
            except Exception as error:  # An error loses only this datagram.
                peer = format_address(address)
                log_event(logging.ERROR, "datagram_failed", {"peer": peer}, error=error)
            if self._closed:
                return

    def send(self, to: Address, data: bytes) -> None:
        if self._closed:
            return
        address: Address | None = to
        # An IP address that no socket can reach is looked up only to get the same warning as a name.
        if is_name(to[0]) or (":" in to[0]) not in self._senders:
            self._look_up(to)
            address = self._found.get(to)
        if address is not None:
            with contextlib.suppress(OSError):  # Datagrams may be lost anyway, so their senders retry.
                self._senders[":" in address[0]].sendto(data, address)

    def is_source(self, address: Address, source: Address) -> bool:
        """Whether `address` means the source of the latest datagram. A name does so only once it has been resolved."""
        if is_name(address[0]):
            self._look_up(address)
        return self._found.get(address, address) == self._found.get(source, source)

    def _look_up(self, name: Address) -> None:
        now = self._loop.time()
        if now >= self._look_up_at.get(name, now):
            self._look_up_at[name] = now + LOOK_UP_EVERY_S
            task = task_of(self._find(name))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _find(self, name: Address) -> None:
        # A slow lookup is reported, but not cancelled, because its answer is still needed.
        late = self._loop.call_later(LOOK_UP_EVERY_S, self._warn, name, late_lookup())
        try:
            infos = await look_up(name, socket.SOCK_DGRAM)
        except OSError as error:
            # The host may be about to start. Until then, its last known address is used.
            self._warn(name, error)
            return
        except RuntimeError:
            return  # No thread for the lookup can be started, because the process is exiting.
        finally:
            late.cancel()
        found = [info[4][:2] for info in infos if (info[0] == socket.AF_INET6) in self._senders]
        if not found:
            self._warn(name, OSError(_OTHER_FAMILY))
            return
        if self._found.get(name) not in found:
            self._found[name] = found[0]
        others = {address: each for address, each in self._named.items() if each != name}
        self._named = others | dict.fromkeys(found, name)

    def _warn(self, peer: Address, error: OSError) -> None:
        if self._warnings.allows(peer, int(self._loop.time() * 1e9)):
            fields = {"peer": format_address(peer), "why": f"it {error.strerror or error}"}
            log_event(logging.WARNING, "peer_trouble", fields)

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            for task in self._tasks:
                task.cancel()
            for sock in self._sockets:
                remove_reader(self._loop, sock)
                sock.close()
