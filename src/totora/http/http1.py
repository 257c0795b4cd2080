"""HTTP/1.1 connections of a server, without I/O, by the library h11."""

from collections.abc import Callable
from http import HTTPStatus
from typing import Final, cast

import h11

from .backlog import Backlog
from .buffers import Account
from .exchange import Exchange, Headers, Request
from .protocol import (
    FULL_BYTES,
    HEADERS_BYTES_MAX,
    OUTPUT_BYTES,
    Cancelled,
    DataReceived,
    Drained,
    Ended,
    HttpConnection,
    Started,
)

PIPELINED_BYTES_MAX: Final = 64 << 10
"""How much a client may send after a request before the response to that is complete."""

BODY_BYTES_MAX: Final = 64 << 20
"""A request that announces a larger body is refused at once."""

_CLOSE: Final = ("connection", "close")


class _Exchange(Exchange):
    """A request and its response.

    has_body: whether the response has one. Those to HEAD requests do not.
    """

    def __init__(self, connection: Http1Connection, request: Request) -> None:
        super().__init__(request, connection.account)
        self.connection = connection
        self.has_body = request.method != "HEAD"

    def begin(self, status: int, headers: Headers = ()) -> None:
        if not self.is_closed:
            assert not self.is_begun, "a response begins once"
            self.connection.send_head(self, status, tuple(headers))

    def write(self, data: bytes) -> None:
        if not self.is_closed and data:
            assert self.is_begun, "data follows the headers"
            self.connection.send_data(self, data)

    def end(self, trailers: Headers = ()) -> None:
        if not self.is_closed:
            assert self.is_begun, "a response ends after its beginning"
            self.connection.send_end(self)

    def reply(self, status: int, headers: Headers, data: bytes, trailers: Headers = ()) -> None:
        if not self.is_closed:
            assert not self.is_begun, "a response begins once"
            fields = tuple(headers)
            if status not in (204, 304) and all(name.lower() != "content-length" for name, _ in fields):
                fields += (("content-length", str(len(data))),)
            self.connection.send_head(self, status, fields, is_whole=True)
            self.write(data)
            self.end()

    @property
    def is_full(self) -> bool:
        return self.connection.is_full

    def resume(self) -> None:
        self.is_paused = False
        self.connection.wake()

    def report_drained(self) -> None:
        self.connection.report_drained()


