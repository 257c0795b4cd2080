"""Tests the real network: ports are released completely, and the handler of each stream is told exactly once that it ended."""

import asyncio
import contextlib
import gc
import itertools
import socket
from functools import partial
from typing import Any, Final

import pytest

from support.ports import free_addresses
from support.waiting import eventually
from tests.machinery.certificates import Authority, run_on
from tests.machinery.logs import events
from totora.ports import Stream
from totora.raft.system.network import AsyncioNetwork
from totora.types import Address

LOOPS: Final = pytest.mark.parametrize("uvloop", [False, True], ids=["asyncio", "uvloop"])


class Handler:
    """Records the calls that it gets, in order."""

    def __init__(self, *, fails: bool = False) -> None:
        self.events: list[str] = []
        self.error: Exception | None = None
        self.stream: Stream | None = None
        self.data = b""
        self._fails = fails

    def connected(self, stream: Stream) -> None:
        self.events.append("connected")
        self.stream = stream

    def received(self, data: bytes | memoryview) -> None:
        self.data += data
        if self._fails:
            raise RuntimeError("a fault in a handler")

    def lost(self, error: Exception | None) -> None:
        self.events.append("lost")
        self.error = error


def is_open(handler: Handler) -> bool:
    return handler.stream is not None


def are_open(handlers: list[Handler], count: int) -> bool:
    return len(handlers) >= count and all(map(is_open, handlers))


async def ended(handler: Handler) -> None:
    await eventually("it ends", lambda: "lost" in handler.events)


@pytest.mark.slow
@LOOPS
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
@pytest.mark.parametrize("tls", [False, True], ids=["plaintext", "tls"])
def test_data_and_close_reach_both_ends(host: str, tls: bool, uvloop: bool, tmp_path: Any) -> None:
    """The data has several parts. When the listener is closed, its port can be used again at once."""
    contexts = Authority(tmp_path / "authority").of_node(1) if tls else None
    address = host, free_addresses(1)[1][1]
    data = [b"one", bytes(1 << 20), b"three"]

    async def scenario() -> None:
        for _ in range(2):
            network = AsyncioNetwork(contexts)
            accepted: list[Handler] = []

            def accept(accepted: list[Handler] = accepted) -> Handler:
                accepted.append(Handler())
                return accepted[-1]

            listener = await network.listen(address, accept)
            assert listener.address[1] == address[1]
            dialler = Handler()
            network.connect(address, dialler)
            await eventually("it is open", partial(is_open, dialler))
            stream = dialler.stream
            assert stream is not None
            assert stream.peer_names == (frozenset({"node-1"}) if tls else None)
            stream.write(data)
            stream.close()
            stream.close()
            assert stream.buffered_bytes >= 0, "it can still be asked"
            await ended(dialler)
            await ended(accepted[0])
            assert accepted[0].data == b"".join(data)
            assert dialler.events == accepted[0].events == ["connected", "lost"]
            assert (dialler.error, accepted[0].error) == (None, None)
            listener.close()
            listener.close()

    run_on(uvloop, scenario())


@LOOPS
def test_connect_failure_is_reported_once(uvloop: bool) -> None:
    """This covers a refused connection, an invalid name and an invalid port. Without a call, the handler would wait forever."""

    async def scenario() -> None:
        network = AsyncioNetwork()
        for address in (free_addresses(1)[1], ("a..b", 1), ("127.0.0.1", 1 << 20), ("127.0.0.1", "port")):
            handler = Handler()
            network.connect(address, handler)  # type: ignore[arg-type]
            await ended(handler)
            assert handler.events == ["lost"]
            assert isinstance(handler.error, Exception)

    run_on(uvloop, scenario())


