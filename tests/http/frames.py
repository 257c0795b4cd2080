"""Frames of HTTP/2 for tests, also invalid ones, and a handler that records what happens."""

from typing import Final

from hpack import Encoder
from hypothesis import HealthCheck, settings

from totora.http.exchange import Exchange
from totora.http.http2 import Http2Connection
from totora.http.protocol import Cancelled, DataReceived, Drained, Ended, HttpConnection, Started

__all__ = ["AT_ANY_SPEED", "PREFACE", "REQUEST", "Log", "errors", "frames_in", "headers", "opened", "raw"]

AT_ANY_SPEED: Final = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
"""For tests of random data, which must not fail on a busy machine."""

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
REQUEST: Final = ((":method", "POST"), (":scheme", "http"), (":path", "/"), (":authority", "test"))


def raw(kind: int, flags: int, id: int, data: bytes = b"") -> bytes:
    """A frame."""
    return len(data).to_bytes(3, "big") + bytes((kind, flags)) + id.to_bytes(4, "big") + data


def headers(id: int, *fields: tuple[str, str], ends: bool = False) -> bytes:
    """A HEADERS frame that does not depend on others. Without fields it is a valid request."""
    return raw(1, 5 if ends else 4, id, Encoder().encode([(*field, True) for field in fields or REQUEST]))


def frames_in(data: bytes) -> list[tuple[int, int, int, bytes]]:
    """Split data into frames: type, flags, stream and content."""
    frames: list[tuple[int, int, int, bytes]] = []
    while data:
        size = int.from_bytes(data[:3], "big")
        frames.append((data[3], data[4], int.from_bytes(data[5:9], "big"), data[9 : 9 + size]))
        data = data[9 + size :]
    return frames


def errors(data: bytes) -> list[tuple[int, int]]:
    """The stream and the error code of each RST_STREAM and GOAWAY frame. GOAWAY frames have stream 0."""
    return [
        (id, int.from_bytes(content[0 if kind == 3 else 4 :][:4], "big"))
        for kind, _, id, content in frames_in(data)
        if kind in (3, 7)
    ]


def opened() -> Http2Connection:
    """A connection whose client has sent its preface and settings."""
    connection = Http2Connection(lambda: None)
    connection.receive(PREFACE + raw(4, 0, 0), 0.0)
    assert frames_in(connection.output())[-1] == (4, 1, 0, b"")
    return connection


class Log:
    """Records the events of a connection. Parts of a body that follow each other are one event."""

    def __init__(self, connection: HttpConnection) -> None:
        self.connection = connection
        self.exchanges: list[Exchange] = []
        self.events: list[tuple[int, str, bytes]] = []

    def read(self) -> Log:
        for event in self.connection.events():
            match event:
                case Started(exchange):
                    self.exchanges.append(exchange)
                    request = exchange.request
                    text = (
                        f"{request.method} {request.path} {request.query} {sorted(request.headers.items())}"
                    )
                    self._add(exchange, "started", text.encode())
                case DataReceived(exchange, data):
                    self._add(exchange, "data", data)
                case Ended(exchange):
                    self._add(exchange, "ended")
                case Cancelled(exchange):
                    self._add(exchange, "cancelled")
                case Drained(exchange):
                    self._add(exchange, "drained")
        return self

    def _add(self, exchange: Exchange, name: str, data: bytes = b"") -> None:
        number = self.exchanges.index(exchange)
        if name == "data" and self.events[-1][:2] == (number, name):
            data = self.events.pop()[2] + data
        self.events.append((number, name, data))

    @property
    def names(self) -> list[str]:
        return [name for _, name, _ in self.events]
