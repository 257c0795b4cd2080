"""Tests of the life cycle of a node: its addresses, when it can be used, and how it stops."""

import asyncio
import contextlib
import socket
from pathlib import Path
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery.answering import answering
from tests.machinery.logs import read_log
from tests.machinery.nodes import QUICK, running
from totora import (
    Address,
    Client,
    ConfigurationError,
    Node,
    NodeStopped,
    OutcomeUnknown,
    RaftNode,
    Unavailable,
)


def alone(nodes: dict[int, Address] | None = None, data_dir: Any = ":memory:", **others: Any) -> Node[str]:
    return Node(1, nodes or free_addresses(1), entry_type=str, settings=QUICK, data_dir=data_dir, **others)


async def refused_start(node: Node[str]) -> str:
    with pytest.raises(ConfigurationError) as raised:
        await node.start()
    return str(raised.value)


# -- addresses ------------------------------------------------------------------------------------


def test_address_in_use_releases_resources(tmp_path: Path) -> None:
    """Another program uses the address. With a free address, the node can start with the same directory."""
    nodes = free_addresses(1)
    host, port = nodes[1]

    async def scenario() -> None:
        with socket.create_server(nodes[1]):
            why = await refused_start(alone(nodes, data_dir=tmp_path))
            assert why.startswith(f"cannot listen on {host}:{port}: ")
            assert why.endswith("; does another node run there?")
        async with alone(nodes, data_dir=tmp_path) as node:
            await node.propose("entry")

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bind", "advice"),
    [
        (("192.0.2.1", 7001), "pass `bind`"),
        (("127.0.0.1", 99_999), ""),
        (("127.0.0.1", -1), ""),
        (("a..b", 7001), ""),
        (("host.invalid", 7001), "pass `bind`"),
    ],
    ids=["not here", "no port", "negative port", "no name", "unknown name"],
)
def test_bind_failure_is_reported(
    bind: Address, advice: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lookup = socket.getaddrinfo

    def getaddrinfo(host: str, *others: Any, **more: Any) -> Any:
        if host == "host.invalid":
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return lookup(host, *others, **more)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

    async def scenario() -> None:
        node = alone(bind=bind, insecure_plaintext=True, data_dir=tmp_path)
        why = await refused_start(node)
        assert f"cannot listen on {bind[0]}:{bind[1]}: " in why
        assert advice in why
        assert "another node" not in why
        async with alone(data_dir=tmp_path) as again:
            await again.propose("the directory was released")

    run(scenario())


@pytest.mark.parametrize("bind", [("127.0.0.1",), 7001, ("127.0.0.1", 1, 2)])
def test_invalid_bind_address_is_rejected(bind: Any) -> None:
    with pytest.raises(ConfigurationError, match=r"an address is \(host, port\), not "):
        alone(bind=bind)


@pytest.mark.slow
def test_bound_address_may_differ_from_the_advertised_one(tmp_path: Path) -> None:
    """With port forwarding, peers connect to the address in `nodes`, and the node listens on another one."""
    nodes = free_addresses(4)
    inside = nodes.pop(4)

    async def forwarded(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        away_reader, away_writer = await asyncio.open_connection(*inside)
        try:
            async with asyncio.TaskGroup() as ways:
                ways.create_task(pipe(reader, away_writer))
                ways.create_task(pipe(away_reader, writer))
        finally:
            for one in (writer, away_writer):
                one.close()
                with contextlib.suppress(OSError):
                    await one.wait_closed()

    async def pipe(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await source.read(1 << 16):
                sink.write(data)
                await sink.drain()
        sink.close()

    async def scenario() -> None:
        third = Node(3, nodes, entry_type=str, data_dir=tmp_path / "node-3", bind=inside, settings=QUICK)
        async with running(nodes, tmp_path, ids=[1, 2]) as started, answering(nodes[3], forwarded), third:
            assert third.address == inside
            entry = await third.propose("through the port that is forwarded")
            assert await third.index_range(entry.index, entry.index) == [entry]

            def links():
                return [peer for node in started.values() for peer in node.status().peers if peer.id == 3]

            assert [peer.address for peer in links()] == [f"{nodes[3][0]}:{nodes[3][1]}"] * 2
            await eventually("both are linked", lambda: all(peer.linked for peer in links()))

    run(scenario())


def test_port_0_picks_free_port() -> None:
    """This is for a node that other nodes need not find. Its address contains the selected port."""

    async def scenario() -> None:
        async with alone(bind=("127.0.0.1", 0)) as node:
            assert node.address[1] > 0
            async with Client({1: node.address}, entry_type=str) as client:
                await client.propose("entry")

    run(scenario())


def is_here(host: str) -> bool:
    """Return whether this machine has the address. Not every machine has IPv6."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family) as sock:
            sock.bind((host, 0))
    except OSError:
        return False
    return True


@pytest.mark.slow
def test_host_names_as_addresses(tmp_path: Path) -> None:
    """A node listens on every address to which its name resolves on this machine."""
    nodes = {id: ("localhost", port) for id, (_, port) in free_addresses(3).items()}
    stands_for = {found[4][0] for found in socket.getaddrinfo("localhost", None, type=socket.SOCK_STREAM)}
    hosts = [str(host) for host in stands_for if is_here(str(host))]
    assert hosts

    async def scenario() -> None:
        async with running(nodes, tmp_path) as started, Client(nodes, entry_type=str) as client:
            await client.propose("entry")
            await eventually(
                "all are linked",
                lambda: all(peer.linked for node in started.values() for peer in node.status().peers),
            )
            for host in hosts:
                _, writer = await asyncio.open_connection(host, nodes[1][1])
                writer.close()
                await writer.wait_closed()

    run(scenario())


# -- use ------------------------------------------------------------------------------------------


async def every_request(node: Node[str]) -> list[BaseException]:
    """Return the errors of all methods of a node."""

    async def status() -> object:
        return node.status()

    calls: list[Any] = [
        node.propose("entry"),
        node.append(["entry"]),
        node.index_range(1, 1),
        node.read_index(),
        anext(node.entries()),
        status(),
    ]
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    errors = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
    assert len(errors) == len(calls)
    return errors


def test_use_before_start_gives_hint() -> None:
    async def scenario() -> None:
        node = alone()
        for error in await every_request(node):
            assert isinstance(error, NodeStopped)
            assert "it was never started: use `async with`, or await start()" in str(error)
        with pytest.raises(NodeStopped):
            _ = node.address
        await node.stop()

    run(scenario())


def test_use_after_stop_raises() -> None:
    """The error contains no cause, because the stop was requested.

    A second stop does nothing, and neither does a second start.
    """

    async def scenario() -> None:
        async with alone() as node:
            await node.propose("entry")
        assert await node.stopped() is None
        for error in await every_request(node):
            assert isinstance(error, NodeStopped)
            assert error.cause is None
            assert str(error) == "the node has stopped"
        await node.stop()
        await node.stop()
        assert "a node starts once: make a new Node" in await refused_start(node)

    run(scenario())


def test_node_starts_once() -> None:
    """The second start does not affect the first one."""

    async def scenario() -> None:
        async with alone() as node:
            assert "a node starts once: make a new Node" in await refused_start(node)
            await node.propose("entry")

    run(scenario())


def test_client_life_cycle() -> None:
    nodes = free_addresses(1)

    async def scenario() -> None:
        client = Client(nodes, entry_type=str)
        with pytest.raises(NodeStopped, match="never started: use `async with`, or await start"):
            await client.propose("entry")
        with pytest.raises(NodeStopped):
            await client.statuses()
        await client.stop()
        async with alone(nodes):
            await client.start()
            with pytest.raises(ConfigurationError, match="a client starts once: make a new Client"):
                await client.start()
            await client.propose("entry")
            await client.stop()
            await client.stop()
            with pytest.raises(NodeStopped):
                await client.propose("entry")
            with pytest.raises(NodeStopped):
                await client.index_range(1, 1)
            with pytest.raises(NodeStopped):
                await client.statuses()

    run(scenario())


# -- stopping -------------------------------------------------------------------------------------


class BodyError(Exception):
    """An exception of the program that uses a node."""


def test_exception_stops_node_and_propagates(tmp_path: Path) -> None:
    """The caller gets the exception, and the log is closed."""

    async def scenario() -> None:
        node = alone(data_dir=tmp_path)

        async def use() -> None:
            async with node:
                await node.propose("entry")
                raise BodyError

        with pytest.raises(BodyError):
            await use()
        assert await node.stopped() is None
        async with alone(data_dir=tmp_path) as again:
            assert [entry.value async for entry in again.entries()] == ["entry"]

    run(scenario())


def test_stop_resolves_pending_requests() -> None:
    """Without a quorum no request completes before the stop.

    All requests get an outcome, and none is reported as failed if its result is unknown.
    """
    nodes = free_addresses(3)

    async def scenario() -> None:
        node = alone(nodes)
        await node.start()
        asked: list[asyncio.Future[Any]] = [node.propose(f"entry {n}") for n in range(10)]
        asked += [asyncio.ensure_future(node.read_index()) for _ in range(10)]
        asked += [node.index_range(1, 1) for _ in range(10)]
        await asyncio.sleep(0)
        await asyncio.gather(node.stop(), node.stop())
        for outcome in await asyncio.gather(*asked, return_exceptions=True):
            assert isinstance(outcome, NodeStopped | OutcomeUnknown)

    run(scenario())


def test_abandoned_request_is_cleaned_up() -> None:
    """The request continues without its caller, and the node accepts the next one."""

    async def scenario() -> None:
        async with alone() as node:
            await node.propose("first")
            for call in (node.propose("given up"), node.index_range(1, 1), node.read_index()):
                task = asyncio.ensure_future(call)
                await asyncio.sleep(0)
                task.cancel()
                await asyncio.wait([task])
            await node.propose("last")
            values = [entry.value async for entry in node.entries()]
            assert values in (["first", "given up", "last"], ["first", "last"])

    run(scenario())


def test_invalid_timeout_fails_immediately() -> None:
    """The timeout is not positive or not a number. The request fails immediately and does not affect the node."""
    nodes = free_addresses(3)

    async def scenario() -> None:
        async with alone(nodes) as node:
            for timeout_s in (0, -1, float("-inf"), float("nan")):
                with pytest.raises(Unavailable):
                    await node.propose("entry", timeout_s=timeout_s)
                with pytest.raises(Unavailable):
                    await node.read_index(timeout_s=timeout_s)

    run(scenario())


def test_log_of_a_stopped_node_can_be_read_immediately(tmp_path: Path) -> None:
    """`stop` returns after the node has closed its files and released its lock. This also applies to a node with channels."""

    async def scenario() -> None:
        async with alone(data_dir=tmp_path) as node:
            await node.propose("entry")
        assert [entry.value for entry in read_log(tmp_path)] == ["entry"]

    run(scenario())
    requests, responses = RaftNode.start(
        1, free_addresses(1), entry_type=str, data_dir=tmp_path, settings=QUICK
    )
    requests.close()
    assert list(responses) == []
    assert [entry.value for entry in read_log(tmp_path)] == ["entry"]


@pytest.mark.slow
@pytest.mark.parametrize("turns", range(8))
def test_cancelled_start_releases_resources(turns: int, tmp_path: Path) -> None:
    """The start is cancelled at any turn of the event loop. Then the lock of the directory and the address are free."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        given_up = alone(nodes, data_dir=tmp_path)
        starting = asyncio.ensure_future(given_up.start())
        for _ in range(turns):
            await asyncio.sleep(0)
        starting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await starting
        await given_up.stop()
        async with alone(nodes, data_dir=tmp_path) as node:
            await node.propose("entry")

    run(scenario())
