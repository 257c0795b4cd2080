"""A plain `for` over the log takes many entries for each change of threads, and behaves as if it took one."""

import asyncio
import gc
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import count

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread, run
from tests.machinery import probe
from tests.machinery.nodes import QUICK
from totora import Client, DecodeFailed, InvalidRequest, Node, NodeStopped
from totora.raft.api import steps

NUMBERS = list(range(1_000))


def new_node(entry_type=int):
    return Node(1, free_addresses(1), entry_type=entry_type, settings=QUICK, data_dir=":memory:")


@pytest.fixture(autouse=True)
def decoding_takes_no_time(monkeypatch):
    monkeypatch.setattr(steps, "perf_counter", lambda: 0)


@pytest.mark.parametrize(("decoding_s", "changes"), [(0, 4), (0.0003, 250), (0.002, 1_000)])
def test_each_change_of_threads_decodes_for_a_millisecond(decoding_s, changes, monkeypatch):
    monkeypatch.setattr(steps, "perf_counter", count(0, decoding_s).__next__)
    with new_node() as node:
        node.wait(node.append, NUMBERS)
        wait, calls = node.wait, []
        node.wait = lambda ask: calls.append(wait(ask)) or calls[-1]
        assert [entry.value for entry in node.entries()] == NUMBERS
        assert len(calls) == changes


def test_threads_and_tasks_that_share_an_iterator_get_each_entry_once():
    async def in_task():
        return [entry.value async for entry in entries]

    with new_node() as node, ThreadPoolExecutor(3) as threads:
        node.wait(node.append, NUMBERS)
        entries = node.entries()
        assert [next(entries).value, node.wait(anext, entries).value] == [0, 1]
        readers = [threads.submit(lambda: [entry.value for entry in entries]) for _ in range(3)]
        parts = [node.wait(in_task), *(each.result() for each in readers)]
    assert all(part == sorted(part) for part in parts)
    assert sorted(value for part in parts for value in part) == NUMBERS[2:]


@pytest.mark.parametrize("error", [ValueError, KeyError])
def test_error_of_an_entry_is_raised_in_its_turn_and_skips_nothing(error):
    @dataclass
    class Item:
        number: int

        def __post_init__(self):
            if self.number in invalid:
                raise error

    invalid = set()
    with new_node(Item) as node:
        node.wait(node.append, list(map(Item, range(5))))
        invalid.add(2)
        entries = node.entries()
        assert [next(entries).value.number for _ in range(2)] == [0, 1]
        for _ in range(2):
            with pytest.raises(DecodeFailed):
                next(entries)
        invalid.clear()
        assert [entry.value.number for entry in entries] == [2, 3, 4]


@pytest.mark.parametrize("method", ["entries", "watch"])
def test_nothing_is_delivered_after_the_block(method):
    with new_node() as node:
        node.wait(node.append, NUMBERS)
        next(entries := getattr(node, method)(1))
    with pytest.raises(NodeStopped):
        next(entries)


@pytest.mark.parametrize("is_client", [False, True])
def test_nothing_is_delivered_after_a_stop_while_the_event_loop_runs(is_client):
    async def scenario():
        async with new_node() as node, Client({1: node.address}, entry_type=int, settings=QUICK) as client:
            reader = client if is_client else node
            await node.append(NUMBERS)
            await asyncio.to_thread(next, entries := reader.entries())
            await reader.stop()
            with pytest.raises(NodeStopped):
                await asyncio.to_thread(next, entries)

    run(scenario())


@contextmanager
def opened(kind):
    with new_node() as node, Client({1: node.address}, entry_type=int, settings=QUICK) as client:
        yield node, (client if kind == "client" else node)


def watchers_of(node):
    return node.wait(lambda: len(probe.watchers(node).waiting))


@pytest.mark.parametrize("timeout_s", [0, 0.0001, 0.01])
@pytest.mark.parametrize("kind", ["node", "client"])
def test_timeouts_shorter_than_a_round_trip_lose_nothing(kind, timeout_s):
    def poll():
        with suppress(TimeoutError):
            values.append(watch.next(timeout_s).value)
        return len(values) == 50

    with opened(kind) as (node, reader):
        watch, values = reader.watch(node.wait(node.propose, -1).index + 1), []
        with pytest.raises(TimeoutError, match="no entry within"):
            watch.next(timeout_s)
        for number in range(50):
            node.wait(node.propose, number)
            poll()
        deadline_s = time.monotonic() + HANG_S
        while len(values) < 50 and time.monotonic() < deadline_s:
            poll()
        assert values == list(range(50))
        with pytest.raises(TimeoutError):
            watch.next(timeout_s)
        node.wait(node.propose, 50)
        assert node.wait(anext, watch).value == 50, "a task continues the read that has timed out"
        with pytest.raises(InvalidRequest, match="timeout_s is a number of seconds"):
            watch.next("1")


@pytest.mark.parametrize("is_waiting", [False, True])
@pytest.mark.parametrize("kind", ["node", "client"])
def test_close_ends_the_iteration_in_all_threads(kind, is_waiting):
    with ThreadPoolExecutor(3) as threads, opened(kind) as (node, reader):
        watch = reader.watch(node.wait(node.propose, 0).index + 1)
        readers = [threads.submit(list, watch) for _ in range(3)]
        if is_waiting:
            eventually_in_thread("the watch waits at the node", lambda: watchers_of(node))
        watch.close()
        assert [each.result(HANG_S) for each in readers] == [[], [], []]
        node.wait(node.propose, 1)
        assert list(watch) == []
    watch.close()


def test_dropped_watch_leaves_no_read_behind_its_timeout(caplog):
    with new_node() as node:
        index = node.wait(node.propose, 0).index + 1
        dropped, kept = node.watch(index), node.watch(index)
        for watch in dropped, kept:
            with pytest.raises(TimeoutError):
                watch.next(0)
        eventually_in_thread("both watches wait", lambda: watchers_of(node) == 2)
        del dropped
        eventually_in_thread("one watch is left", lambda: watchers_of(node) == 1)
    with pytest.raises(NodeStopped):
        kept.next(0)
    del kept, watch
    gc.collect()
    assert "never retrieved" not in caplog.text
