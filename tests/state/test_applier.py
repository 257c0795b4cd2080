"""Tests a node with a state machine: it applies every committed entry once and in order, and each call gets its own result."""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery import probe
from tests.machinery.logs import events
from tests.machinery.nodes import QUICK
from totora import (
    Address,
    CommandFailed,
    ConfigurationError,
    InvalidRequest,
    Node,
    NodeId,
    NodeStopped,
    NotAppended,
    OutcomeUnknown,
    Overloaded,
    QueryFailed,
    RaftError,
    Unavailable,
)
from totora.raft.core.messages import Message, ProposeAccepted
from totora.raft.node.runtime import Runtime
from totora.raft.session.groups import Appended
from totora.raft.session.requests import Result
from totora.sim import Cluster
from totora.sim.workloads.key_value import Append, Command, Get, KeyValue, Put, Value
from totora.state.apply import applier, call_gate


class Note(msgspec.Struct, frozen=True, array_like=True, tag="note"):
    """A command that adds a note."""

    text: str


class Refuse(msgspec.Struct, frozen=True, array_like=True, tag="refuse"):
    """A command that adds a note and then raises an error."""

    text: str


Order = Note | Refuse


class Book:
    """A state machine that keeps all notes in order. `apply` returns their number. seen: called with every command."""

    def __init__(self, seen: Callable[[Order], object] = lambda order: None) -> None:
        self.notes: list[str] = []
        self._seen = seen

    def apply(self, order: Order) -> int:
        self._seen(order)
        self.notes.append(order.text)
        if isinstance(order, Refuse):
            raise LookupError(f"{order.text} is refused")
        return len(self.notes)

    def query(self, position: int) -> str:
        return self.notes[position]


type BookNode = Node[Order, int, int, str]


def node_of(
    book: Book, id: NodeId, nodes: Mapping[NodeId, Address], data_dir: Path | str = ":memory:"
) -> BookNode:
    return Node(id, nodes, entry_type=Order, machine=book, data_dir=data_dir, settings=QUICK)


@asynccontextmanager
async def cluster(books: Mapping[NodeId, Book]) -> AsyncGenerator[dict[NodeId, BookNode]]:
    nodes = free_addresses(len(books))
    async with AsyncExitStack() as stack:
        yield {id: await stack.enter_async_context(node_of(book, id, nodes)) for id, book in books.items()}


def has_no_pending_calls(node: Node[Any, Any, Any, Any]) -> bool:
    """Return whether the node keeps no pending call and no result."""
    return not probe.applier(node).calls.count


# -- results


@pytest.mark.slow
def test_each_call_gets_its_own_result_through_any_node() -> None:
    """Many commands are sent to the leader and to followers at the same time. All nodes apply the same commands, each once."""
    books = {id: Book() for id in (1, 2, 3)}

    async def scenario() -> None:
        async with cluster(books) as nodes:
            orders = [(id, f"{id}/{n}") for n in range(100) for id in nodes]
            positions = await asyncio.gather(*(nodes[id].apply(Note(text)) for id, text in orders))
            assert sorted(positions) == list(range(1, len(orders) + 1))
            for (id, text), position in zip(orders, positions, strict=True):
                assert await nodes[id].query(position - 1) == text
            assert all(map(has_no_pending_calls, nodes.values()))
        assert books[1].notes == books[2].notes == books[3].notes
        assert len(books[1].notes) == len(orders)

    run(scenario())


@pytest.mark.slow
def test_query_sees_writes_through_other_nodes() -> None:
    async def scenario() -> None:
        async with cluster({id: Book() for id in (1, 2, 3)}) as nodes:
            for n in range(30):
                position = await nodes[1 + n % 3].apply(Note(f"note {n}"))
                answers = await asyncio.gather(*(node.query(position - 1) for node in nodes.values()))
                assert answers == [f"note {n}"] * 3

    run(scenario())


def test_proposed_entries_are_applied() -> None:
    """`append` and `propose` return indexes, as without a state machine. The state machine applies their entries in log order."""
    book = Book()

    async def scenario() -> None:
        async with cluster({1: book}) as nodes:
            node = nodes[1]
            entries, position, entry = await asyncio.gather(
                node.append([Note("a"), Refuse("b"), Note("c")]),
                node.apply(Note("d")),
                node.propose(Note("e")),
            )
            assert [entry.value.text for entry in entries] == ["a", "b", "c"]
            assert position == 4
            assert entry.index == entries[0].index + 4
            assert await node.query(4) == "e"
            assert has_no_pending_calls(node)
            assert [entry.value.text async for entry in node.entries()] == book.notes

    run(scenario())


