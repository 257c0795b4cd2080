"""Tests how a client finds a node, continues with another one after a failure, and reports the outcome of each request."""

import asyncio
import socket
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.machinery.answering import answering, responds_with
from tests.machinery.clients import at_least, begin_with, client_of, link
from tests.machinery.nodes import QUICK, running
from tests.machinery.sizes import sized
from tests.raft.links.udp import cluster as udp
from tests.raft.wire.samples import framed
from totora import (
    Address,
    Client,
    Entry,
    Node,
    NodeId,
    NodeStatus,
    RaftError,
    Settings,
)
from totora.raft.client import connection, progress
from totora.raft.client.client_stream import LATE, ClientEnd
from totora.raft.core.messages import RequestVote
from totora.raft.wire.handshake import Welcome, encode_handshake
from totora.rules import RULES

pytestmark = pytest.mark.slow

# -- finding a node --------------------------------------------------------------------------------


@pytest.mark.parametrize("first", [1, 2, 3, 4])
def test_finds_only_reachable_node(first: NodeId) -> None:
    """The other addresses refuse connections, close them, or belong to another kind of server."""
    nodes = free_addresses(4)

    async def scenario() -> None:
        async with (
            answering(nodes[2], responds_with(b"HTTP/1.1 400 Bad Request\r\n\r\n")),
            answering(nodes[3], responds_with(b"", then="closes")),
            Node(1, {1: nodes[4]}, entry_type=str, settings=QUICK, data_dir=":memory:"),
            client_of(nodes, first) as client,
        ):
            entry = await client.propose("entry")
            assert await client.index_range(1, entry.index) == [entry]

    run(scenario())


def test_fails_over_from_silent_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """One server accepts connections and never answers.

    Another one accepts the client, but answers neither requests nor pings.
    """
    monkeypatch.setattr(progress, "ATTEMPT_NS", 100_000_000)
    nodes = free_addresses(3)

    async def scenario() -> None:
        async with (
            answering(nodes[1], responds_with(b"")),
            answering(
                nodes[2],
                responds_with(b"".join(encode_handshake(Welcome(1, None, 2, b"", 1, 0, rules=RULES)))),
            ),
            Node(1, {1: nodes[3]}, entry_type=str, settings=QUICK, data_dir=":memory:") as node,
            client_of(nodes, 1) as client,
        ):
            entry = await client.propose("entry")
            assert [found async for found in node.entries()] == [entry], "handed over twice, it stands once"

    run(scenario())


