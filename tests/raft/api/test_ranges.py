"""Tests that reads of one turn of the event loop are sent as one request, and that each gets its own entries or error."""

import asyncio
import gc
import weakref
from typing import Any

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, run
from tests.machinery.callers import KINDS, open_api
from tests.machinery.nodes import QUICK
from totora import Client, Entry, Node, OutOfRange, Overloaded, RangeTooLarge
from totora.config import RANGE_BYTES_MAX
from totora.raft.api import callers as callers_module
from totora.raft.api import ranges as ranges_module
from totora.raft.client.pending import RequestQueue
from totora.raft.core.batch import HEADER_BYTES
from totora.raft.wire.client import ReadRanges


@KINDS
def test_each_reader_gets_its_own_range(kind: str) -> None:
    """The ranges cover parts of batches, whole batches and several batches. Only ranges outside of the log get an error."""

    async def scenario() -> None:
        async with open_api(kind) as api:
            first = (await api.append([b"%d" % n for n in range(5)]))[0].index
            await api.append([b"%d" % n for n in range(5, 8)])
            await api.propose(b"8")
            bounds = [(a, b) for a in range(9) for b in range(a, 9)]
            reading = [api.index_range(first + a, first + b) for a, b in bounds]
            beyond = [api.index_range(first, first + 9), api.index_range(first + 50, first + 51)]
            found = await asyncio.gather(*reading, *beyond, return_exceptions=True)
            for (a, b), entries in zip(bounds, found, strict=False):
                assert isinstance(entries, list)
                assert [entry.value for entry in entries] == [b"%d" % n for n in range(a, b + 1)]
                assert [entry.index for entry in entries] == list(range(first + a, first + b + 1))
            for error in found[len(bounds) :]:
                assert isinstance(error, OutOfRange)
                assert error.commit_index == first + 8

    run(scenario())


@KINDS
def test_large_range_spans_several_responses(kind: str) -> None:
    """Each range nearly fills a response. A range that exceeds it is refused, and the error contains the next index."""
    entry = bytes(250_000)
    most = RANGE_BYTES_MAX // (len(entry) + 4 + HEADER_BYTES)

    async def scenario() -> None:
        async with open_api(kind) as api:
            first = (await api.propose(entry)).index
            for _ in range(39):
                await api.propose(entry)
            found = await asyncio.gather(
                api.index_range(first, first + 25),
                api.index_range(first + 20, first + 39),
                api.index_range(first, first + 39),
                api.index_range(first + 2, first + 2),
                return_exceptions=True,
            )
            assert [len(entries) for entries in found if isinstance(entries, list)] == [26, 20, 1]
            error = found[2]
            assert isinstance(error, RangeTooLarge)
            assert error.next_index == first + most

    run(scenario())


def test_reads_in_one_iteration_share_a_request(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reads with their own timeout are sent separately."""
    asked: list[ReadRanges] = []
    outgoing = RequestQueue.outgoing

    def watched(self: RequestQueue, now: int) -> Any:
        for question in outgoing(self, now):
            asked.append(question)
            yield question

    monkeypatch.setattr(RequestQueue, "outgoing", watched)

    async def scenario() -> None:
        async with open_api("client") as client:
            index = (await client.propose(b"entry")).index
            await asyncio.gather(*(client.index_range(index, index) for _ in range(100)))
            assert [question.bounds for question in asked] == [(index, index) * 100]
            asked.clear()
            await asyncio.gather(
                client.index_range(index, index),
                client.index_range(index, index, timeout_s=HANG_S),
                client.index_range(index, index),
            )
            assert sorted(len(question.bounds) // 2 for question in asked) == [1, 1, 1]

    run(scenario())


def test_reads_of_a_node_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("totora.raft.node.reading.PENDING_READS_MAX", 10)

    async def scenario() -> None:
        async with open_api("node") as node:
            index = (await node.propose(b"entry")).index
            reading = [node.index_range(index, index) for _ in range(11)]
            found = await asyncio.gather(*reading, return_exceptions=True)
            assert [isinstance(entries, list) for entries in found] == [True] * 10 + [False]
            assert isinstance(found[-1], Overloaded)
            assert len(await node.index_range(index, index)) == 1, "there is room again"

    run(scenario())


def test_undecodable_entry_fails_only_its_reader() -> None:
    """The other reads in the same response succeed."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with (
            Node(1, nodes, entry_type=str, settings=QUICK, data_dir=":memory:") as node,
            Client(nodes, entry_type=str) as client,
        ):
            good = await node.propose("good")
            bad = await node.propose("bad")
            decode = client._codec.decode

            def picky(payload: bytes | memoryview) -> str:
                if payload == b"bad":
                    raise ValueError("no entry")
                return decode(payload)

            client._codec.decode = picky  # type: ignore[method-assign]
            found = await asyncio.gather(
                client.index_range(good.index, good.index),
                client.index_range(bad.index, bad.index),
                client.index_range(good.index, good.index),
                return_exceptions=True,
            )
            assert found[0] == found[2] == [good]
            assert "no entry" in str(found[1])

    run(scenario())


