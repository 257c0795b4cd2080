"""Tests that a node that stops closes all connections and keeps nothing of them, whatever the other ends do."""

import asyncio
import contextlib
import gc
import weakref
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest

from support.ports import free_addresses
from support.waiting import eventually
from tests.machinery import probe
from tests.machinery.answering import answering, responds_with
from tests.machinery.certificates import run_on
from tests.machinery.nodes import QUICK
from tests.machinery.strangers import Stranger, hello, ignore_existing_streams, streams_in_memory
from tests.raft.wire.samples import framed
from totora import Client, Node, NodeStopped, Settings
from totora.ports import Stream
from totora.raft.core.batch import join_payloads
from totora.raft.core.messages import Propose, ProposeRejected
from totora.raft.wire.client import ReadRanges
from totora.raft.wire.handshake import Welcome

pytestmark = pytest.mark.slow

LOOPS: Final = pytest.mark.parametrize("uvloop", [False, True], ids=["asyncio", "uvloop"])
SECOND_NS: Final = 1_000_000_000


def setup_module():
    ignore_existing_streams()


async def nothing_is_left() -> None:
    """Wait until no stream is in memory. The event loop continues without the node."""
    await eventually("no stream is kept in memory", lambda: not streams_in_memory())


@LOOPS
def test_stop_disconnects_stalled_client(uvloop: bool) -> None:
    """The node has megabytes of unsent data for the client when it stops, and discards them."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with Node(
            1,
            nodes,
            entry_type=bytes,
            settings=Settings(heartbeat_s=0.005, election_min_s=0.01, election_max_s=0.02),
            data_dir=":memory:",
        ) as node:
            first = await node.propose(bytes(1 << 20))
            for _ in range(7):
                await node.propose(bytes(1 << 20))
            stranger = await Stranger.connect(nodes[1])
            assert isinstance(await stranger.greet(hello()), Welcome)
            accepted = streams(node)
            await stranger.send(framed(ReadRanges(1, 60 * SECOND_NS, (first.index, first.index + 6))))
            await eventually("it waits", lambda: accepted[0].buffered_bytes > 1 << 20)
        assert not [stream for stream in accepted if stream.buffered_bytes]
        stranger.close()

    run_on(uvloop, scenario())
    gc.collect()  # A stream that is still open would cause a warning here.


def streams(node: Node[Any]) -> list[Stream]:
    links: Any = probe.links(node)
    return [end.stream for end in links._accepted]


@LOOPS
@pytest.mark.usefixtures("founded_by_a_majority")
def test_stop_responds_before_closing_stream(uvloop: bool) -> None:
    """The response says that the outcome is not known, so that the client asks another node."""
    nodes = free_addresses(3)
    call = Propose(7, 77, 1, 1, 0, 60 * SECOND_NS, join_payloads([b"entry"]))

    async def scenario() -> None:
        async with (
            Node(1, nodes, entry_type=str, settings=QUICK, data_dir=":memory:") as one,
            Node(2, nodes, entry_type=str, settings=QUICK, data_dir=":memory:") as two,
        ):
            await one.propose("first")
            leader, other = (one, two) if one.status().role == "leader" else (two, one)
            stranger = await Stranger.connect(leader.address)
            assert isinstance(await stranger.greet(hello()), Welcome)
            await other.stop()
            before = leader.status().last_index
            await stranger.send(framed(call))
            await eventually("it is taken", lambda: leader.status().last_index > before)
            await leader.stop()
            answer = await stranger.message()
            assert isinstance(answer, ProposeRejected)
            assert (answer.request_id, answer.appended) == (call.request_id, True)
            assert await stranger.rest() == b""
            stranger.close()
        await nothing_is_left()

    run_on(uvloop, scenario())


@LOOPS
@pytest.mark.parametrize("kind", ["silent", "greeted", "half a hello"])
def test_stop_closes_incoming_connections(kind: str, uvloop: bool) -> None:
    """The other end of each connection sees that it was closed."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with Node(1, nodes, entry_type=str, settings=QUICK, data_dir=":memory:") as node:
            strangers = [await Stranger.connect(node.address) for _ in range(20)]
            for stranger in strangers:
                if kind == "greeted":
                    assert isinstance(await stranger.greet(hello()), Welcome)
                elif kind == "half a hello":
                    await stranger.send(b"\x30\x00\x00\x00\x30\x00")
        for stranger in strangers:
            assert await stranger.rest() == b""
            stranger.close()
        await nothing_is_left()

    run_on(uvloop, scenario())


async def of_a_node(address: Any) -> None:
    nodes = free_addresses(1) | {2: address}
    async with Node(1, nodes, entry_type=str, settings=QUICK, data_dir=":memory:") as node:
        links: Any = probe.links(node)
        await eventually("it dials", lambda: links.counters.dialled)


async def of_a_client(address: Any) -> None:
    async with Client({2: address}, entry_type=str) as client:
        asking = client.propose("entry")
        await asyncio.sleep(0)
    await asyncio.wait([asking])
    assert asking.exception() is not None


@LOOPS
@pytest.mark.parametrize("use", [of_a_node, of_a_client])
@pytest.mark.parametrize("answers", [False, True], ids=["nobody there", "somebody who says nothing"])
def test_stop_closes_outgoing_connections(
    use: Callable[[Any], Awaitable[None]], answers: bool, uvloop: bool
) -> None:
    """This covers connections that are open, that are being opened, and that will be tried again."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with answering(nodes[1], responds_with(b"")) if answers else contextlib.nullcontext():
            for _ in range(3):
                await use(nodes[1])
            await nothing_is_left()

    run_on(uvloop, scenario())


@LOOPS
def test_stop_during_start_releases_resources(uvloop: bool, tmp_path: Path) -> None:
    """This covers each moment of the start. Another node can then use the directory and the port."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        is_stopped, turns = True, 1
        while is_stopped:
            node = Node(1, nodes, entry_type=str, data_dir=tmp_path / "data", settings=QUICK)
            start = asyncio.ensure_future(node.start())
            for _ in range(turns):
                await asyncio.sleep(0)
            is_stopped = not start.done()
            await node.stop()
            if is_stopped:
                with pytest.raises(NodeStopped):
                    await start
            with pytest.raises(NodeStopped):
                await node.propose("too late")
            turns += turns
        await nothing_is_left()

    run_on(uvloop, scenario())


@LOOPS
def test_stopped_node_is_collected(uvloop: bool) -> None:
    """No timer, reader or callback refers to the node, so a service can start and stop any number of nodes."""
    nodes = free_addresses(2)

    async def scenario() -> None:
        kept: list[weakref.ref[Any]] = []
        for settings in (
            QUICK,
            Settings(heartbeat_s=0.05, election_min_s=0.3, election_max_s=0.6, transport="udp"),
        ):
            node = Node(1, nodes, entry_type=str, settings=settings, data_dir=":memory:")
            async with node:
                await eventually("it asks for votes", partial(asks, node))
            kept.append(weakref.ref(probe.runtime(node)))
            del node
        await eventually("they are gone", lambda: not any(collected(one) for one in kept))

    run_on(uvloop, scenario())


def asks(node: Node[str]) -> bool:
    return node.status().role != "follower"


def collected(one: weakref.ref[Any]) -> bool:
    gc.collect()
    return one() is not None