def test_calls_with_callbacks() -> None:
    results: list[Result[Any]] = []

    async def scenario() -> None:
        async with cluster({1: Book()}) as nodes:
            nodes[1].submit_command(Note("a"), results.append)
            nodes[1].submit_command(Refuse("b"), results.append)
            await eventually("both are answered", lambda: len(results) == 2)
            nodes[1].submit_query(0, results.append)
            nodes[1].submit_query(7, results.append)
            await eventually("all are answered", lambda: len(results) == 4)
        nodes[1].submit_command(Note("late"), results.append)
        nodes[1].submit_query(0, results.append)
        assert has_no_pending_calls(nodes[1])

    run(scenario())
    assert results[0].unwrap() == 1
    assert results[2].unwrap() == "a"
    for result, kind in (
        (results[1], CommandFailed),
        (results[3], QueryFailed),
        (results[4], NodeStopped),
        (results[5], NodeStopped),
    ):
        with pytest.raises(kind):
            result.unwrap()


@pytest.mark.slow
def test_follower_returns_result_despite_lost_response() -> None:
    """A follower that applies an entry knows that it was committed, so it does not need the response to its proposal."""

    def lose_answers(runtime: Runtime) -> None:
        send = runtime.send

        def lossy(peer: NodeId, message: Message) -> None:
            if not isinstance(message, ProposeAccepted):
                send(peer, message)

        runtime.send = lossy

    async def scenario() -> None:
        async with cluster({id: Book() for id in (1, 2, 3)}) as nodes:
            await nodes[1].apply(Note("first"))
            for node in nodes.values():
                lose_answers(probe.runtime(node))
            for n in range(5):
                await asyncio.gather(
                    *(node.apply(Note(f"note {n}")) for node in nodes.values() for _ in range(5))
                )
            assert all(map(has_no_pending_calls, nodes.values()))

    run(scenario())


# -- errors


@pytest.mark.slow
def test_apply_error_reaches_caller() -> None:
    """The error contains the index. All replicas have the same state, including the changes before the error."""
    books = {id: Book() for id in (1, 2, 3)}

    async def scenario() -> None:
        async with cluster(books) as nodes:
            for id, node in nodes.items():
                with pytest.raises(CommandFailed, match=f"LookupError: '?{id}/x is refused") as failed:
                    await node.apply(Refuse(f"{id}/x"))
                assert isinstance(failed.value.error, LookupError)
                (entry,) = await node.index_range(failed.value.index, failed.value.index)
                assert entry.value == Refuse(f"{id}/x")
                assert not isinstance(failed.value, NotAppended | OutcomeUnknown)
                assert await node.apply(Note(f"{id}/y")) == 2 * id
            last = max(node.status().commit_index for node in nodes.values())
            for node in nodes.values():
                await eventually("it has applied all", partial(has_applied, node, last))
        assert (
            books[1].notes
            == books[2].notes
            == books[3].notes
            == [f"{n}/{x}" for n in (1, 2, 3) for x in "xy"]
        )

    run(scenario())


def has_applied(node: Node[Any, Any, Any, Any], index: int) -> bool:
    return node.status().applied_index >= index


def test_query_error_reaches_caller() -> None:
    async def scenario() -> None:
        async with cluster({1: Book()}) as nodes:
            with pytest.raises(QueryFailed, match="IndexError") as failed:
                await nodes[1].query(7)
            assert isinstance(failed.value.__cause__, IndexError)
            assert await nodes[1].apply(Note("on")) == 1
            assert await nodes[1].query(0) == "on"

    run(scenario())


def test_command_of_another_type_is_never_sent() -> None:
    async def scenario() -> None:
        async with cluster({1: Book()}) as nodes:
            wrong: Any = "text"
            with pytest.raises(InvalidRequest):
                await nodes[1].apply(wrong)
            assert has_no_pending_calls(nodes[1])

    run(scenario())


