"""Tests the TLS of the HTTP server without a network."""

import asyncio
import socket
import ssl
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.http.frames import AT_ANY_SPEED
from tests.machinery.certificates import Authority
from totora.http.streams import TlsStream


class Wire(asyncio.Transport):
    """Keeps what a stream sends."""

    def __init__(self, sock: socket.socket) -> None:
        super().__init__({"socket": sock})
        self.sent = b""
        self.is_closed = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.sent += data

    def close(self) -> None:
        self.is_closed = True


class Echo:
    """Sends all data back."""

    def __init__(self, stream: TlsStream) -> None:
        self._stream = stream
        self.data = b""

    def opened(self) -> None:
        pass

    def received(self, data: bytes) -> None:
        self.data += data
        self._stream.write(data)

    def set_blocked(self, is_blocked: bool) -> None:
        pass

    def failed(self, cause: str) -> None:
        pass

    def lost(self) -> None:
        pass


class Pair:
    """A client and a stream that have finished their handshake, unless `greets` is false."""

    def __init__(self, authority: Authority, sock: socket.socket, *, greets: bool = True) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*authority.files("server"))
        self.stream = TlsStream(memoryview(bytearray(256 << 10)), context)
        self.stream.receiver = self.echo = Echo(self.stream)
        self.wire = Wire(sock)
        self.stream.connection_made(self.wire)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = authority.without_certificate().wrap_bio(self.incoming, self.outgoing)
        while greets:
            with suppress(ssl.SSLWantReadError):
                self.client.do_handshake()
                greets = False
            self.send(self.outgoing.read())

    def send(self, data: bytes) -> None:
        """Pass data to the stream, and its answer to the client."""
        self.stream.get_buffer(-1)[: len(data)] = data
        self.stream.buffer_updated(len(data))
        self.incoming.write(self.wire.sent)
        self.wire.sent = b""


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    folder: Path = tmp_path_factory.mktemp("tls")
    return Authority(folder / "ca")


@pytest.fixture(scope="module")
def sock() -> Iterator[socket.socket]:
    with socket.socket() as unconnected:
        yield unconnected


def test_invalid_record_after_a_request_closes_the_connection(
    authority: Authority, sock: socket.socket
) -> None:
    pair = Pair(authority, sock)
    pair.client.write(b"first")
    pair.send(pair.outgoing.read())
    assert pair.client.read(100) == b"first"
    pair.client.write(b"second")
    pair.send(pair.outgoing.read() + b"\x17\3\3\0\5wrong")
    assert pair.echo.data == b"firstsecond"
    assert pair.wire.is_closed


def test_close_notify_in_both_directions(authority: Authority, sock: socket.socket) -> None:
    pair = Pair(authority, sock)
    pair.stream.close()
    pair.send(b"")
    assert pair.client.read(100) == b""
    other = Pair(authority, sock)
    with suppress(ssl.SSLWantReadError):
        other.client.unwrap()
    other.send(other.outgoing.read())
    assert other.wire.is_closed


@pytest.mark.slow
@AT_ANY_SPEED
@given(data=st.binary(min_size=1, max_size=100), greets=st.booleans())
def test_fuzz_tls_stream(authority: Authority, sock: socket.socket, data: bytes, greets: bool) -> None:
    pair = Pair(authority, sock, greets=greets)
    pair.send(data)
    pair.send(bytes(20_000))
    assert pair.wire.is_closed
    assert pair.echo.data == b""