class Http1Connection(HttpConnection):
    """The server's side of a connection with HTTP/1.1 or 1.0."""

    def __init__(self, wake: Callable[[], None], peer: str = "", account: Account | None = None) -> None:
        """Start a connection. `peer` is the common name in the client's certificate, or empty."""
        super().__init__(wake, account)
        self._peer = peer
        self._h11 = h11.Connection(h11.SERVER, max_incomplete_event_size=HEADERS_BYTES_MAX)
        self._exchange: _Exchange | None = None
        self._out = Backlog(self.account)
        self._now_s = 0.0
        self._pipelined_bytes = 0
        self._is_ending = self._is_lost = self._was_full = False

    # -- receiving

    def receive(self, data: bytes, now_s: float) -> None:
        # Empty data is not passed to h11, which would take it for the end of the connection.
        if self.is_closed or not data:
            return
        self._now_s = now_s
        if self._h11.their_state not in (h11.IDLE, h11.SEND_BODY):
            self._pipelined_bytes += len(data)
            if self._pipelined_bytes > PIPELINED_BYTES_MAX:
                self.lose()
                return
        self._h11.receive_data(data)
        self._read()

    def _read(self) -> None:
        """Process the received data up to the end of a request."""
        try:
            while self._read_event():
                pass
        except h11.RemoteProtocolError as error:
            self._refuse(error.error_status_hint)
            return
        if self._h11.their_state is h11.SEND_BODY:
            self.waiting_since_s = self._now_s
        elif self._h11.their_state is h11.IDLE and self._h11.trailing_data[0]:
            self.waiting_since_s = self.waiting_since_s or self._now_s
        else:
            self.waiting_since_s = None

    def _read_event(self) -> bool:
        """Process the next event of h11. Returns False if there is none."""
        event = self._h11.next_event()
        if isinstance(event, h11.Request):
            request = _request(event, self._peer)
            _check_length(request)
            self._exchange = _Exchange(self, request)
            self._events.append(Started(self._exchange))
        elif self._exchange is None:
            return False
        elif isinstance(event, h11.Data):
            self._exchange.keep(self._exchange.body_bytes + len(event.data))
            self._events.append(DataReceived(self._exchange, bytes(event.data)))
        elif isinstance(event, h11.EndOfMessage):
            self._exchange.is_received = True
            self._events.append(Ended(self._exchange))
        else:
            return False
        return True

    def _refuse(self, status: int) -> None:
        """Answer an invalid request, and close the connection."""
        if self._h11.our_state in (h11.IDLE, h11.SEND_RESPONSE) and (
            self._exchange is None or not self._exchange.is_begun
        ):
            self._send(_response(status, (("content-length", "0"), _CLOSE)))
        self.lose()

    # -- ends

    def lose(self) -> None:
        self._is_lost = True
        exchange, self._exchange = self._exchange, None
        if exchange is not None:
            exchange.close()
            self._events.append(Cancelled(exchange))

    def discard(self) -> None:
        self._out.clear()

    def fail(self, exchange: Exchange) -> None:
        known = cast(_Exchange, exchange)
        if known.is_closed:
            return
        if known.is_begun or self._h11.our_state is h11.ERROR:
            known.close()
            self._exchange = None
            self._is_lost = True
            self.wake()
        else:
            known.reply(500, (), b"")

    def shut_down(self) -> None:
        self._is_ending = True

    @property
    def is_closed(self) -> bool:
        return self._is_lost or (self._is_ending and self._exchange is None)

    @property
    def is_paused(self) -> bool:
        return self._exchange is not None and self._exchange.is_paused and not self._exchange.is_received

    @property
    def is_serving(self) -> bool:
        exchange = self._exchange
        return exchange is not None and (exchange.is_received or exchange.is_begun or exchange.is_paused)

    # -- sending

    def send_continue(self, exchange: Exchange) -> None:
        if self._h11.they_are_waiting_for_100_continue and exchange is self._exchange:
            self._send(h11.InformationalResponse(status_code=100, headers=[], reason=b"Continue"))

    def send_head(
        self,
        exchange: _Exchange,
        status: int,
        headers: tuple[tuple[str, str], ...],
        *,
        is_whole: bool = False,
    ) -> None:
        """Send the status and the headers of a response.

        is_whole: the rest of the response follows at once, so the client need not send the rest of the request.
        """
        if self._is_ending or (is_whole and self._h11.their_state is h11.SEND_BODY):
            headers += (_CLOSE,)
        response = _response(status, headers)
        exchange.is_begun = True
        exchange.keep(0)
        exchange.has_body = exchange.has_body and status not in (204, 304)
        self._send(response)

    def send_data(self, exchange: _Exchange, data: bytes) -> None:
        if exchange.has_body:
            self._send(h11.Data(data=data))

    def send_end(self, exchange: _Exchange) -> None:
        self._send(h11.EndOfMessage())
        exchange.close()
        self._exchange = None
        exchange.release()
        if self._h11.our_state is h11.DONE and self._h11.their_state is h11.DONE:
            self._h11.start_next_cycle()
            self._pipelined_bytes = 0
            self._read()
        else:
            self._is_lost = True

    def _send(self, event: h11.Event) -> None:
        for data in self._h11.send_with_data_passthrough(event) or ():
            if data:
                self._out.add(data)
        self.wake()

    def report_drained(self) -> None:
        """Tell the handler that it can write more."""
        if self._exchange is not None:
            self._events.append(Drained(self._exchange))
            self.wake()

    @property
    def is_full(self) -> bool:
        """Whether much data waits for the client."""
        if self.is_blocked or self._out.size_bytes > FULL_BYTES:
            self._was_full = True
            return True
        return False

    def output(self) -> bytes:
        if self.is_blocked:
            return b""
        size, parts = 0, []
        while self._out and size < OUTPUT_BYTES:
            part = self._out.take(OUTPUT_BYTES - size)
            parts.append(part)
            size += len(part)
        if self._was_full and self._out.size_bytes <= FULL_BYTES // 2:
            self._was_full = False
            self.report_drained()
        return b"".join(parts)

    @property
    def has_more(self) -> bool:
        return bool(self._out)


def _request(event: h11.Request, peer: str) -> Request:
    headers: dict[str, str] = {}
    for raw_name, raw_value in event.headers:
        name, value = raw_name.decode("latin-1"), raw_value.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    path, _, query = event.target.decode("latin-1").partition("?")
    # Keep only the path if the target is a whole URL, as in a request to a proxy (RFC 9112, section 3.2.2).
    if "://" in path and path[0] != "/":
        path = "/" + path.partition("://")[2].partition("/")[2]
    return Request(event.method.decode("latin-1"), path, query, headers, peer)


def _check_length(request: Request) -> None:
    """Check that the length of a body is neither ambiguous (RFC 9112, section 6.1) nor too large.

    Raises RemoteProtocolError.
    """
    length = request.headers.get("content-length")
    if length is not None and "transfer-encoding" in request.headers:
        raise h11.RemoteProtocolError("the request has two lengths")
    if length is not None and int(length) > BODY_BYTES_MAX:
        raise h11.RemoteProtocolError("the request is too large", error_status_hint=413)


def _response(status: int, headers: Headers) -> h11.Response:
    try:
        reason = HTTPStatus(status).phrase
    except ValueError:
        reason = ""
    return h11.Response(status_code=status, headers=list(headers), reason=reason)
