"""`HttpServer`: HTTP/1.1 and HTTP/2 on one port, with or without TLS."""

import asyncio
import errno
import logging
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Final

from ..raft.system.descriptors import has_spare, refill
from ..raft.system.expiry import CertificateWatch
from ..raft.system.log_messages import log_event
from ..raft.system.rate_limit import RateLimiter
from ..raft.system.readers import add_reader, remove_reader
from ..raft.system.resolving import look_up
from ..raft.system.sockets import all_bound, for_event_loop
from ..raft.system.tls import current_context
from ..types import Address, format_address
from .buffers import STALL_CHECK_S, Buffers
from .connection import Connection
from .exchange import Handler
from .streams import Stream, TlsStream

CONNECTIONS_MAX: Final = 16_384
"""The maximum number of open connections. Further ones are closed at once."""

SPARE_DESCRIPTORS: Final = 32
"""The number of file descriptors that clients leave to the rest of the process."""

CONNECTIONS_MIN: Final = 8
"""The number of connections that may use the spare file descriptors, so that one port's clients cannot
block another.
"""

REPLACE_AFTER_S: Final = 1.0
"""Without spare file descriptors, a new connection replaces one whose client has done nothing for so long."""

RECEIVE_BYTES: Final = 64 << 10
CHECK_EVERY_S: Final = 5.0
"""How often the server looks for clients that are too slow. That takes about 1 ms for 1,000 connections."""

ACCEPT_AGAIN_S: Final = 0.1
"""How long nothing is accepted after the system had no room for a connection."""

WARN_EVERY_NS: Final = 60_000_000_000

_NO_DESCRIPTORS: Final = "few file descriptors are left: allow more open files (ulimit -n)"