@pytest.mark.parametrize(
    ("second", "expected"), [(LATE, [1, 1, 2, 2, 4, 4]), ("connection refused", [1, 1, 2, 1, 4, 1])]
)
def test_timeout_grows_for_each_slow_node(
    second: str, expected: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, a client could never connect if every handshake took longer than the first timeout."""
    monkeypatch.setattr(progress, "ATTEMPT_NS", 1_000_000)
    nodes = free_addresses(2)
    timeouts: list[int] = []

    def attempt(ports: Any, timeout_ns: int, address: Address, *others: Any, ended: Any, **more: Any) -> Any:
        timeouts.append(timeout_ns // 1_000_000)
        why = second if address == nodes[2] else LATE

        def end_with_why(end: ClientEnd, _: object) -> None:
            end.is_late = why == LATE
            ended(end, why)

        return ClientEnd(ports, timeout_ns, address, *others, ended=end_with_why, **more)

    monkeypatch.setattr(connection, "ClientEnd", attempt)

    async def scenario() -> None:
        async with (
            answering(nodes[1], responds_with(b"")),
            answering(nodes[2], responds_with(b"")),
            Client(nodes, entry_type=str) as client,
        ):
            begin_with(client, nodes[1])
            request = client.propose("entry")
            await eventually("three rounds", partial(at_least, timeouts, 6))
            request.cancel()

    run(scenario())
    assert timeouts[:6] == expected


@pytest.mark.parametrize(
    "answer",
    [
        framed(RequestVote(1, 2, 3, 4)),
        b"\xff" * 64,
        b"".join(encode_handshake(Welcome(1, None, 1, b"", 1, 0, rules=RULES))),
    ],
    ids=["a vote", "garbage", "another welcome"],
)
def test_fails_over_after_protocol_error(answer: bytes) -> None:
    nodes = free_addresses(2)
    welcome = b"".join(encode_handshake(Welcome(1, None, 1, b"", 1, 0, rules=RULES)))

    async def scenario() -> None:
        async with (
            answering(nodes[1], responds_with(welcome + answer)),
            Node(1, {1: nodes[2]}, entry_type=str, settings=QUICK, data_dir=":memory:"),
            client_of(nodes, 1) as client,
        ):
            await client.propose("entry")

    run(scenario())


def test_fails_over_from_partitioned_node() -> None:
    """That node still answers, but knows no leader."""
    nodes = free_addresses(3)
    faults = udp.Faults()

    async def scenario() -> None:
        async with udp.running(nodes, faults=faults) as started, client_of(nodes) as client:
            leader = (await udp.leader_of(started.values())).status().id
            lonely = next(id for id in nodes if id != leader)
            for other in nodes:
                faults.cut |= {(nodes[lonely], nodes[other]), (nodes[other], nodes[lonely])}
            await eventually("it is alone", lambda: started[lonely].status().leader is None)
            begin_with(client, nodes[lonely])
            entry = await client.propose("entry", timeout_s=HANG_S)
            assert await client.index_range(1, entry.index, timeout_s=HANG_S) == [entry]
            faults.cut.clear()

    run(scenario())


# -- going on --------------------------------------------------------------------------------------


def test_failover_appends_exactly_once(tmp_path: Path) -> None:
    """Each node in turn is stopped and restarted under load. Then the acknowledged entries are compared with every log."""
    nodes = free_addresses(3)
    rounds = sized(small=3, large=18)

    async def scenario() -> None:
        async with running(nodes, tmp_path) as started, AsyncExitStack() as later, client_of(nodes) as client:
            acknowledged: list[Entry[str]] = []
            ending = asyncio.Event()

            async def sender(name: int) -> None:
                number = 0
                while not ending.is_set():
                    acknowledged.extend(
                        await client.append([f"{name}.{number}", f"{name}.{number}'"], timeout_s=HANG_S)
                    )
                    number += 1

            senders = [asyncio.ensure_future(sender(name)) for name in range(8)]
            for n in range(rounds):
                id = 1 + n % 3
                goal = len(acknowledged) + 50
                await eventually("more are acknowledged", partial(at_least, acknowledged, goal))
                end = link(client)._connection.end
                if n % 2 and end is not None and end.welcome is not None:
                    id = end.welcome.node_id
                await started[id].stop()
                goal = len(acknowledged) + 50
                await eventually("it goes on", partial(at_least, acknowledged, goal))
                started[id] = Node(
                    id, nodes, entry_type=str, data_dir=tmp_path / f"node-{id}", settings=QUICK
                )
                await later.enter_async_context(started[id])
            ending.set()
            await asyncio.gather(*senders)
            log = [entry async for entry in client.entries()]
            assert sorted(acknowledged, key=lambda entry: entry.index) == log
            for name in range(8):
                own = [entry.value for entry in log if entry.value.startswith(f"{name}.")]
                assert own == [f"{name}.{n}{tick}" for n in range(len(own) // 2) for tick in ("", "'")]

    run(scenario())


def test_idle_client_reconnects(tmp_path: Path) -> None:
    """There was no request in the meantime. The next one succeeds at once or waits for the node."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with client_of(nodes) as client:
            for n in range(3):
                async with running(nodes, tmp_path):
                    entry = await client.propose(f"entry {n}")
                    assert (await client.index_range(entry.index, entry.index))[0].value == f"entry {n}"

    run(scenario())


def test_long_log_is_read_page_by_page() -> None:
    """The log exceeds the limit of a response, has entries of different sizes, and grows while it is read."""
    nodes = free_addresses(1)
    sizes = [*[100] * 6_000, *[1 << 20] * 20, *[10] * 6_000]

    async def scenario() -> None:
        settings = Settings(request_timeout_s=HANG_S)
        async with Node(1, nodes, entry_type=bytes, settings=settings, data_dir=":memory:") as node:
            for start in range(0, len(sizes), 500):
                await node.append(
                    [bytes(size) for size in sizes[start : start + 500] if size < 1 << 20] or [b""]
                )
                for size in sizes[start : start + 500]:
                    if size == 1 << 20:
                        await node.propose(bytes(size))
            async with Client(nodes, entry_type=bytes) as client:
                read: list[Entry[bytes]] = []
                async for entry in client.entries():
                    if not read:
                        await node.propose(b"later")
                    read.append(entry)
                assert [entry.index for entry in read] == list(
                    range(read[0].index, read[0].index + len(read))
                )
                assert sum(len(entry.value) for entry in read) == sum(sizes)
                assert (await anext(client.entries(read[-1].index + 1))).value == b"later"

    run(scenario())


# -- statuses --------------------------------------------------------------------------------------


def test_statuses_report_status_or_error_per_node() -> None:
    """There is a node, no server, a silent server, another kind of server, and a node with another entry type."""
    nodes = free_addresses(5)

    async def scenario() -> None:
        async with (
            Node(1, {1: nodes[1]}, entry_type=str, settings=QUICK, data_dir=":memory:") as node,
            answering(nodes[3], responds_with(b"")),
            answering(nodes[4], responds_with(b"HTTP/1.1 400 Bad Request\r\n\r\n")),
            Node[bytes](5, {5: nodes[5]}, entry_type=bytes, settings=QUICK, data_dir=":memory:"),
            client_of(nodes) as client,
        ):
            await node.propose("entry")
            found = await client.statuses(timeout_s=3)
            assert list(found) == [1, 2, 3, 4, 5]
            ours = found[1]
            assert isinstance(ours, NodeStatus)
            assert (ours.id, ours.role, ours.commit_index) == (1, "leader", node.status().commit_index)
            assert isinstance(found[5], NodeStatus), "whoever asks for the status needs no entry type"
            errors = {id: str(status) for id, status in found.items() if isinstance(status, RaftError)}
            assert errors == {
                2: "unavailable: connection refused",
                3: "unavailable: did not answer in time",
                4: errors[4],
            }
            assert errors[4].startswith("unavailable: sent what no node sends: ")

    run(scenario())


def test_administration_uses_the_open_connection() -> None:
    """It does not try the first address again, where a server could accept connections and never answer."""

    async def scenario() -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            silent.setblocking(False)
            nodes = {1: silent.getsockname(), 2: free_addresses(2)[2]}
            async with (
                Node(2, {2: nodes[2]}, entry_type=str, settings=QUICK, data_dir=":memory:"),
                Client(nodes, entry_type=str) as client,
            ):
                await client.propose("entry")
                with suppress(BlockingIOError):
                    while True:
                        silent.accept()[0].close()
                assert [member.id for member in (await client.members.list()).members] == [2]
                assert await client.transfer(2) == 2
                with pytest.raises(BlockingIOError):
                    silent.accept()

    run(scenario())
