"""gRPC over HTTP/2 (https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final
from urllib.parse import quote

from ...http.exchange import Exchange
from ..wire.kv import WatchRequest
from ..wire.message import InvalidMessage
from ..wire.protobuf import decode
from ..wire.status import Code, EtcdError
from .methods import BY_GRPC_PATH, Method
from .refusals import refusal_of
from .services import Services
from .streaming import cancel_on_close, send_all

__all__ = ["CONTENT_TYPE", "handle_grpc"]

CONTENT_TYPE: Final = "application/grpc"

MESSAGE_BYTES_MAX: Final = 2 << 20
"""Maximum size of a received message. It exceeds the limit for requests, so that slightly larger ones get etcd's error."""

_HEADERS: Final = (("content-type", CONTENT_TYPE),)
_OK: Final = (("grpc-status", "0"),)


def handle_grpc(services: Services, exchange: Exchange) -> None:
    """Answer a gRPC call."""
    method = BY_GRPC_PATH.get(exchange.request.path)
    if method is None:
        _refuse(exchange, EtcdError(Code.UNIMPLEMENTED, f"unknown method {exchange.request.path}"))
    elif method.service == "Watch":
        _Watching(services, exchange)
    elif method.name == "LeaseKeepAlive":
        _Renewing(services, exchange)
    else:
        _Unary(services, exchange, method)


class _Messages:
    """Splits the body of a request into messages. Each has a byte for its compression and four for its length."""

    def __init__(self, exchange: Exchange, receive: Callable[[bytes], None]) -> None:
        self._data = b""
        self._receive = receive
        self._exchange = exchange
        exchange.on_data = self._on_data

    def _on_data(self, data: bytes) -> None:
        data = self._data + data if self._data else data
        while len(data) >= 5:
            end = 5 + int.from_bytes(data[1:5], "big")
            if data[0]:
                self._stop(Code.UNIMPLEMENTED, "grpc: compressed messages are not supported")
                return
            if end > MESSAGE_BYTES_MAX:
                self._stop(
                    Code.RESOURCE_EXHAUSTED,
                    f"grpc: received message larger than max ({end - 5} vs. {MESSAGE_BYTES_MAX})",
                )
                return
            if len(data) < end:
                break
            self._receive(data[5:end])
            data = data[end:]
        self._data = data

    def _stop(self, code: Code, text: str) -> None:
        self._data = b""
        self._exchange.on_data = _ignore
        self._exchange.on_end = _nothing
        _refuse(self._exchange, EtcdError(code, text))


def _ignore(_: bytes) -> None:
    pass


def _nothing() -> None:
    pass


def _framed(first: bytes, rest: bytes = b"") -> bytes:
    """A message that consists of two parts."""
    return b"".join((b"\0", (len(first) + len(rest)).to_bytes(4, "big"), first, rest))


def _refuse(exchange: Exchange, error: EtcdError) -> None:
    """Answer with an error only."""
    exchange.reply(200, (*_HEADERS, *_status(error)), b"")


def _end(exchange: Exchange, error: EtcdError | None) -> None:
    """End a call whose response has begun."""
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
        _Messages(exchange, self._receive)
        exchange.on_end = self._call

    def _receive(self, message: bytes) -> None:
        self._request = message

    def _call(self) -> None:
        services, exchange, method, request = self._services, self._exchange, self._method, self._request
        if request is None:
            _refuse(exchange, EtcdError(Code.INTERNAL, "grpc: the request contains no message"))
        elif method.service == "Health":
            statuses = services.probes.serving_status(request, follow=method.name == "Watch")
            send_all(exchange, _HEADERS, statuses, _framed, _refuse, _end)
        elif method.name == "Observe":
            send_all(exchange, _HEADERS, services.observe(request, exchange.request), _framed, _refuse, _end)
        else:
            pending = services.call(method.name, request, exchange.request, self._respond, self._refuse)
            cancel_on_close(exchange, pending)

    def _respond(self, header: bytes, rest: bytes) -> None:
        self._exchange.reply(200, _HEADERS, _framed(header, rest), _OK)

    def _refuse(self, error: EtcdError) -> None:
        _refuse(self._exchange, error)


class _Stream:
    """A call with many requests and responses."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        exchange.begin(200, _HEADERS)

    def _send(self, response: bytes) -> None:
        self._exchange.write(_framed(response))

    def _end(self, error: EtcdError | None = None) -> None:
        _end(self._exchange, error)


class _Renewing(_Stream):
    """Lease.LeaseKeepAlive: each request renews a lease."""

    def __init__(self, services: Services, exchange: Exchange) -> None:
        super().__init__(exchange)
        self._services = services
        self._pending = 0
        self._is_over = self._has_ended = False
        _Messages(exchange, self._receive)
        exchange.on_end = self._on_end

    def _receive(self, message: bytes) -> None:
        self._pending += 1
        self._services.call("LeaseKeepAlive", message, self._exchange.request, self._respond, self._refuse)

    def _respond(self, header: bytes, rest: bytes) -> None:
        self._pending -= 1
        if not self._has_ended:
            self._send(header + rest)
            self._end_if_done()

    def _refuse(self, error: EtcdError) -> None:
        self._pending -= 1
        if not self._has_ended:
            self._has_ended = True
            self._end(error)

    def _on_end(self) -> None:
        self._is_over = True
        self._end_if_done()

    def _end_if_done(self) -> None:
        if self._is_over and not self._pending and not self._has_ended:
            self._has_ended = True
            self._end()


class _Watching(_Stream):
    """Watch.Watch: requests create and cancel watches, and responses contain changes."""

    def __init__(self, services: Services, exchange: Exchange) -> None:
        super().__init__(exchange)
        self._stream = services.open_watches(self._send, exchange, self._end)
        _Messages(exchange, self._receive)
        exchange.on_drained = self._stream.drained
        exchange.on_closed = self._stream.close
        exchange.on_end = self._on_end

    def _receive(self, message: bytes) -> None:
        try:
            request = decode(WatchRequest, message)
        except InvalidMessage as error:
            self._stream.close()
            self._end(refusal_of(error))
        else:
            self._stream.receive(request)

    def _on_end(self) -> None:
        self._stream.close()
        self._end()