class HttpServer:
    """Passes the requests of all clients of one port to a handler.

    handler: called with the `Exchange` of each request when its headers have arrived.
    buffers: limits the memory for requests and responses. Several servers may share it.
    checks_buffers: whether this server looks for clients that keep others waiting. Only one of the servers that share
        their buffers should.
    on_refused: called whenever there is no room for a new connection.
    """

    def __init__(
        self,
        handler: Handler,
        buffers: Buffers | None = None,
        *,
        checks_buffers: bool = True,
        on_refused: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_refused = on_refused
        self._checks_buffers = checks_buffers
        self.buffers = buffers or Buffers()
        self.handler = handler
        self._buffer = memoryview(bytearray(RECEIVE_BYTES))
        self._loop: asyncio.AbstractEventLoop
        self._tls: ssl.SSLContext | None = None
        self._certificates: CertificateWatch | None = None
        self._sockets: list[socket.socket] = []
        self._opening: set[asyncio.Task[None]] = set()
        self._connections: dict[Connection, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._checked_s = 0.0
        self._all_lost = asyncio.Event()
        self._warned = RateLimiter(WARN_EVERY_NS)
        self.is_closing = False

    async def listen(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> Address:
        """Begin to accept connections, and return the address. Port 0 chooses a free port.

        tls: a context for a server, for example of `tls_contexts`. If it requires certificates of clients,
            `Request.peer` is the common name in them.

        Raises OSError. The text says what to do if the port is in use.
        """
        assert not self._sockets, "a server listens once"
        self._loop = asyncio.get_running_loop()
        self._tls = tls
        try:
            self._sockets = all_bound(
                await look_up((host, port), socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
            )
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            text = f"{format_address((host, port))} is in use: stop the other program, or choose another port"
            raise OSError(error.errno, text) from None
        for sock in self._sockets:
            self._watch(sock)
        self._certificates = CertificateWatch(self._loop, [tls])
        self._certificates.hold()
        self._timer = self._loop.call_later(STALL_CHECK_S, self._check)
        return self.address

    @property
    def address(self) -> Address:
        """The host and port on which the server listens."""
        assert self._sockets, "call listen() first"
        bound_host, bound_port = self._sockets[0].getsockname()[:2]
        return bound_host, bound_port

    async def close(self, grace_s: float = 0.0) -> None:
        """Close the port and all connections.

        grace_s: how long clients may wait for the responses to their current requests.
        """
        if self.is_closing:
            return
        self.is_closing = True
        if self._certificates is not None:
            self._certificates.release()
        for sock in self._sockets:
            remove_reader(self._loop, sock)
            sock.close()
        await asyncio.gather(*self._opening, return_exceptions=True)
        for connection in list(self._connections):
            connection.shut_down()
        if self._connections:
            try:
                async with asyncio.timeout(grace_s):
                    await self._all_lost.wait()
            except TimeoutError:
                for connection in list(self._connections):
                    connection.abort()
                await self._all_lost.wait()
        if self._timer is not None:
            self._timer.cancel()

    # -- accepting

    def _watch(self, sock: socket.socket) -> None:
        if not self.is_closing:
            add_reader(self._loop, sock, partial(self._accept, sock))

    def _pause(self, sock: socket.socket) -> None:
        remove_reader(self._loop, sock)
        self._loop.call_later(ACCEPT_AGAIN_S, self._watch, sock)

    def _accept(self, sock: socket.socket) -> None:
        """Accept one connection. The event loop calls again for the next one, after its other work."""
        count = len(self._connections) + len(self._opening)
        is_short = not (refill() if count < CONNECTIONS_MIN else has_spare(SPARE_DESCRIPTORS))
        if is_short and self._free_descriptor(sock):
            return
        try:
            accepted, _ = sock.accept()
        except BlockingIOError, InterruptedError, ConnectionAbortedError:
            # No connection is waiting any more, for example because the client has disconnected.
            return
        except OSError as error:
            # Stop accepting for a while, because an error such as too many open files would repeat at once.
            self.warn("http_paused", str(error))
            self._on_refused()
            self._pause(sock)
            return
        if is_short or count >= CONNECTIONS_MAX:
            self.warn("http_refused", _NO_DESCRIPTORS if is_short else f"{CONNECTIONS_MAX:,} are open")
            self._on_refused()
            accepted.close()
            return
        task = self._loop.create_task(self._open(for_event_loop(accepted)))
        self._opening.add(task)
        task.add_done_callback(self._opening.discard)

    def _free_descriptor(self, sock: socket.socket) -> bool:
        """Close an idle connection, or wait until one has been idle long enough. Returns False if all are in use.

        The older half of the connections stays, so that a flood of new ones does not disturb established clients.
        """
        newer = islice(self._connections, len(self._connections) // 2, None)
        idle = min((each for each in newer if not each.is_serving), key=attrgetter("active_s"), default=None)
        if idle is None:
            return False
        if self._loop.time() - idle.active_s < REPLACE_AFTER_S:
            self._pause(sock)
        else:
            idle.evict(f"it is idle, and {_NO_DESCRIPTORS}")
        return True

    def warn(self, event: str, cause: str) -> None:
        """Log a warning, at most one for each cause and minute."""
        if self._warned.allows((event, cause), time.monotonic_ns()):
            log_event(logging.WARNING, event, {"cause": cause})

    async def _open(self, accepted: socket.socket) -> None:
        # The client may have disconnected since its connection was accepted.
        with suppress(OSError):
            await self._loop.connect_accepted_socket(self._new_stream, accepted)

    def _new_stream(self) -> Stream:
        if self._tls is None:
            stream = Stream(self._buffer)
        else:
            context = current_context(self._tls)
            context.set_alpn_protocols(["h2", "http/1.1"])
            stream = TlsStream(self._buffer, context)
        stream.receiver = Connection(self, stream, self._loop)
        return stream

    # -- connections

    def opened(self, connection: Connection) -> None:
        """Register a new connection."""
        self._connections[connection] = None
        if self._certificates is not None and connection.context is not None:
            self._certificates.add(connection.abort, connection.context)

    def lost(self, connection: Connection) -> None:
        """Forget a connection that was closed."""
        self._connections.pop(connection, None)
        if self._certificates is not None:
            self._certificates.remove(connection.abort)
        if self.is_closing and not self._connections:
            self._all_lost.set()

    def _check(self) -> None:
        self._timer = self._loop.call_later(STALL_CHECK_S, self._check)
        if self._checks_buffers:
            self.buffers.check()
        now_s = self._loop.time()
        if now_s - self._checked_s >= CHECK_EVERY_S:
            self._checked_s = now_s
            for connection in list(self._connections):
                connection.check(now_s)
