"""Commands, queries and expiry that run in steps appear atomic, and the node keeps working meanwhile."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from itertools import pairwise

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.machinery import probe
from tests.machinery.timeouts import times_out
from totora import DecodeFailed, Node, RaftError, Replicated, Settings, Stale, Unavailable, command, query
from totora.classes.store.containers import pages
from totora.objects import Dict, Locks, Set
from totora.raft.api.steps import RUN_MAX
from totora.state.apply import applier
from totora.state.machine import steps
from totora.state.machine.steps import Steps, in_steps
from totora.state.replica import replica

pytestmark = pytest.mark.slow

SETTINGS = Settings(request_timeout_s=HANG_S)

BLOCKED = {}
"""The objects whose operations do not end, and whether one has begun."""


class Pair(Replicated):
    """Two numbers that differ only within an operation."""

    left: int
    right: int
    is_due: bool

    def _wait(self):
        yield steps.STEP_ITEMS
        while self in BLOCKED:
            BLOCKED[self] = True
            yield steps.STEP_ITEMS

    def _add(self):
        self.left += 1
        yield from self._wait()
        self.right += 1

    @command
    @in_steps
    def add(self, divisor: int = 1) -> Steps[int]:
        yield from self._add()
        return self.right // divisor

    @command
    def add_later(self) -> None:
        self.is_due = True

    @in_steps
    def pass_time(self, age_ns):
        if self.is_due and self.log_age_ns:
            self.is_due = False
            yield from self._add()
        super().pass_time(age_ns)

    def next_deadline(self):
        return 0 if self.is_due else None

    @query
    def get(self) -> tuple[int, int]:
        return self.left, self.right

    @query
    @in_steps
    def scan(self) -> Steps[tuple[int, int]]:
        left = self.left
        yield from self._wait()
        return left, self.right


@pytest.fixture(autouse=True)
def one_step_per_slice(monkeypatch):
    monkeypatch.setattr(applier, "SLICE_NS", 0)
    yield
    BLOCKED.clear()


def node_of(*objects, nodes=None, data_dir=":memory:"):
    return Node(1, nodes or free_addresses(1), objects=objects, data_dir=data_dir, settings=SETTINGS)


async def block(pair, method):
    BLOCKED[pair] = False
    call = asyncio.ensure_future(method())
    await eventually("it has begun", lambda: BLOCKED[pair])
    return call


async def commit(node, method):
    before = node.status().commit_index
    call = asyncio.ensure_future(method())
    await eventually("it is committed", lambda: node.status().commit_index > before)
    return call


@pytest.mark.parametrize("method", ["add", "add_later"])
def test_queries_and_snapshots_wait(method, tmp_path):
    async def scenario():
        nodes = free_addresses(1)
        async with node_of(pair := Pair(), nodes=nodes, data_dir=tmp_path) as node:
            await pair.add()
            first = await block(pair, getattr(pair, method))
            read, snapshot = pair.get.using(read=Stale(HANG_S))(), asyncio.ensure_future(node.snapshot())
            second = await commit(node, pair.add)
            assert not snapshot.done()
            BLOCKED.clear()
            assert (await asyncio.gather(read, second, first, snapshot))[:2] == [(2, 2), 3]
        async with node_of(pair := Pair(), nodes=nodes, data_dir=tmp_path):
            assert await pair.get() == (3, 3)

    run(scenario())


@pytest.mark.parametrize(("method", "expected"), [("add", 2), ("add_later", 2), ("scan", 1)])
def test_stop_saves_no_partial_state(method, expected, tmp_path, monkeypatch):
    monkeypatch.setattr(replica, "DRAIN_NS", 1)

    async def scenario():
        nodes = free_addresses(1)
        async with node_of(pair := Pair(), nodes=nodes, data_dir=tmp_path):
            await pair.add()
            call = await block(pair, getattr(pair, method))
        assert isinstance(call.exception(), RaftError) == (method != "add_later")
        async with node_of(pair := Pair(), nodes=nodes, data_dir=tmp_path):
            assert await pair.get() == (expected, expected)

    run(scenario())


def test_commands_wait_for_a_query_until_its_timeout():
    async def scenario():
        async with node_of(pair := Pair(), seen := Set(int)) as node:
            scan = await block(pair, pair.scan)
            add = await commit(node, pair.add)
            BLOCKED.clear()
            assert (await scan, await add) == ((0, 0), 1)
            BLOCKED[pair] = False
            await times_out(
                lambda seconds: pair.scan.using(read=Stale(HANG_S), timeout_s=seconds)(),
                Unavailable,
                "did not finish the query",
            )
            assert await seen.add(1)

    run(scenario())


@pytest.mark.parametrize(
    ("method", "name", "times_out"),
    [
        ("add", "pair.add", False),
        ("add_later", "pass_time", False),
        ("scan", "pair.scan", False),
        ("scan", "pair.scan", True),
    ],
)
def test_long_operation_is_named_in_the_status(method, name, times_out, monkeypatch):
    monkeypatch.setattr("totora.raft.node.health.delays.SLOW_NS", applier.SLOW_NS)

    async def scenario():
        async with node_of(pair := Pair("pair")) as node:
            await pair.add()
            call = await block(pair, getattr(pair, method))
            now_ns = node.clock.now_ns
            node.clock.now_ns = node.clock.awake_ns = lambda: now_ns() + 5 * applier.SLOW_NS
            if times_out:
                probe.applier(node).gate.expire(probe.applier(node).calls.ready[0].deadline_ns)
            BLOCKED.clear()
            await asyncio.gather(call, pair.get(), return_exceptions=True)
            assert any(line.endswith(f"to execute {name}") for line in node.status().slow)

    run(scenario())


def test_error_in_a_later_step_is_the_result():
    async def scenario():
        async with node_of(pair := Pair()):
            one, error, three = await asyncio.gather(*map(pair.add, (1, 0, 1)), return_exceptions=True)
            assert (one, type(error), three) == (1, ZeroDivisionError, 3)

    run(scenario())


@pytest.mark.parametrize("method", ["add", "scan"])
def test_restore_drops_the_remaining_steps(method):
    async def scenario():
        async with node_of(pair := Pair()) as node:
            await pair.add()
            machine = probe.applier(node)
            index, pieces = (
                machine.progress.applied_index,
                [each.data for each in machine.local.state.capture().pieces()],
            )
            pair.left = pair.right = 100
            call = await block(pair, getattr(pair, method))
            machine.suspend()
            BLOCKED.clear()
            machine.local.state.restore(iter(pieces))
            machine.restored(index)
            assert (await call, await pair.get()) == ((2, (2, 2)) if method == "add" else ((1, 1), (1, 1)))

    run(scenario())


async def most_per_iteration(call, progress):
    """The largest increase of `progress()` in one iteration of the event loop."""
    task, seen = asyncio.ensure_future(call), [progress()]
    while not task.done():
        await asyncio.sleep(0)
        seen.append(progress())
    await task
    return max(after - before for before, after in pairwise(seen))


@pytest.mark.parametrize("method", ["change", "read"])
def test_slow_calls_after_fast_ones_end_a_slice(method, monkeypatch):
    monkeypatch.setattr(applier, "SLICE_NS", 5_000_000)
    costs = []

    class Work(Replicated):
        @command
        def change(self, slices: int) -> None:
            costs.append(slices)

        @query
        def read(self, slices: int) -> None:
            costs.append(slices)

    async def scenario():
        async with node_of(work := Work()) as node:
            await work.change(0)
            now_ns = node.clock.now_ns
            node.clock.now_ns = node.clock.awake_ns = lambda: now_ns() + sum(costs) * applier.SLICE_NS
            calls = asyncio.gather(*map(getattr(work, method), [0] * 70 + [1] * 10))
            assert 1 <= await most_per_iteration(calls, lambda: sum(costs)) <= 2

    run(scenario())


def test_keys_expire_in_steps():
    async def scenario():
        async with node_of(table := Dict(str)):
            await table.put("kept", "")
            for number in range(1_000):
                table.machine.put.direct(str(number), b"", 1)
            put = table.put("kept", "")
            assert await most_per_iteration(put, lambda: table.machine.revision) == steps.STEP_ITEMS
            assert (await table.size(), await table.revision()) == (1, 2_002)

    run(scenario())


def test_holders_are_read_in_steps(monkeypatch):
    holders = []
    monkeypatch.setattr(steps, "STEP_ITEMS", 3)

    async def scenario():
        async with node_of(locks := Locks()):
            tokens = [locks.machine.enter.direct("pool", 10**13, 30)[0] for _ in range(30)]
            monkeypatch.setattr(
                "totora.classes.ready_made.locks.Holder",
                lambda token, note: holders.append(token) or (token, note),
            )
            call = locks.semaphore("pool", 30).holders()
            assert await most_per_iteration(call, lambda: len(holders)) <= 2 * steps.STEP_ITEMS
            assert holders == tokens

    run(scenario())


def test_set_is_read_in_pages_while_it_changes(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_MAX", 3)
    monkeypatch.setattr(steps, "STEP_ITEMS", 3)

    async def scenario():
        async with node_of(seen := Set(int)):
            members, found = list(range(10, 0, -1)), []
            await asyncio.gather(*map(seen.add, members))
            seen.machine.prepare()  # As after a restart.
            assert (await seen.all(), len(await seen.machine.page())) == (members, 3)
            async for member in seen.items():
                found.append(member)
                await seen.remove(member)
            assert (sorted(found), [each async for each in seen.items()]) == (sorted(members), [])

    run(scenario())


@pytest.mark.parametrize("method", ["entries", "watch", "items"])
def test_iterators_decode_in_steps(method):
    decoded, count = [], 3 * RUN_MAX

    @dataclass
    class Value:
        number: int

        def __post_init__(self):
            decoded.append(self.number)

    async def read(iterator):
        for _ in range(count):
            await anext(iterator)

    async def scenario():
        table, values = Dict(Value), [Value(n) for n in range(count)]
        contents = {"objects": [table]} if method == "items" else {"entry_type": Value}
        async with Node(1, free_addresses(1), settings=SETTINGS, data_dir=":memory:", **contents) as node:
            if method == "items":
                await asyncio.gather(*(table.put(str(value), value) for value in values))
                iterator = table.items()
            else:
                await node.append(values)
                iterator = getattr(node, method)(1)
            assert 0 < await most_per_iteration(read(iterator), lambda: len(decoded)) <= RUN_MAX + 1

    run(scenario())


@pytest.mark.parametrize("method", ["entries", "watch"])
def test_iterators_do_not_skip_an_undecodable_entry(method):
    refused = set()

    @dataclass
    class Value:
        number: int

        def __post_init__(self):
            if self.number in refused:
                raise ValueError("refused")

    async def scenario():
        async with Node(
            1, free_addresses(1), entry_type=Value, settings=SETTINGS, data_dir=":memory:"
        ) as node:
            await node.append([Value(n) for n in range(3)])
            refused.add(1)
            iterator = getattr(node, method)(1)
            assert (await anext(iterator)).value.number == 0
            for _ in range(2):
                with pytest.raises(DecodeFailed):
                    await anext(iterator)
            refused.clear()
            assert [(await anext(iterator)).value.number for _ in range(2)] == [1, 2]

    run(scenario())
