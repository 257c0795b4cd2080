"""Clients for the tests of the HTTP server: HTTP/2 by the library h2, and HTTP/1.1 by h11."""

import asyncio
import ssl
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import h2.connection
import h2.errors
import h2.events
import h11

from totora import Address

__all__ = ["Client1", "Client2", "Response", "connected"]


@dataclass
class Response:
    """What a client has received.

    end: how the response has ended: 'complete', or the name of an error code.
    """

    status: int = 0
    headers: dict[str, str] = field(default_factory=dict)
    parts: list[bytes] = field(default_factory=list)
    trailers: dict[str, str] = field(default_factory=dict)
    end: str = ""

    @property
    def data(self) -> bytes:
        return b"".join(self.parts)


@asynccontextmanager
async def connected(
    address: Address, tls: ssl.SSLContext | None = None
) -> AsyncGenerator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """A connection without a protocol."""
    reader, writer = await asyncio.open_connection(*address, ssl=tls)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()


class Client2:
    """A connection with HTTP/2. Responses are kept by stream."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self.h2 = h2.connection.H2Connection()
        self.h2.initiate_connection()
        self.responses: dict[int, Response] = {}
        self.goaway: tuple[str, str] | None = None
        self.reads_windows = True

    def begin(self, method: str, path: str, *headers: tuple[str, str], ends: bool = False) -> int:
        """Send the headers of a request, and return the stream."""
        id = self.h2.get_next_available_stream_id()
        fields = [(":method", method), (":scheme", "http"), (":authority", "test"), (":path", path), *headers]
        self.h2.send_headers(id, fields, end_stream=ends)
        self.responses[id] = Response()
        return id

    def flush(self) -> None:
        self._writer.write(self.h2.data_to_send())

    async def request(self, method: str, path: str, *headers: tuple[str, str], body: bytes = b"") -> Response:
        """Send a request, and wait for the response."""
        id = self.begin(method, path, *headers, ends=not body)
        while body:
            size = min(self.h2.local_flow_control_window(id), self.h2.max_outbound_frame_size, len(body))
            if not size:
                await self.receive()
                continue
            self.h2.send_data(id, body[:size], end_stream=size == len(body))
            body = body[size:]
            self.flush()
        return await self.response(id)

    async def response(self, id: int) -> Response:
        """Wait for the end of a response."""
        while not self.responses[id].end:
            await self.receive()
        return self.responses[id]

    async def receive(self) -> None:
        """Wait for data, and process it. Raises EOFError at the end of the connection."""
        self.flush()
        data = await self._reader.read(1 << 16)
        if not data:
            raise EOFError
        for event in self.h2.receive_data(data):
            self._on_event(event)
        self.flush()

    def _on_event(self, event: h2.events.Event) -> None:
        match event:
            case h2.events.ResponseReceived():
                headers = _text(event.headers)
                response = self.responses[event.stream_id]
                response.status, response.headers = int(headers.pop(":status")), headers
            case h2.events.DataReceived():
                self.responses[event.stream_id].parts.append(event.data)
                if self.reads_windows and event.flow_controlled_length:
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            case h2.events.TrailersReceived():
                self.responses[event.stream_id].trailers = _text(event.headers)
            case h2.events.StreamEnded():
                self.responses[event.stream_id].end = "complete"
            case h2.events.StreamReset():
                response = self.responses[event.stream_id]
                response.end = response.end or h2.errors.ErrorCodes(event.error_code or 0).name
            case h2.events.ConnectionTerminated():
                code = h2.errors.ErrorCodes(event.error_code or 0).name
                # The library takes this for the end of the connection, but open responses continue.
                self.h2.state_machine.state = h2.connection.ConnectionState.CLIENT_OPEN
                self.goaway = code, (event.additional_data or b"").decode()
            case _:
                pass


class Client1:
    """A connection with HTTP/1.1."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self.h11 = h11.Connection(h11.CLIENT)

    def send(self, *events: h11.Event) -> None:
        for event in events:
            self._writer.write(self.h11.send(event) or b"")

    async def request(self, method: str, path: str, *headers: tuple[str, str], body: bytes = b"") -> Response:
        """Send a request, and wait for the response."""
        fields = [("host", "test"), *headers, ("content-length", str(len(body)))]
        self.send(
            h11.Request(method=method, target=path, headers=fields), h11.Data(data=body), h11.EndOfMessage()
        )
        response = await self.response()
        if self.h11.our_state is h11.DONE and self.h11.their_state is h11.DONE:
            self.h11.start_next_cycle()
        return response

    async def response(self) -> Response:
        """Wait for the end of a response."""
        response = Response()
        while not response.end:
            event: Any = self.h11.next_event()
            if event is h11.NEED_DATA:
                self.h11.receive_data(await self._reader.read(1 << 16))
            elif isinstance(event, h11.Response):
                response.status, response.headers = event.status_code, _text(event.headers)
            elif isinstance(event, h11.Data):
                response.parts.append(bytes(event.data))
            elif isinstance(event, h11.EndOfMessage):
                response.end = "complete"
        return response


def _text(headers: Any) -> dict[str, str]:
    return {name.decode(): value.decode() for name, value in headers}
