"""A gRPC client for many streams and large messages, which can also be slow. The library h2 takes too long for that."""

import asyncio
from contextlib import asynccontextmanager
from functools import cache

from hpack import Decoder

from tests.http.frames import PREFACE, REQUEST, headers, raw
from totora.etcd.wire.protobuf import encode

HUGE = 1 << 30


def framed(message):
    data = encode(message)
    return b"\0" + len(data).to_bytes(4, "big") + data


@cache
def _block(path):
    method = "POST" if "." in path else "GET"
    return headers(1, (":method", method), REQUEST[1], (":path", path), ("content-type", "application/grpc"))[
        9:
    ]


@cache
def _status(block):
    fields = dict(Decoder().decode(block))
    return fields.get("grpc-status") or fields[":status"]


class Call:
    """status: a future for the gRPC status, or 'lost'."""

    def __init__(self, id, body, ends):
        self.id, self.unsent, self.ends, self.window = id, memoryview(body), ends, 65_535
        self.data = bytearray()
        self.status = asyncio.get_running_loop().create_future()

    def messages(self):
        at = 0
        while (end := at + 5 + int.from_bytes(self.data[at + 1 : at + 5], "big")) <= len(self.data):
            yield bytes(self.data[at + 5 : end])
            at = end


class Channel(asyncio.Protocol):
    """Sends one frame of each request in turn, as real clients do. reads: whether it accepts large responses."""

    def __init__(self, reads):
        self._reads, self._calls, self._sending, self._window, self._rest = reads, {}, {}, 65_535, b""
        self._next_id = 1

    def connection_made(self, transport):
        self.transport = transport
        transport.write(PREFACE + raw(4, 0, 0))
        if self._reads:
            self.read_all()

    def read_all(self):
        huge = HUGE.to_bytes(4, "big")
        self.transport.write(raw(4, 0, 0, b"\0\4" + huge) + raw(8, 0, 0, huge))

    def connection_lost(self, exc):
        for id in list(self._calls):
            self._finish(id, "lost")

    def start(self, method, bodies, *, ends=True):
        """Begin a call for each body. method: for example KV/Put, or a path."""
        block = _block(method if method.startswith("/") else f"/etcdserverpb.{method}")
        calls = [Call(self._next_id + 2 * index, body, ends) for index, body in enumerate(bodies)]
        self._next_id += 2 * len(calls)
        for call in calls:
            self._calls[call.id] = self._sending[call.id] = call
        if self.transport.is_closing():
            self.connection_lost(None)
        else:
            self._send([raw(1, 4, call.id, block) for call in calls])
        return calls

    async def statuses(self, method, bodies):
        return {await call.status for call in self.start(method, bodies)}

    def _send(self, out):
        while self._sending and self._window:
            call = self._sending.pop(next(iter(self._sending)))
            size = min(len(call.unsent), call.window, self._window, 16_384)
            out.append(raw(0, call.ends and size == len(call.unsent), call.id, call.unsent[:size]))
            call.unsent, call.window, self._window = (
                call.unsent[size:],
                call.window - size,
                self._window - size,
            )
            if call.unsent and call.window:
                self._sending[call.id] = call
        self.transport.write(b"".join(out))

    def data_received(self, data):
        data, at = self._rest + data, 0
        while (end := at + 9 + int.from_bytes(data[at : at + 3], "big")) <= len(data):
            self._on_frame(
                data[at + 3], data[at + 4], int.from_bytes(data[at + 5 : at + 9], "big"), data[at + 9 : end]
            )
            at = end
        self._rest = data[at:]
        self._send([])

    def _on_frame(self, kind, flags, id, content):
        call = self._calls.get(id)
        if call is None:
            self._window += int.from_bytes(content, "big") if (kind, id) == (8, 0) else 0
        elif kind == 0:
            call.data += content
        elif kind == 8 and call.unsent:
            call.window += int.from_bytes(content, "big")
            self._sending[id] = call
        elif kind == 3 or (kind == 1 and flags & 1):
            self._finish(id, _status(content) if kind == 1 else "lost")

    def _finish(self, id, status):
        self._sending.pop(id, None)
        if not (future := self._calls.pop(id).status).done():
            future.set_result(status)


@asynccontextmanager
async def channel(address, *, reads=True):
    transport, opened = await asyncio.get_running_loop().create_connection(lambda: Channel(reads), *address)
    try:
        yield opened
    finally:
        transport.abort()
