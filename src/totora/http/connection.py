"""`Connection`: connects a stream with HTTP/1.1 or HTTP/2, and requests with the handler."""

import asyncio
import logging
from typing import Final, Protocol, assert_never

from ..raft.system.log_messages import log_event
from .buffers import Account, Buffers
from .exchange import Handler
from .frames import PREFACE
from .http1 import Http1Connection
from .http2 import Http2Connection
from .protocol import Cancelled, DataReceived, Drained, Ended, Event, HttpConnection, Started
from .streams import Stream

IDLE_S: Final = 20.0
"""The timeout for a slow client.

It applies to sending the headers of a request, or each part of a body with HTTP/1.1, and to reading the last response
before the connection closes.
"""

LATE_S: Final = 0.05
"""How long output that need not be sent at once waits for other output.

A system call for it would cost more than a request.
"""

_TLS: Final = 0x16
"""The first byte of a TLS connection. No HTTP request begins with it."""


class Owner(Protocol):
    """The part of `HttpServer` that a connection uses."""

    handler: Handler
    buffers: Buffers
    is_closing: bool

    def warn(self, event: str, cause: str) -> None: ...

    def opened(self, connection: Connection) -> None: ...

    def lost(self, connection: Connection) -> None: ...


class Connection:
    """A connection of a client."""

    def __init__(self, owner: Owner, stream: Stream, loop: asyncio.AbstractEventLoop) -> None:
        self._owner = owner
        self._stream = stream
        self.context = stream.context
        self._loop = loop
        self._http: HttpConnection | None = None
        self._first = b""
        self._is_flushing = self._is_ending = self._is_lost = self._is_late = False
        self._since_s = loop.time()
        """When the connection began to wait for its first data, or for its end."""
        self.active_s = self._since_s
        """When the client last sent or read something."""
        self._account: Account
        self._is_paused = False
        self._blocked_bytes = 0

    # -- calls of the stream

    def opened(self) -> None:
        self._account = Account(self._owner.buffers, self.evict)
        self._owner.opened(self)

    def received(self, data: bytes) -> None:
        http = self._http
        if http is None:
            http = self._begin(data)
            if http is None:
                return
            data, self._first = self._first, b""
        elif http.is_closed:
            return
        self._is_flushing = True
        self.active_s = self._loop.time()
        http.receive(data, self.active_s)
        self._handle(http.events())
        self._flush()

    def set_blocked(self, is_blocked: bool) -> None:
        if self._http is not None:
            self._http.is_blocked = is_blocked
            self.active_s = self._loop.time()
            before, self._blocked_bytes = (
                self._blocked_bytes,
                self._stream.buffered_bytes if is_blocked else 0,
            )
            self._account.add_responses(self._blocked_bytes - before)
            self._pause_if_needed(self._http)
            self._wake()

    def failed(self, cause: str) -> None:
        self._owner.warn("http_closed", cause)

    def lost(self) -> None:
        self._is_lost = True
        self._account.close()
        self._owner.lost(self)
        if self._http is not None:
            self._http.lose()
            self._handle(self._http.events())
            self._http.discard()

    # -- requests

    def _begin(self, data: bytes) -> HttpConnection | None:
        """Choose HTTP/1.1 or HTTP/2 by the first data.

        Returns None if more is needed, or if the data is unexpected TLS.
        """
        self._first += data
        if self._first[0] == _TLS:
            self.failed("it uses TLS, and this port does not")
            self._stream.close()
        elif not PREFACE.startswith(self._first[:3]):
            self._http = Http1Connection(self._wake, self._stream.peer, self._account)
        elif len(self._first) >= 3:
            self._http = Http2Connection(self._wake, self._stream.peer, self._account)
        return self._http

    def _handle(self, events: list[Event]) -> None:
        for event in events:
            exchange = event.exchange
            try:
                # Comparing the type is several times as fast as a `match` statement.
                if type(event) is Started:
                    self._owner.handler(exchange)
                    if "expect" in exchange.request.headers and self._http is not None:
                        self._http.send_continue(exchange)
                elif type(event) is DataReceived:
                    exchange.on_data(event.data)
                elif type(event) is Ended:
                    exchange.on_end()
                elif type(event) is Cancelled:
                    exchange.on_closed()
                    exchange.release()
                elif type(event) is Drained:
                    exchange.on_drained()
                else:
                    assert_never(event)
            except Exception as error:
                fields = {"method": exchange.request.method, "path": exchange.request.path}
                log_event(logging.ERROR, "http_failed", fields, error=error)
                assert self._http is not None, "it has a request"
                self._http.fail(exchange)

    # -- output

    def _wake(self) -> None:
        """Send output in the next iteration of the event loop, together with all other output of this one."""
        if not self._is_flushing:
            self._is_flushing = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flushing = False
        http = self._http
        if http is None or self._is_lost or self._is_ending:
            return
        data = http.output()
        if data:
            self._stream.write(data)
        elif http.has_late_output and not self._is_late:
            self._is_late = True
            self._loop.call_later(LATE_S, self._flush_late)
        events = http.events()
        if events:
            self._handle(events)
        self._pause_if_needed(http)
        if http.is_blocked:
            # The client reads too slowly. Sending continues when the event loop calls `resume_writing`.
            return
        if http.has_more:
            # Send the rest in the next iteration of the event loop, so that other connections are served first.
            self._wake()
        elif http.is_closed:
            self._end()

    def _pause_if_needed(self, http: HttpConnection) -> None:
        # Also stop receiving while the output is blocked. Otherwise a client could keep sending requests without
        # reading the responses.
        is_paused = http.is_blocked or http.is_paused
        if is_paused != self._is_paused and not self._is_lost:
            self._is_paused = is_paused
            self._stream.set_paused(is_paused)
            if http.waiting_since_s is not None:
                http.waiting_since_s = self._loop.time()

    def _flush_late(self) -> None:
        self._is_late = False
        http = self._http
        if http is not None and http.has_late_output and not (self._is_lost or self._is_ending):
            self._stream.write(http.late_output())

    def _end(self) -> None:
        """Close the connection when all output is sent."""
        self._is_ending = True
        self._since_s = self._loop.time()
        if self._owner.is_closing:
            self._stream.close()
        else:
            self._stream.end()

    # -- calls of the server

    def shut_down(self) -> None:
        """Accept no further requests, and close the connection after the last response."""
        if self._http is None or self._is_ending:
            self._stream.close()
        else:
            self._http.shut_down()
            self._wake()

    @property
    def is_serving(self) -> bool:
        """Whether the client waits for the server, and not the other way round."""
        return self._http is not None and self._http.is_serving and not self._account.response_bytes

    def evict(self, cause: str) -> None:
        """Close the connection at once, because other clients need its resources."""
        self.failed(cause)
        self.abort()

    def abort(self) -> None:
        """Close the connection at once."""
        self._is_lost = True
        self._stream.abort()

    def check(self, now_s: float) -> None:
        """Close the connection if the client has been too slow."""
        if self._http is not None and self._http.is_paused:
            return
        since_s = self._since_s if self._http is None or self._is_ending else self._http.waiting_since_s
        if since_s is not None and now_s - since_s > IDLE_S:
            self._stream.abort()
