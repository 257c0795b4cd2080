"""The JSON gateway, and the addresses for versions, metrics and health checks."""

import asyncio
import sys
from collections.abc import AsyncGenerator, Callable, Iterator
from functools import partial
from typing import Final, cast
from urllib.parse import parse_qs

import msgspec

from ...errors import NodeStopped
from ...http.exchange import Exchange
from ...monitoring.exposition import TEXT, to_text
from ..wire.gateway_json import requests_from_json
from ..wire.kv import WatchRequest, WatchResponse
from ..wire.message import InvalidMessage, Message
from ..wire.protobuf import encode
from ..wire.status import HTTP_STATUS, Code, EtcdError
from ..wire.transcoding import WHOLE_BYTES_MAX, json_parts
from .cluster import STORAGE_VERSION, VERSION
from .json_body import JsonBody
from .methods import BY_JSON_PATH, Method
from .metrics import process_metrics
from .probes import Probe
from .refusals import refusal_of
from .services import Services
from .streaming import cancel_on_close, send_all

BODY_BYTES_MAX: Final = 4 << 20
"""Maximum size of a request: the limit for requests, in Base64, and some more for the rest."""

CONTAINERS_MAX: Final = 100_000
"""Maximum number of objects and lists in a request. Decoded, each needs 60 times its size."""

LINE_BYTES: Final = 5 << 20
"""A response of a watch up to this size is one chunk of HTTP/1.1, because some clients decode each chunk."""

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
        not_found(exchange)
    elif request.path == "/version":
        exchange.reply(200, _HEADERS, _VERSION)
    elif request.path == "/metrics":
        _send_metrics(services, exchange)
    elif (probe := services.probes.by_path.get(request.path)) is not None:
        cancel_on_close(exchange, asyncio.create_task(_send_report(probe, exchange)))
    else:
        not_found(exchange)


def not_found(exchange: Exchange) -> None:
    """Answer a request for a path that is not served."""
    _refuse(exchange, EtcdError(Code.NOT_FOUND, "Not Found"))


def _collect(exchange: Exchange, done: Callable[[bytes], None]) -> None:
    """Call `done` with the whole body of the request, or refuse the request if it is too large."""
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
        body = b"".join(parts)
        parts.clear()
        if size_bytes > BODY_BYTES_MAX or body.count(b"{") + body.count(b"[") > CONTAINERS_MAX:
            _refuse(exchange, EtcdError(Code.INVALID_ARGUMENT, "etcdserver: request is too large"))
        else:
            done(body)

    exchange.on_data, exchange.on_end = on_data, on_end


def _call(services: Services, exchange: Exchange, method: Method, body: bytes) -> None:
    try:
        requests = requests_from_json(
            method.request, body, is_stream=method.name in ("Watch", "LeaseKeepAlive")
        )
    except InvalidMessage as error:
        _refuse(exchange, EtcdError(Code.INVALID_ARGUMENT, str(error)))
        return

    services.calls.begin(method, exchange)
    line = partial(_line, method.response)
    if method.name == "Watch":
        _watch(services, exchange, cast("list[WatchRequest]", requests))
    elif method.name == "LeaseKeepAlive":
        size_bytes = sum(map(sys.getsizeof, requests)) + len(body)
        send_all(exchange, size_bytes, _HEADERS, _renewals(services, requests, exchange), line, _refuse, _end)
    elif method.name == "Observe":
        send_all(
            exchange,
            len(body),
            _HEADERS,
            services.observe(encode(requests[0]), exchange),
            line,
            _refuse,
            _end,
        )
    elif method.name == "Snapshot":
        send_all(exchange, len(body), _HEADERS, services.snapshot(exchange), line, _refuse, _end)
    else:
        services.call(method.name, encode(requests[0]), exchange, partial(_respond, method.response), _refuse)


def _respond(kind: type[Message], exchange: Exchange, header: bytes, rest: bytes) -> None:
    exchange.outcome = Code.OK
    parts = json_parts(kind, rest, header)
    if len(rest) <= WHOLE_BYTES_MAX:
        exchange.reply(200, _HEADERS, b"".join(parts))
        return
    exchange.begin(200, _HEADERS)
    body = JsonBody(exchange, WHOLE_BYTES_MAX)
    body.write(parts, len(rest))
    body.end()


async def _renewals(services: Services, requests: list[Message], exchange: Exchange) -> AsyncGenerator[bytes]:
    for request in requests:
        yield await services.renew(encode(request), exchange)


def _refuse(exchange: Exchange, error: EtcdError) -> None:
    # Clients for etcd 3.4 read the text in `error`, later ones in `message`.
    content = {"error": error.text, "message": error.text, "code": int(error.code)}
    exchange.outcome = error.code
    exchange.reply(HTTP_STATUS.get(error.code, 500), _HEADERS, _ENCODE(content))


def _end(exchange: Exchange, error: EtcdError | None) -> None:
    """End a stream of responses. An error is its last line."""
    exchange.outcome = Code.OK if error is None else error.code
    if error is not None:
        exchange.write(_error_line(error))
    exchange.end()


def _watch(services: Services, exchange: Exchange, requests: list[WatchRequest]) -> None:
    """Send the responses of watches until the client goes."""

    def send(response: bytes) -> None:
        body.write(_line_parts(WatchResponse, response), len(response))

    def end(error: EtcdError) -> None:
        exchange.outcome = error.code
        body.write([_error_line(error)], 0)
        body.end()

    def close() -> None:
        stream.close()
        body.discard()

    exchange.begin(200, _HEADERS)
    body = JsonBody(exchange, LINE_BYTES)
    stream = services.open_watches(send, exchange, end)
    body.on_drained, exchange.on_closed = stream.drained, close
    for request in requests:
        services.calls.received_bytes += len(encode(request))
        stream.receive(request)


def _line_parts(kind: type[Message], response: bytes) -> Iterator[bytes]:
    """Yield the parts of the JSON line that holds one response of a stream."""
    yield b'{"result":'
    yield from json_parts(kind, response)
    yield b"}\n"


def _line(kind: type[Message], response: bytes) -> bytes:
    return b"".join(_line_parts(kind, response))


def _error_line(error: EtcdError) -> bytes:
    return _ENCODE({"error": {"code": int(error.code), "message": error.text}}) + b"\n"


async def _send_report(probe: Probe, exchange: Exchange) -> None:
    report = await probe(parse_qs(exchange.request.query, keep_blank_values=True))
    exchange.reply(200 if report.is_healthy else 503, (("content-type", report.content_type),), report.body)


def _send_metrics(services: Services, exchange: Exchange) -> None:
    try:
        text = to_text([*services.node.metrics(), *services.calls.metrics(), *process_metrics()])
    except NodeStopped as error:
        _refuse(exchange, refusal_of(error))
    else:
        exchange.reply(200, (("content-type", TEXT),), text.encode())
