"""gRPC over HTTP/2 (https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md)."""

import asyncio
from functools import partial
from typing import Final
from urllib.parse import quote

from ...http.exchange import Exchange
from ..wire.kv import WatchRequest
from ..wire.message import InvalidMessage
from ..wire.protobuf import decode
from ..wire.status import Code, EtcdError
from .methods import BY_GRPC_PATH, Method
from .refusals import refusal_of
from .sender import User
from .services import Services
from .streaming import send_all

CONTENT_TYPE: Final = "application/grpc"

MESSAGE_BYTES_MAX: Final = 2 << 20
"""Maximum size of a received message.

It exceeds the limit for requests, so that slightly larger ones get etcd's error.
"""

COPIED_BYTES_MAX: Final = 64 << 10
"""The size up to which a response is joined with its prefix. A larger one is written in parts, to avoid the copy."""

RENEWALS_MAX: Final = 256
"""Maximum number of renewals of one stream that are executed at the same time. Further ones wait."""

RENEWAL_BYTES: Final = 4_000
"""The estimated memory that the renewal of a lease needs until its response is sent."""

_HEADERS: Final = (("content-type", CONTENT_TYPE),)
_OK: Final = (("grpc-status", "0"),)


def handle_grpc(services: Services, exchange: Exchange) -> None:
    """Answer a gRPC call."""
    method = BY_GRPC_PATH.get(exchange.request.path)
    if method is None:
        _refuse(exchange, EtcdError(Code.UNIMPLEMENTED, f"unknown method {exchange.request.path}"))
        return
    services.calls.begin(method, exchange)
    if method.service == "Watch":
        _Watching(services, exchange)
    elif method.name == "LeaseKeepAlive":
        _Renewing(services, exchange)
    else:
        _Unary(services, exchange, method)


class _Messages:
    """Splits the body of a request into messages. Each has a byte for its compression and four for its length."""

    def __init__(self) -> None:
        self.data = bytearray()

    def next(self) -> bytes | None:
        """Remove and return the first message in `data`, or None if it is incomplete.

        Raises EtcdError if it is compressed or too large.
        """
        data = self.data
        if len(data) < 5:
            return None
        end = 5 + int.from_bytes(data[1:5], "big")
        if data[0]:
            raise EtcdError(Code.UNIMPLEMENTED, "grpc: compressed messages are not supported")
        if end > MESSAGE_BYTES_MAX:
            text = f"grpc: received message larger than max ({end - 5} vs. {MESSAGE_BYTES_MAX})"
            raise EtcdError(Code.RESOURCE_EXHAUSTED, text)
        if len(data) < end:
            return None
        message = bytes(data[5:end])
        del data[:end]
        return message


def _framed(first: bytes, rest: bytes = b"") -> bytes:
    """Join the two parts of a message, and put gRPC's prefix with the length before them."""
    return (len(first) + len(rest)).to_bytes(5, "big") + first + rest


def _write(exchange: Exchange, first: bytes, rest: bytes) -> None:
    """Send a message that consists of two parts. The second one can be large."""
    if len(rest) <= COPIED_BYTES_MAX:
        exchange.write(_framed(first, rest))
    else:
        exchange.write(b"\0" + (len(first) + len(rest)).to_bytes(4, "big") + first)
        exchange.write(rest)


def _respond(exchange: Exchange, first: bytes, rest: bytes) -> None:
    if len(rest) <= COPIED_BYTES_MAX:
        exchange.outcome = Code.OK
        exchange.reply(200, _HEADERS, _framed(first, rest), _OK)
    else:
        exchange.begin(200, _HEADERS)
        _write(exchange, first, rest)
        _end(exchange, None)


def _refuse(exchange: Exchange, error: EtcdError) -> None:
    exchange.outcome = error.code
    exchange.reply(200, (*_HEADERS, *_status(error)), b"")


def _end(exchange: Exchange, error: EtcdError | None) -> None:
    """End a call whose response has begun."""
    exchange.outcome = Code.OK if error is None else error.code
    exchange.end(_OK if error is None else _status(error))


def _status(error: EtcdError) -> tuple[tuple[str, str], ...]:
    return ("grpc-status", str(int(error.code))), (
        "grpc-message",
        quote(error.text, safe=" !\"#$&'()*+,/:;<=>?@[\\]^`{|}"),
    )