# -- completed groups


class Kept(msgspec.Struct, weakref=True):
    text: str


def test_groups_have_no_reference_cycles() -> None:
    """With hundreds of thousands of entries per second, garbage collections would take too much time."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with Node(1, nodes, entry_type=Kept, settings=QUICK, data_dir=":memory:") as node:
            gc.disable()
            try:
                index = 0

                async def propose() -> weakref.ref[Kept]:
                    nonlocal index
                    entry = await node.propose(Kept("entry"))
                    index = entry.index
                    return weakref.ref(entry.value)

                proposed = await asyncio.gather(*(propose() for _ in range(10)))
                await node.propose(Kept("the next group"))
                assert [entry() for entry in proposed] == [None] * 10

                async def read() -> None:
                    await node.index_range(index, index)

                await asyncio.gather(*(read() for _ in range(10)))
                readers = weakref.ref(node._readers.group.resolve.__self__.answers[0].args[0])  # type: ignore[union-attr]
                await node.index_range(index, index)
                assert readers() is None
            finally:
                gc.enable()

    run(scenario())


def test_writer_wakeups_per_iteration_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each caller still gets its own index."""
    monkeypatch.setattr(callers_module, "WAKE_MAX", 10)

    async def scenario() -> None:
        async with open_api("node") as node:
            woken: list[Entry[bytes]] = []
            turns: list[int] = []
            loop = asyncio.get_running_loop()

            def count() -> None:
                turns.append(len(woken))
                if len(woken) < 35:
                    loop.call_soon(count)

            async def propose(n: int) -> None:
                entry = await node.propose(b"%d" % n)
                if not woken:
                    loop.call_soon(count)
                woken.append(entry)

            await asyncio.gather(*(propose(n) for n in range(35)))
            assert [entry.value for entry in woken] == [b"%d" % n for n in range(35)]
            assert [entry.index - woken[0].index for entry in woken] == list(range(35))
            assert {20, 30} <= set(turns), "the loop came round in between"

    run(scenario())


@KINDS
def test_reader_wakeups_are_spread_over_iterations(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Requests that the first readers send next are then already in flight. Each reader still gets its own entries."""
    monkeypatch.setattr(ranges_module, "WAKE_MIN", 10)

    async def scenario() -> None:
        async with open_api(kind) as api:
            first = (await api.append([b"%d" % n for n in range(50)]))[0].index
            loop = asyncio.get_running_loop()
            woken: list[int] = []
            turns: list[int] = []

            async def read(n: int) -> None:
                (entry,) = await api.index_range(first + n, first + n)
                assert entry.value == b"%d" % n
                woken.append(n)
                if len(woken) == 1:
                    observe()

            def observe() -> None:
                turns.append(len(woken))
                if len(woken) < 50:
                    loop.call_soon(observe)

            await asyncio.gather(*(read(n) for n in range(50)))
            assert woken == list(range(50))
            assert {37, 47} <= set(turns), "the loop came round in between"

    run(scenario())


@KINDS
def test_read_in_next_iteration_gets_new_request(kind: str) -> None:
    """The read must see entries that were acknowledged in the meantime, so it cannot join a group that has been sent."""

    async def scenario() -> None:
        async with open_api(kind) as api:
            index = (await api.propose(b"entry")).index
            first = api.index_range(index, index)
            group = api._readers.group  # type: ignore[union-attr]
            assert group.room
            await asyncio.sleep(0)
            assert not group.room, "the turn is over"
            second = api.index_range(index, index)
            assert await asyncio.wait_for(second, HANG_S) == await first
            assert group.bounds == [index, index]

    run(scenario())
