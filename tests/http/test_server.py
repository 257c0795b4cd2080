"""Tests the HTTP server with real connections of both versions, with and without TLS."""

import asyncio
import errno
import gc
import socket
import ssl
import threading
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import pytest

from support.waiting import HANG_S, eventually, run
from tests.http.clients import Client1, Client2, connected
from tests.http.frames import PREFACE, raw
from tests.machinery.certificates import Authority, run_on
from tests.machinery.descriptors import exhausted_descriptors
from totora import Address
from totora.http import connection, server
from totora.http.exchange import Exchange, Handler
from totora.http.server import HttpServer

LOOPS: Final = pytest.mark.parametrize("uvloop", [False, True], ids=["asyncio", "uvloop"])
VERSIONS: Final = pytest.mark.parametrize("client", [Client1, Client2])

Client = type[Client1 | Client2]


@pytest.fixture
def caplog(caplog):
    """asyncio logs the abandoned tasks and futures of earlier tests when they are collected."""
    gc.collect()
    return caplog


def echo(exchange: Exchange) -> None:
    """Answer with the body of the request."""
    parts: list[bytes] = []
    exchange.on_data = parts.append
    exchange.on_end = lambda: exchange.reply(200, (("x-path", exchange.request.path),), b"".join(parts))


class Kept:
    """A handler that answers nothing, and keeps the exchanges."""

    def __init__(self) -> None:
        self.exchanges: list[Exchange] = []
        self.closed = 0

    def __call__(self, exchange: Exchange) -> None:
        self.exchanges.append(exchange)
        exchange.on_closed = self._on_closed

    def _on_closed(self) -> None:
        self.closed += 1


@asynccontextmanager
async def serving(handler: Handler, tls: ssl.SSLContext | None = None) -> AsyncGenerator[Address]:
    http = HttpServer(handler)
    try:
        yield await http.listen("127.0.0.1", 0, tls)
    finally:
        await http.close()


@pytest.mark.slow
@LOOPS
@VERSIONS
@pytest.mark.parametrize("size", [0, 10, 3_000_000])
def test_request_gets_its_response(uvloop: bool, client: Client, size: int) -> None:
    async def scenario() -> None:
        async with serving(echo) as address, connected(address) as streams:
            open_client = client(*streams)
            for count in range(3):
                body = bytes([count]) * size
                response = await open_client.request("POST", f"/{count}?query", body=body)
                assert (response.status, response.headers["x-path"]) == (200, f"/{count}")
                assert response.data == body

    run_on(uvloop, scenario())


@pytest.mark.slow
@LOOPS
@VERSIONS
def test_watch_sends_parts_as_fast_as_the_client_reads(uvloop: bool, client: Client) -> None:
    total, part = 200, bytes(50_000)

    def handler(exchange: Exchange) -> None:
        left = total

        def send() -> None:
            nonlocal left
            while left and not exchange.is_full:
                left -= 1
                exchange.write(part)
            if not left:
                exchange.end()

        exchange.on_drained = send
        exchange.begin(200)
        send()
        assert left, "the client cannot have read everything"

    async def scenario() -> None:
        async with serving(handler) as address, connected(address) as streams:
            response = await client(*streams).request("GET", "/")
            assert len(response.data) == total * len(part)

    run_on(uvloop, scenario())


@LOOPS
@VERSIONS
def test_handler_learns_that_the_client_has_gone(uvloop: bool, client: Client) -> None:
    async def scenario() -> None:
        kept = Kept()
        async with serving(kept) as address:
            async with connected(address) as streams:
                request = asyncio.ensure_future(client(*streams).request("GET", "/"))
                await eventually("the request arrives", lambda: kept.exchanges)
                request.cancel()
            await eventually("the end is reported", lambda: kept.closed)
            kept.exchanges[0].reply(200, (), b"too late")
        assert kept.closed == 1

    run_on(uvloop, scenario())