class _Unary:
    """A call with one request. Most have one response."""

    def __init__(self, services: Services, exchange: Exchange, method: Method) -> None:
        self._services, self._exchange, self._method = services, exchange, method
        self._request: bytes | None = None
        self._messages: _Messages | None = None
        exchange.on_data, exchange.on_end = self._on_data, self._call

    def _on_data(self, data: bytes) -> None:
        if self._messages is None:
            # The data is usually exactly one uncompressed message after its 5-byte prefix, and then needs no buffer.
            if int.from_bytes(data[:5], "big") == len(data) - 5:
                self._request = data[5:]
                return
            self._messages = _Messages()
        self._messages.data += data
        try:
            while (message := self._messages.next()) is not None:
                self._request = message
        except EtcdError as error:
            _refuse(self._exchange, error)

    def _call(self) -> None:
        services, exchange, method, request = self._services, self._exchange, self._method, self._request
        if request is None:
            _refuse(exchange, EtcdError(Code.INTERNAL, "grpc: the request contains no message"))
        elif method.service == "Health":
            statuses = services.probes.serving_status(request, follow=method.name == "Watch")
            send_all(exchange, len(request), _HEADERS, statuses, _framed, _refuse, _end)
        elif method.name == "Observe":
            send_all(
                exchange, len(request), _HEADERS, services.observe(request, exchange), _framed, _refuse, _end
            )
        elif method.name == "Snapshot":
            send_all(exchange, len(request), _HEADERS, services.snapshot(exchange), _framed, _refuse, _end)
        else:
            services.call(method.name, request, exchange, _respond, _refuse)


class _Renewing:
    """Lease.LeaseKeepAlive: each request renews a lease."""

    def __init__(self, services: Services, exchange: Exchange) -> None:
        self._services, self._exchange = services, exchange
        self._messages = _Messages()
        self._pending: set[asyncio.Task[bytes]] = set()
        self._user: User | None = None
        """The user of this stream.

        It is kept when the token expires, because a client cannot replace the token of an open stream.
        """
        self._is_received = self._is_over = False
        exchange.begin(200, _HEADERS)
        exchange.on_data, exchange.on_end = self._on_data, self._on_end
        exchange.on_drained, exchange.on_closed = self._read, self._close
        services.readiness.add_stream(self._end, exchange.request)

    def _on_data(self, data: bytes) -> None:
        self._messages.data += data
        self._read()

    def _on_end(self) -> None:
        self._is_received = True
        self._read()

    def _read(self) -> None:
        """Execute further requests. The stream ends after the response to the last one."""
        try:
            while self._has_room and (message := self._messages.next()) is not None:
                self._renew(message)
        except EtcdError as error:
            self._end(error)
        self._exchange.keep(len(self._messages.data))
        if self._is_received and not self._pending and self._has_room:
            self._end(None)

    @property
    def _has_room(self) -> bool:
        return not self._is_over and len(self._pending) < RENEWALS_MAX and not self._exchange.is_full

    def _renew(self, message: bytes) -> None:
        services, exchange = self._services, self._exchange
        self._user = self._user or services.logged_in(exchange.request)
        pending = asyncio.create_task(services.renew(message, exchange, self._user))
        self._pending.add(pending)
        exchange.charge(size_bytes := RENEWAL_BYTES + len(message))
        pending.add_done_callback(partial(self._renewed, size_bytes))

    def _renewed(self, size_bytes: int, pending: asyncio.Task[bytes]) -> None:
        self._pending.remove(pending)
        self._exchange.charge(-size_bytes)
        if pending.cancelled():
            return
        if error := pending.exception():
            self._end(refusal_of(error))
        elif not self._is_over:
            self._exchange.write(_framed(pending.result()))
            self._read()

    def _close(self) -> None:
        self._is_over = True
        self._services.readiness.remove_stream(self._end)
        self._messages.data.clear()
        for pending in self._pending:
            pending.cancel()

    def _end(self, error: EtcdError | None) -> None:
        if not self._is_over:
            self._close()
            _end(self._exchange, error)


class _Watching:
    """Watch.Watch: requests create and cancel watches. Changes are sent also after the client's last request."""

    def __init__(self, services: Services, exchange: Exchange) -> None:
        self._calls, self._exchange = services.calls, exchange
        self._messages = _Messages()
        exchange.begin(200, _HEADERS)
        self._stream = services.open_watches(partial(_write, exchange, b""), exchange, self._end)
        exchange.on_data, exchange.on_drained, exchange.on_closed = (
            self._on_data,
            self._stream.drained,
            self._close,
        )

    def _on_data(self, data: bytes) -> None:
        self._messages.data += data
        try:
            while (message := self._messages.next()) is not None:
                self._calls.received_bytes += len(message)
                self._stream.receive(decode(WatchRequest, message))
        except (EtcdError, InvalidMessage) as error:
            self._end(refusal_of(error))
        self._exchange.keep(len(self._messages.data))

    def _close(self) -> None:
        self._stream.close()
        self._messages.data.clear()

    def _end(self, error: EtcdError) -> None:
        self._close()
        _end(self._exchange, error)