@pytest.mark.slow
def test_invalid_command_is_skipped(caplog: pytest.LogCaptureFixture) -> None:
    """A client can append any bytes, which must not stop the nodes. Each node logs this once a minute."""
    books = {id: Book() for id in (1, 2, 3)}
    outcomes: list[Appended | RaftError] = []

    async def scenario() -> None:
        async with cluster(books) as nodes:
            for node in nodes.values():
                node._backend().submit((b"\xc1", b"\xc1"), None, None, outcomes.append)
            await eventually("they stand in the log", lambda: len(outcomes) == 3)
            for id, node in nodes.items():
                assert await node.apply(Note(f"{id}")) == id
            last = max(node.status().commit_index for node in nodes.values())
            for node in nodes.values():
                await eventually("it has applied all", partial(has_applied, node, last))

    run(scenario())
    assert books[1].notes == books[2].notes == books[3].notes == ["1", "2", "3"]
    assert events(caplog).count("entry_passed_over") == 3


def test_memory_error_stops_node() -> None:
    """The other nodes have applied the command, so this node cannot continue as if the command had failed."""

    def out_of_memory(order: Order) -> None:
        if order.text == "much":
            raise MemoryError

    async def scenario() -> None:
        async with cluster({1: Book(out_of_memory)}) as nodes:
            with pytest.raises(OutcomeUnknown):
                await nodes[1].apply(Note("much"))
            assert isinstance(await nodes[1].stopped(), MemoryError)
            assert has_no_pending_calls(nodes[1])

    run(scenario())


def test_calls_require_a_machine() -> None:
    """In all other ways, the node works as usual. Committed entries count as applied."""
    results: list[Result[Any]] = []

    async def scenario() -> None:
        async with Node(1, free_addresses(1), entry_type=str, settings=QUICK, data_dir=":memory:") as node:
            untyped: Any = node
            for call in (untyped.apply, untyped.query):
                with pytest.raises(ConfigurationError, match="machine="):
                    await call("x")
            untyped.submit_command("x", results.append)
            untyped.submit_query("x", results.append)
            assert len(results) == 2
            entry = await node.propose("x")
            assert node.status().applied_index == node.status().commit_index == entry.index

    run(scenario())


def test_node_accepts_one_type_argument() -> None:
    """This must also work before Python 3.13, where type variables have no default."""

    class Named(Node[str]):
        pass

    assert issubclass(Named, Node)
    assert str(Node[str]) != str(Node[str, int, int, str])


# -- the whole log