@pytest.mark.slow
@VERSIONS
def test_error_of_the_handler_is_status_500(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    def handler(exchange: Exchange) -> None:
        raise RuntimeError("a fault in the handler")

    async def scenario() -> None:
        async with serving(handler) as address, connected(address) as streams:
            open_client = client(*streams)
            for _ in range(2):
                assert (await open_client.request("GET", "/path")).status == 500

    run_on(False, scenario())
    assert [record.message for record in caplog.records] == [
        "an unexpected error ended the request GET '/path': RuntimeError('a fault in the handler')"
    ] * 2


@LOOPS
@VERSIONS
def test_response_before_the_end_of_a_large_request_arrives(uvloop: bool, client: Client) -> None:
    def refuse(exchange: Exchange) -> None:
        exchange.reply(413, (), b"too large")

    async def scenario() -> None:
        async with serving(refuse) as address, connected(address) as (reader, writer):
            if client is Client1:
                writer.write(b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 9000000\r\n\r\n")
                writer.write(bytes(9_000_000))
                data = await reader.read()
                assert data.startswith(b"HTTP/1.1 413")
                assert data.endswith(b"too large")
            else:
                open_client = Client2(reader, writer)
                stream = open_client.begin("POST", "/")
                assert (await open_client.response(stream)).data == b"too large"
                assert (await open_client.request("POST", "/")).status == 413

    run_on(uvloop, scenario())


# -- the port


def test_ping_is_answered_without_any_request() -> None:
    async def scenario() -> None:
        async with serving(echo) as address, connected(address) as (reader, writer):
            writer.write(PREFACE + raw(4, 0, 0, b"") + raw(6, 0, 0, b"12345678"))
            await reader.readuntil(raw(6, 1, 0, b"12345678"))

    run(scenario())


def test_listens_on_ipv6_and_on_all_addresses_of_a_name() -> None:
    async def scenario() -> None:
        for host in ("::1", "localhost"):
            http = HttpServer(echo)
            address = await http.listen(host, 0)
            assert address == http.address
            hosts = ["::1"] if host == "::1" else [found[4][0] for found in socket.getaddrinfo(host, None)]
            for each in hosts:
                async with connected((str(each), address[1])) as streams:
                    assert (await Client1(*streams).request("GET", "/")).status == 200
            await http.close()

    run_on(False, scenario())


def test_port_in_use_is_a_clear_error() -> None:
    async def scenario() -> None:
        async with serving(echo) as (host, port):
            second = HttpServer(echo)
            with pytest.raises(
                OSError, match=f"127.0.0.1:{port} is in use: .* choose another port"
            ) as caught:
                await second.listen(host, port)
            assert caught.value.errno == errno.EADDRINUSE
            await second.close()

    run_on(False, scenario())


@LOOPS
@VERSIONS
def test_close_lets_requests_finish(uvloop: bool, client: Client) -> None:
    async def scenario() -> None:
        kept = Kept()
        http = HttpServer(kept)
        address = await http.listen("127.0.0.1", 0)
        async with connected(address) as streams, connected(address) as idle:
            request = asyncio.ensure_future(client(*streams).request("GET", "/"))
            await eventually("the request arrives", lambda: kept.exchanges)
            closing = asyncio.ensure_future(http.close(HANG_S))
            assert await idle[0].read() == b""
            with pytest.raises(ConnectionRefusedError):
                await asyncio.open_connection(*address)
            kept.exchanges[0].reply(200, (), b"last")
            assert (await request).data == b"last"
            await closing
        assert kept.closed == 0

    run_on(uvloop, scenario())


@pytest.mark.slow
@LOOPS
@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "tls"])
def test_close_waits_for_a_slow_reader(
    uvloop: bool, has_tls: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    size = 20_000_000
    authority = Authority(tmp_path / "ca")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.files("server"))
    reads, is_closing = threading.Event(), threading.Event()

    def read(address: Address) -> int:
        """Read the response in a thread: the TLS client of uvloop loses data if it is slow."""
        with socket.create_connection(address, HANG_S) as plain:
            sock = authority.without_certificate().wrap_socket(plain) if has_tls else plain
            sock.sendall(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")
            data = sock.recv(10_000)
            reads.set()
            is_closing.wait(HANG_S)
            received = len(data) - data.index(b"\r\n\r\n") - 4
            while data := sock.recv(1 << 16):
                received += len(data)
            sock.close()
            return received

    async def scenario() -> None:
        http = HttpServer(lambda exchange: exchange.reply(200, (), bytes(size)))
        address = await http.listen("127.0.0.1", 0, context if has_tls else None)
        received = asyncio.ensure_future(asyncio.to_thread(read, address))
        await eventually("the client reads", reads.is_set)
        closing = asyncio.ensure_future(http.close(HANG_S))
        await asyncio.sleep(0)
        is_closing.set()
        assert await received == size
        await closing

    run_on(uvloop, scenario())
    assert not caplog.records


@LOOPS
def test_close_ends_requests_after_the_grace_period(uvloop: bool) -> None:
    async def scenario() -> None:
        kept = Kept()
        http = HttpServer(kept)
        address = await http.listen("127.0.0.1", 0)
        async with connected(address) as (reader, writer):
            writer.write(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")
            await eventually("the request arrives", lambda: kept.exchanges)
            await http.close()
            assert kept.closed == 1
            with suppress(ConnectionResetError):
                assert await reader.read() == b""

    run_on(uvloop, scenario())


# -- limits


@pytest.mark.slow
@LOOPS
@pytest.mark.parametrize(
    "data",
    [b"", b"GET / HT", PREFACE[:20], b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 9\r\n\r\nabc"],
    ids=["nothing", "headers", "preface", "body"],
)
def test_stalled_client_is_disconnected(uvloop: bool, data: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "CHECK_EVERY_S", 0.05)
    monkeypatch.setattr(server, "STALL_CHECK_S", 0.05)

    async def scenario() -> None:
        async with (
            serving(echo) as address,
            connected(address) as idle,
            connected(address) as (reader, writer),
        ):
            idle_client = Client1(*idle)
            assert (await idle_client.request("GET", "/")).status == 200
            if data:
                writer.write(data)
            monkeypatch.setattr(connection, "IDLE_S", 0.1)
            with suppress(ConnectionResetError):
                while await reader.read(100):
                    pass  # HTTP/2 begins with settings.
            # Between requests, a client may do nothing.
            assert (await idle_client.request("GET", "/")).status == 200

    run_on(uvloop, scenario())


@asynccontextmanager
async def established(address):
    """A connection that has got a response. While the server opens one, it briefly counts it twice."""
    async with connected(address) as streams:
        assert (await Client1(*streams).request("GET", "/")).status == 200
        yield streams


@pytest.mark.slow
def test_further_connections_are_refused(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 2)

    async def scenario() -> None:
        async with serving(echo) as address, established(address) as first, established(address):
            for _ in range(2):
                async with connected(address) as (reader, _):
                    assert await reader.read() == b""
            assert (await Client1(*first).request("GET", "/")).status == 200

    run_on(False, scenario())
    assert [record.message for record in caplog.records] == ["refused an HTTP connection: 2 are open"]


@pytest.mark.slow
def test_process_without_descriptors_accepts_connections_later(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        with socket.socket() as sock:
            sock.setblocking(False)
            async with serving(echo) as address:
                with exhausted_descriptors():
                    await asyncio.get_running_loop().sock_connect(sock, address)
                    await eventually("the problem is logged", lambda: caplog.records)
                reader, writer = await asyncio.open_connection(sock=sock)
                assert (await Client1(reader, writer).request("GET", "/")).status == 200
                writer.close()

    run_on(False, scenario())
    assert [record.message for record in caplog.records] == [
        "accepts no HTTP connections for now: [Errno 24] Too many open files"
    ]


def test_new_connection_replaces_an_idle_one(monkeypatch):
    monkeypatch.setattr(server, "has_spare", lambda count: False)
    monkeypatch.setattr(server, "CONNECTIONS_MIN", 2)
    monkeypatch.setattr(server, "REPLACE_AFTER_S", 0.0)

    async def scenario():
        async with serving(echo) as address, established(address) as old, established(address) as idle:
            async with connected(address) as new:
                for streams in (new, old):
                    assert (await Client1(*streams).request("GET", "/")).status == 200
            assert await idle[0].read() == b""

    run_on(False, scenario())


# -- TLS


@pytest.mark.slow
@LOOPS
@pytest.mark.parametrize(("client", "protocol"), [(Client1, "http/1.1"), (Client2, "h2")])
def test_tls_offers_both_versions(uvloop: bool, client: Client, protocol: str, tmp_path: Path) -> None:
    async def scenario() -> None:
        authority = Authority(tmp_path / "ca")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*authority.files("server"))
        client_side = authority.without_certificate()
        client_side.set_alpn_protocols([protocol])
        async with serving(echo, context) as address, connected(address, client_side) as streams:
            tls: ssl.SSLObject = streams[1].get_extra_info("ssl_object")
            assert tls.selected_alpn_protocol() == protocol
            body = bytes(2_000_000)
            assert (await client(*streams).request("POST", "/", body=body)).data == body

    run_on(uvloop, scenario())


@pytest.mark.slow
@LOOPS
def test_name_in_a_required_certificate_is_the_peer(uvloop: bool, tmp_path: Path) -> None:
    async def scenario() -> None:
        authority = Authority(tmp_path / "ca")
        server_context, _ = authority.of_node(1)
        certificate = authority.ca.issue_cert("client", common_name="user 1")
        client_side = authority.without_certificate()
        certificate.configure_cert(client_side)
        kept = Kept()
        async with serving(kept, server_context) as address, connected(address, client_side) as (_, writer):
            writer.write(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")
            await eventually("the request arrives", lambda: kept.exchanges)
            assert kept.exchanges[0].request.peer == "user 1"

    run_on(uvloop, scenario())


@pytest.mark.slow
@LOOPS
def test_clients_with_and_without_tls_at_the_wrong_port(
    uvloop: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        authority = Authority(tmp_path / "ca")
        server_context, _ = authority.of_node(1)
        async with serving(echo, server_context) as address, connected(address) as (reader, writer):
            writer.write(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")
            await reader.read()
        assert len(caplog.records) == 1
        async with serving(echo) as address:
            with pytest.raises((ssl.SSLError, ConnectionError)):
                await asyncio.open_connection(*address, ssl=authority.without_certificate())
            await eventually("it is logged", lambda: len(caplog.records) == 2)

    run_on(uvloop, scenario())
    assert {record.event for record in caplog.records if record.name != "asyncio"} == {"http_closed"}


@LOOPS
def test_server_can_be_closed_during_handshakes(uvloop: bool, tmp_path: Path) -> None:
    async def scenario() -> None:
        server_context, _ = Authority(tmp_path / "ca").of_node(1)
        http = HttpServer(echo)
        address = await http.listen("127.0.0.1", 0, server_context)
        async with connected(address) as (reader, _), connected(address) as (other, _):
            await eventually("both are accepted", lambda: len(http._connections) == 2)
            await http.close()
            for each in (reader, other):
                with suppress(ConnectionResetError):
                    assert await each.read() == b""

    run_on(uvloop, scenario())
