"""A plain `for` over the log takes many entries for each change of threads, and behaves as if it took one."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import count

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.machinery.nodes import QUICK
from totora import Client, DecodeFailed, Node, NodeStopped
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
        node.wait = lambda ask: calls.append(wait(ask))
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