@pytest.mark.slow
@pytest.mark.usefixtures("no_periodic_notes")
def test_restart_applies_the_log_from_its_start(tmp_path: Path) -> None:
    """A new state machine gets all commands from disk, including failed ones. New calls are then applied after them."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        before, after = Book(), Book()
        async with node_of(before, 1, nodes, tmp_path) as node:
            for n in range(40):
                await asyncio.gather(*(node.apply(Note(f"{n}/{k} " + "x" * 5_000)) for k in range(10)))
            with pytest.raises(CommandFailed):
                await node.apply(Refuse("no"))
        async with node_of(after, 1, nodes, tmp_path) as node:
            assert await node.query(400) == "no"
            assert after.notes == before.notes
            assert await node.apply(Note("more")) == 402
            assert node.status().applied_index == node.status().commit_index

    run(scenario())


@pytest.mark.slow
def test_committed_entries_are_applied_without_leader(tmp_path: Path) -> None:
    """One of three nodes restarts alone. It applies the entries that it knows to be committed, but cannot answer reads."""
    nodes = free_addresses(3)
    first, alone = Book(), Book()

    async def scenario() -> None:
        async with AsyncExitStack() as stack:
            one = await stack.enter_async_context(node_of(first, 1, nodes, tmp_path / "1"))
            for id in (2, 3):
                await stack.enter_async_context(node_of(Book(), id, nodes, tmp_path / f"{id}"))
            for n in range(20):
                await one.apply(Note(f"{n}"))
        async with node_of(alone, 1, nodes, tmp_path / "1") as one:
            known = one.status().commit_index
            assert known > 1
            await eventually("it has applied what it knows", partial(has_applied, one, known))
            assert alone.notes == first.notes[: len(alone.notes)] != []
            with pytest.raises(Unavailable):
                await one.query(0, timeout_s=0.1)

    run(scenario())


def test_long_replay_yields_to_event_loop(tmp_path: Path) -> None:
    """Each turn of the event loop applies a limited number of entries, even if they are in one batch."""
    nodes = free_addresses(1)
    turn = 0
    applied: dict[int, int] = {}

    def seen(order: Order) -> None:
        applied[turn] = applied.get(turn, 0) + 1

    async def count_turns() -> None:
        nonlocal turn
        while True:
            turn += 1
            await asyncio.sleep(0)

    async def scenario() -> None:
        async with node_of(Book(), 1, nodes, tmp_path) as node:
            await node.append([Note("x")] * 10_000)
            for _ in range(3):
                await asyncio.gather(*(node.apply(Note("y")) for _ in range(1_000)))
        counting = asyncio.ensure_future(count_turns())
        async with node_of(Book(seen), 1, nodes, tmp_path) as node:
            assert await node.query(12_999) == "y"
        counting.cancel()

    run(scenario())
    assert sum(applied.values()) == 13_000
    assert max(applied.values()) <= applier.SLICE_STEPS_MAX


@pytest.mark.slow
def test_follower_batches_applies_unless_caller_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """A follower delays applying entries, because the leader has already answered. A query ends the delay."""
    portion_s = 1.0
    monkeypatch.setattr(applier, "PORTION_NS", round(portion_s * 1e9))
    with Cluster(3, seed=1, machine=KeyValue) as cluster:
        leader = cluster.start().leader()
        follower = min(cluster.settle().others(leader))

        def lag() -> int:
            status = cluster.status(follower)
            return status.commit_index - status.applied_index

        for key, ends in (("a", "a portion"), ("b", "a question")):
            cluster.apply(Put(key, "1"), at=leader)
            cluster.expect(lambda: lag() == 1, "it knows that it is committed")
            began = cluster.now
            if ends == "a question":
                assert cluster.query(Get(key), at=follower) == "1"
            cluster.expect(lambda: not lag(), f"{ends} ends")
            assert (cluster.now - began < portion_s / 2) == (ends == "a question")


@pytest.mark.slow
def test_slow_machine_yields_to_the_event_loop() -> None:
    """The time of a slice is limited, too. Otherwise, thousands of slow commands would take longer than an election timeout."""

    async def scenario() -> None:
        async with cluster({1: (book := Book(slow))}) as nodes:
            appended = nodes[1].append([Note("x")] * 200)
            while (before := len(book.notes)) < 200:
                await asyncio.sleep(0)
                assert len(book.notes) - before <= 50
            await appended

    run(scenario())


@pytest.mark.usefixtures("no_periodic_notes")
def test_applied_index_is_accurate() -> None:
    seen: list[tuple[int, int]] = []
    nodes: dict[NodeId, BookNode] = {}

    def observe(order: Order) -> None:
        status = nodes[1].status()
        seen.append((status.applied_index, status.commit_index))

    async def scenario() -> None:
        async with cluster({1: Book(observe)}) as started:
            nodes.update(started)
            first = await started[1].append([Note("x")] * 5)
            await started[1].apply(Note("y"))
            behind = [first[0].index - 1 + n for n in range(6)]
            assert [applied for applied, _ in seen] == behind
            assert all(applied < committed for applied, committed in seen)
            assert started[1].status().applied_index == first[0].index + 5

    run(scenario())


# -- outcomes

MANY: Final = 3_000


def slow(order: Order) -> None:
    time.sleep(0.001)


@pytest.mark.slow
def test_calls_time_out_on_lagging_node() -> None:
    """A command has an unknown outcome, because it is committed. A query is unavailable. Other calls continue to wait.

    Nothing else wakes this node in the meantime: it has no peers, and heartbeats are rare.
    """
    rare = replace(QUICK, heartbeat_s=30.0, election_min_s=60.0, election_max_s=90.0)

    async def scenario() -> None:
        async with Node(
            1, free_addresses(1), entry_type=Order, machine=Book(slow), settings=rare, data_dir=":memory:"
        ) as node:
            await node.append([Note("x")] * MANY)
            # Applying these takes more than 3 s.
            command = node.apply(Note("y"), timeout_s=2.2)
            query = node.query(0, timeout_s=2.2)
            long_timeouts = node.apply(Note("z"), timeout_s=60)
            await asyncio.gather(command, query, return_exceptions=True)
            with pytest.raises(OutcomeUnknown, match="committed at"):
                await command
            with pytest.raises(Unavailable, match="has applied up to"):
                await query
            assert not long_timeouts.done()
            assert await long_timeouts == MANY + 2
            assert has_no_pending_calls(node)

    run(scenario())


def test_abandoned_calls_are_cleaned_up() -> None:
    """This covers commands and queries that are cancelled at different stages."""

    async def scenario() -> None:
        async with cluster({1: Book()}) as nodes:
            node = nodes[1]
            for turns in range(6):
                calls: list[asyncio.Future[Any]] = [node.apply(Note("x")) for _ in range(10)]
                calls += [node.query(0) for _ in range(10)]
                for _ in range(turns):
                    await asyncio.sleep(0)
                for call in calls:
                    call.cancel()
            await eventually("nothing is remembered", partial(has_no_pending_calls, node))
            assert await node.apply(Note("x"))

    run(scenario())


def test_stop_resolves_pending_calls() -> None:
    """This covers commands that are committed but not applied, uncommitted commands, and queries."""

    async def scenario() -> None:
        stopping: list[asyncio.Task[None]] = []
        nodes: dict[NodeId, BookNode] = {}

        def stop(order: Order) -> None:
            if order.text == "stop":
                stopping.append(asyncio.get_running_loop().create_task(nodes[1].stop()))
                # Use up the time of this slice, so that the node stops before it applies the rest of the batch.
                time.sleep(applier.SLICE_NS / 1e9)

        async with cluster({1: Book(stop)}) as started:
            nodes.update(started)
            node = nodes[1]
            await node.apply(Note("first"))
            calls = [node.apply(Note(text)) for text in ("stop", "behind", "last")]
            await eventually("it stops", lambda: stopping)
            queries = [node.query(0) for _ in range(3)]
            outcomes = await asyncio.gather(*calls, *queries, return_exceptions=True)
            assert [type(outcome) for outcome in outcomes[:3]] == [OutcomeUnknown] * 3
            assert [type(outcome) for outcome in outcomes[3:]] == [NodeStopped] * 3
            assert has_no_pending_calls(node)
            await stopping[0]

    run(scenario())


def test_calls_fail_without_quorum() -> None:
    async def scenario() -> None:
        nodes = free_addresses(3)
        async with node_of(Book(), 1, nodes) as node:
            with pytest.raises(Unavailable):
                await node.apply(Note("x"), timeout_s=0.1)
            with pytest.raises(Unavailable):
                await node.query(0, timeout_s=0.1)
            waiting: list[asyncio.Future[Any]] = [node.apply(Note("x")), node.query(0)]
            await asyncio.sleep(0)
            await node.stop()
            for call in waiting:
                with pytest.raises(NodeStopped):
                    await call
            assert has_no_pending_calls(node)

    run(scenario())


@pytest.mark.slow
def test_calls_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """The limit applies to commands and queries together. Each outcome makes room for another call."""
    monkeypatch.setattr(call_gate, "PENDING_CALLS_MAX", 4)

    async def scenario() -> None:
        async with cluster({1: Book(slow)}) as nodes:
            node = nodes[1]
            await node.append([Note("x")] * 300)
            waiting: list[asyncio.Future[Any]] = [node.apply(Note("y")) for _ in range(3)]
            waiting.append(node.query(0))
            await eventually("they wait for the machine", lambda: probe.applier(node).calls.count == 4)
            for call in (node.apply(Note("z")), node.query(0)):
                with pytest.raises(Overloaded):
                    await call
            assert await asyncio.gather(*waiting) == [301, 302, 303, "x"]
            assert await node.apply(Note("z")) == 304

    run(scenario())


# -- the key-value state machine


@pytest.mark.slow
def test_reference_machine_on_three_nodes() -> None:
    async def scenario() -> None:
        nodes = free_addresses(3)
        async with AsyncExitStack() as stack:
            started: list[Node[Command, Value | None, Get, Value | None]] = [
                await stack.enter_async_context(
                    Node(
                        id, nodes, entry_type=Command, machine=KeyValue(), settings=QUICK, data_dir=":memory:"
                    )
                )
                for id in nodes
            ]
            one, two, three = started
            assert await one.apply(Put("a", "x")) is None
            assert await two.apply(Append("a", "y")) == "x"
            assert await three.query(Get("a")) == "xy"

    run(scenario())
