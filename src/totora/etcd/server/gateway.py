"""The JSON gateway, and the addresses for versions and health checks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

import msgspec

from ...http.exchange import Exchange
from ..wire.gateway_json import from_json, plain
from ..wire.kv import WatchRequest, WatchResponse
from ..wire.message import InvalidMessage, Message
from ..wire.protobuf import decode, encode
from ..wire.status import HTTP_STATUS, Code, EtcdError
from .cluster import STORAGE_VERSION, VERSION
from .methods import BY_JSON_PATH, Method
from .refusals import refusal_of
from .services import Services

__all__ = ["handle_json"]

BODY_BYTES_MAX: Final = 4 << 20
"""Maximum size of a request: the limit for requests, in Base64, and some more for the rest."""

_ENCODE: Final = msgspec.json.Encoder().encode
_HEADERS: Final = (("content-type", "application/json"),)
_VERSION: Final = _ENCODE({"etcdserver": VERSION, "etcdcluster": STORAGE_VERSION, "storage": STORAGE_VERSION})


def handle_json(services: Services, exchange: Exchange) -> None:
    """Answer a request of the gateway, or for the version or the health of this member."""
    request = exchange.request
    method = BY_JSON_PATH.get(request.path)
    if method is not None:
        if request.method == "POST":
            _collect(exchange, lambda body: _call(services, exchange, method, body))
        else:
            _refuse(exchange, EtcdError(Code.UNIMPLEMENTED, "Method Not Allowed"))
    elif request.method not in ("GET", "HEAD"):
        _not_found(exchange)
    elif request.path == "/version":
        exchange.reply(200, _HEADERS, _VERSION)
    elif request.path in ("/health", "/readyz"):
        _tell_health(services, exchange)
    elif request.path == "/livez":
        exchange.reply(200, (("content-type", "text/plain"),), b"ok\n")
    else:
        _not_found(exchange)


def _not_found(exchange: Exchange) -> None:
    _refuse(exchange, EtcdError(Code.NOT_FOUND, "Not Found"))


def _collect(exchange: Exchange, done: Callable[[bytes], None]) -> None:
    """Call `done` with the whole body."""
    parts: list[bytes] = []
    size_bytes = 0

    def on_data(data: bytes) -> None:
        nonlocal size_bytes
        size_bytes += len(data)
        if size_bytes <= BODY_BYTES_MAX:
            parts.append(data)
        else:
            parts.clear()

    def on_end() -> None:
        if size_bytes > BODY_BYTES_MAX:
            _refuse(exchange, EtcdError(Code.INVALID_ARGUMENT, "etcdserver: request is too large"))
        else:
            done(b"".join(parts))

    exchange.on_data, exchange.on_end = on_data, on_end


def _call(services: Services, exchange: Exchange, method: Method, body: bytes) -> None:
    try:
        request = from_json(method.request, body)
    except InvalidMessage as error:
        _refuse(exchange, EtcdError(Code.INVALID_ARGUMENT, str(error)))
        return
    if isinstance(request, WatchRequest):
        _watch(services, exchange, request)
        return

    def respond(header: bytes, rest: bytes) -> None:
        found: Any = plain(decode(method.response, header + rest))
        # The gateway treats this method as a stream, and wraps each of its responses.
        exchange.reply(
            200, _HEADERS, _ENCODE({"result": found} if method.name == "LeaseKeepAlive" else found)
        )

    services.call(
        method.name, encode(request), exchange.request, respond, lambda error: _refuse(exchange, error)
    )


def _refuse(exchange: Exchange, error: EtcdError) -> None:
    # Clients for etcd 3.4 read the text in `error`, later ones in `message`.
    content = {"error": error.text, "message": error.text, "code": int(error.code)}
    exchange.reply(HTTP_STATUS.get(error.code, 500), _HEADERS, _ENCODE(content))


def _watch(services: Services, exchange: Exchange, request: WatchRequest) -> None:
    """Send the responses of one watch, each in a line, until the client goes."""

    def send(response: bytes) -> None:
        exchange.write(_line(decode(WatchResponse, response)))

    def end(error: EtcdError) -> None:
        exchange.write(_ENCODE({"error": {"code": int(error.code), "message": error.text}}) + b"\n")
        exchange.end()

    exchange.begin(200, _HEADERS)
    stream = services.open_watches(send, exchange, end)
    exchange.on_drained, exchange.on_closed = stream.drained, stream.close
    stream.receive(request)


def _line(response: Message) -> bytes:
    return _ENCODE({"result": plain(response)}) + b"\n"


def _tell_health(services: Services, exchange: Exchange) -> None:
    """A member is healthy if a majority answers it."""

    def done(checked: asyncio.Task[None]) -> None:
        error = None if checked.cancelled() else checked.exception()
        if error is None and not checked.cancelled():
            exchange.reply(200, _HEADERS, b'{"health":"true","reason":""}')
        else:
            reason = "the server has stopped" if error is None else refusal_of(error).text
            exchange.reply(503, _HEADERS, _ENCODE({"health": "false", "reason": reason}))

    asyncio.ensure_future(services.require_majority()).add_done_callback(done)