@pytest.mark.slow
@LOOPS
@pytest.mark.parametrize("tls", [False, True], ids=["plaintext", "tls"])
def test_connect_timeout_leaves_no_connection(
    tls: bool, uvloop: bool, tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a pause of the process, the time can be over in any iteration of the event loop, also once the stream is open."""
    contexts = Authority(tmp_path / "authority").of_node(1) if tls else None
    timeouts: list[asyncio.Timeout] = []
    diallers: list[Handler] = []
    accepted: list[Handler] = []

    def timeout(_: float) -> asyncio.Timeout:
        timeouts.append(asyncio.Timeout(None))
        return timeouts[-1]

    def accept() -> Handler:
        accepted.append(Handler())
        return accepted[-1]

    async def connect(network: AsyncioNetwork, address: Address, turns: int) -> bool:
        """End the time after this many iterations. False: the attempt was complete before that."""
        diallers.append(dialler := Handler())
        network.connect(address, dialler)
        for _ in range(turns):
            await asyncio.sleep(0)
        if is_pending := bool(network._tasks):
            with contextlib.suppress(RuntimeError):  # The task is about to end.
                timeouts[-1].reschedule(0)
        await eventually("the attempt ends", lambda: not network._tasks)
        if dialler.stream is not None and "lost" not in dialler.events:
            dialler.stream.close()
        return is_pending

    async def scenario() -> None:
        network = AsyncioNetwork(contexts)
        listener = await network.listen(("127.0.0.1", 0), accept)
        monkeypatch.setattr(asyncio, "timeout", timeout)
        try:
            for turns in itertools.count(1):
                if not await connect(network, listener.address, turns):
                    break
            await eventually(
                "all are closed", lambda: all("lost" in end.events for end in diallers + accepted)
            )
        finally:
            listener.close()
            for end in diallers + accepted:  # Otherwise uvloop hangs after a failure.
                if end.stream is not None:
                    end.stream.abort()
        assert {tuple(dialler.events) for dialler in diallers} == {("lost",), ("connected", "lost")}

    run_on(uvloop, scenario())


@LOOPS
def test_handler_error_closes_only_its_stream(uvloop: bool, caplog: pytest.LogCaptureFixture) -> None:
    """The event loop and the other stream continue."""

    async def scenario() -> None:
        network = AsyncioNetwork()
        accepted: list[Handler] = []

        def accept() -> Handler:
            accepted.append(Handler(fails=not accepted))
            return accepted[-1]

        listener = await network.listen(("127.0.0.1", 0), accept)
        diallers = [Handler(), Handler()]
        for n, dialler in enumerate(diallers):
            network.connect(listener.address, dialler)
            await eventually("it is open", partial(are_open, accepted, n + 1))
            await eventually("the other end is open", partial(is_open, dialler))
        for dialler in diallers:
            assert dialler.stream is not None
            dialler.stream.write([b"data"])
        await ended(accepted[0])
        await ended(diallers[0])
        await eventually("the other one has it", lambda: accepted[1].data == b"data")
        assert "lost" not in accepted[1].events
        assert diallers[1].stream is not None
        diallers[1].stream.close()
        await ended(accepted[1])
        await ended(diallers[1])
        listener.close()

    run_on(uvloop, scenario())
    assert events(caplog).count("stream_failed") == 1


@pytest.mark.slow
@LOOPS
@pytest.mark.parametrize("kind", ["listen", "datagrams"])
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_cancelled_bind_releases_ports(kind: str, host: str, uvloop: bool) -> None:
    """The attempt is cancelled at different moments. The port is free afterwards, and there are no warnings."""
    address: Address = host, free_addresses(1)[1][1]

    async def bind(network: AsyncioNetwork) -> Any:
        if kind == "listen":
            return await network.listen(address, Handler)
        return await network.datagrams(address, lambda source, data: None)

    async def scenario() -> None:
        network = AsyncioNetwork()
        gave_up = 0
        for turns in range(12):
            binding = asyncio.ensure_future(bind(network))
            for _ in range(turns):
                await asyncio.sleep(0)
            binding.cancel()
            await asyncio.wait([binding])
            if binding.cancelled():
                gave_up += 1
            else:
                binding.result().close()
            (await bind(network)).close()
        assert gave_up

    run_on(uvloop, scenario())


def is_here(host: str) -> bool:
    """Return whether this machine has the address. Some machines have no IPv6."""
    try:
        with socket.socket(family_of(host)) as sock:
            sock.bind((host, 0))
    except OSError:
        return False
    return True


def family_of(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


@LOOPS
def test_partial_bind_failure_releases_all_addresses(uvloop: bool) -> None:
    """This applies to each address of the name. The other addresses are released."""
    port = free_addresses(1)[1][1]
    found = socket.getaddrinfo("localhost", port, type=socket.SOCK_STREAM)
    hosts = [host for host in dict.fromkeys(str(info[4][0]) for info in found) if is_here(host)]
    assert hosts

    async def scenario() -> None:
        network = AsyncioNetwork()
        for host in hosts:
            with (
                socket.create_server((host, port), family=family_of(host)),
                pytest.raises(OSError, match="in use"),
            ):
                await network.listen(("localhost", port), Handler)
            (await network.listen((host, port), Handler)).close()

    run_on(uvloop, scenario())


def binds(sock: socket.socket, address: tuple[str, int]) -> bool:
    with contextlib.suppress(OSError):
        sock.bind(address)
        return True
    return False


@LOOPS
def test_bind_fails_on_used_port(uvloop: bool) -> None:
    """This includes a port that is bound but does not listen. TCP and UDP ports are independent."""
    address = free_addresses(1)[1]

    async def scenario() -> None:
        network = AsyncioNetwork()
        with socket.create_server(address):
            with pytest.raises(OSError, match="in use"):
                await network.listen(address, Handler)
            (await network.datagrams(address, lambda source, data: None)).close()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
            taken.bind(address)
            with pytest.raises(OSError, match="in use"):
                await network.datagrams(address, lambda source, data: None)
            (await network.listen(address, Handler)).close()
        with socket.socket() as bound:
            await eventually("uvloop has closed the socket, too", partial(binds, bound, address))
            with pytest.raises(OSError, match="in use"):
                await network.listen(address, Handler)

    run_on(uvloop, scenario())


@pytest.mark.slow
@LOOPS
@pytest.mark.parametrize("turns", range(6))
def test_connection_during_listener_close_is_closed(turns: int, uvloop: bool) -> None:
    """The connection arrives in different turns of the event loop. Either a handler gets the stream, or it is closed."""
    handlers: list[Handler] = []

    def accept() -> Handler:
        handlers.append(Handler())
        return handlers[-1]

    async def scenario() -> None:
        listener = await AsyncioNetwork().listen(("127.0.0.1", 0), accept)
        with socket.create_connection(listener.address) as caller:
            caller.setblocking(False)
            for _ in range(turns):
                await asyncio.sleep(0)
            listener.close()
            for _ in range(6):
                await asyncio.sleep(0)
            gc.collect()  # This triggers the warnings about unclosed sockets.
            for handler in handlers:
                assert handler.events[0] == "connected"
                assert handler.stream is not None
                handler.stream.close()
            with contextlib.suppress(ConnectionResetError):
                assert await asyncio.get_running_loop().sock_recv(caller, 1) == b""
        for handler in handlers:
            await ended(handler)

    run_on(uvloop, scenario())
