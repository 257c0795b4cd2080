"""Tests connections by host name: names with several addresses, name servers that do not answer, and the use of threads."""

import asyncio
import socket
import threading
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery.certificates import run_on
from tests.machinery.nodes import running
from totora.raft.system import dialling
from totora.raft.system.dialling import Dialler
from totora.raft.system.resolving import AddrInfo, look_up
from totora.types import Address

LOOPS: Final = pytest.mark.parametrize("uvloop", [False, True], ids=["asyncio", "uvloop"])


class Names:
    """Replaces `socket.getaddrinfo`."""

    def __init__(self) -> None:
        self.addresses: dict[str, list[tuple[str, int]]] = {}
        self.asked: list[str] = []
        self.silent = threading.Event()
        """While this is set, lookups wait for `answer`."""
        self.answer = threading.Event()

    def __call__(self, host: str, port: int, family: int, kind: int, protocol: int, flags: int) -> list[Any]:
        if flags & socket.AI_NUMERICHOST:
            return [(socket.AF_INET, kind, protocol, "", (host, port))]
        self.asked.append(host)
        if self.silent.is_set():
            self.answer.wait()
        if host not in self.addresses:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, kind, protocol, "", address) for address in self.addresses[host]]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Iterator[Names]:
    names = Names()
    monkeypatch.setattr(socket, "getaddrinfo", names)
    yield names
    names.answer.set()


@contextmanager
def listening() -> Generator[tuple[str, int]]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()


@contextmanager
def silent() -> Generator[tuple[str, int]]:
    """Yield an address that neither accepts nor refuses connections, because its queue is full."""
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(4):
            client = stack.enter_context(socket.socket())
            client.setblocking(False)
            client.connect_ex(server.getsockname())
        yield server.getsockname()


async def connected(dialler: Dialler, address: Address) -> Any:
    """Connect, and return the address of the server that answered."""
    found: list[Any] = []

    async def connect_to(target: AddrInfo) -> bool:
        _, writer = await asyncio.open_connection(*target[4])
        found.append(writer.get_extra_info("peername"))
        writer.close()
        return True

    await dialler.connect(address, connect_to)
    return found[0]


@pytest.mark.slow
@LOOPS
def test_silent_address_does_not_block_the_next(uvloop: bool, names: Names) -> None:
    with silent() as dead, listening() as alive:
        names.addresses["raft-1"] = [dead, alive]

        async def scenario() -> None:
            assert await connected(Dialler(), ("raft-1", 7000)) == alive

        run_on(uvloop, scenario())


def test_refused_address_falls_back_immediately(names: Names, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dialling, "HEAD_START_S", 3_600.0)
    with listening() as alive:
        names.addresses["raft-1"] = [free_addresses(1)[1], alive]

        async def scenario() -> None:
            assert await connected(Dialler(), ("raft-1", 7000)) == alive

        asyncio.run(scenario())


def test_cached_address_is_used_during_dns_outage(names: Names) -> None:
    with listening() as alive:
        names.addresses["raft-1"] = [alive]

        async def scenario() -> None:
            dialler = Dialler()
            assert await connected(dialler, ("raft-1", 7000)) == alive
            names.silent.set()
            assert await connected(dialler, ("raft-1", 7000)) == alive
            names.silent.clear()
            names.answer.set()
            del names.addresses["raft-1"]
            assert await connected(dialler, ("raft-1", 7000)) == alive

        asyncio.run(scenario())


def test_lookups_share_a_dedicated_thread(names: Names) -> None:
    """The threads of `asyncio.to_thread` stay available while lookups wait."""
    names.silent.set()

    async def scenario() -> None:
        lookups = [asyncio.ensure_future(look_up(("gone", 7000), socket.SOCK_STREAM)) for _ in range(50)]
        await eventually("the name is looked up", lambda: names.asked)
        assert await asyncio.to_thread(lambda: "free") == "free"
        for lookup in lookups:
            lookup.cancel()
        await asyncio.wait(lookups)
        assert names.asked == ["gone"]

    asyncio.run(scenario())


def test_invalid_host_name_is_an_error(names: Names) -> None:
    async def scenario() -> None:
        with pytest.raises(OSError, match="Name or service not known"):
            await connected(Dialler(), ("nowhere", 7000))
        with pytest.raises(OSError, match="a port is a number"):
            await connected(Dialler(), ("nowhere", 70_000))

    asyncio.run(scenario())


FACTORIES: Final = [None, asyncio.eager_task_factory]


@pytest.mark.slow
@pytest.mark.parametrize("factory", FACTORIES)
def test_nodes_connect_with_any_task_factory(factory: Any, tmp_path: Path) -> None:
    async def scenario() -> None:
        asyncio.get_running_loop().set_task_factory(factory)
        async with running(free_addresses(3), tmp_path) as nodes:
            assert (await nodes[2].propose("an entry")).value == "an entry"

    run(scenario())
