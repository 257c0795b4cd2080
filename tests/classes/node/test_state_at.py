"""`state_at` and `totora state` show the state after any entry, from a data directory with snapshots and from a backup."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.cli.shell import totora
from totora import Compacted, Node, OutOfRange, Replicated, Settings, command, query, state_at
from totora.objects import Locks

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_periodic_notes")]


class Ledger(Replicated):
    """Keeps what was added, and when."""

    amounts: list[int]
    ages: dict[int, int]

    @command
    def add(self, amount: int) -> int:
        self.amounts.append(amount)
        self.ages[amount] = self.log_age_ns
        return len(self.amounts)

    @query
    def total(self) -> int:
        return sum(self.amounts)


OBJECTS = "tests.classes.node.test_state_at:objects"


def objects() -> list[Ledger | Locks]:
    return [Ledger(), Locks()]


def written(data_dir: Path) -> dict[int, list[int]]:
    """Run a node with several snapshots. Returns the amounts after each entry."""

    async def scenario() -> dict[int, list[int]]:
        ledger, locks = Ledger(), Locks()
        states: dict[int, list[int]] = {}
        async with Node(1, free_addresses(1), objects=[ledger, locks], data_dir=data_dir) as node:
            for amount in range(60):
                await ledger.add(amount)
                states[node.status().applied_index] = list(ledger.amounts)
                if amount % 25 == 24:
                    await node.snapshot()
        return states

    return run(scenario())


def test_state_after_each_entry(tmp_path: Path) -> None:
    states = written(tmp_path / "1")
    for index, amounts in states.items():
        ledger, locks = Ledger(), Locks()
        assert state_at(tmp_path / "1", [ledger, locks], index) == index
        assert ledger.amounts == amounts
        assert ledger.total.direct() == sum(amounts)
        assert sorted(ledger.ages) == amounts
    # The note of the stop is the last entry. No later write may say that it is committed.
    assert state_at(tmp_path / "1", objects()) in (max(states), max(states) + 1)
    with pytest.raises(OutOfRange):
        state_at(tmp_path / "1", objects(), max(states) + 100)


def test_entry_in_the_middle_of_a_batch(tmp_path: Path) -> None:
    async def scenario() -> int:
        ledger = Ledger()
        async with Node(1, free_addresses(1), objects=[ledger], data_dir=tmp_path) as node:
            await ledger.add(0)
            first = node.status().applied_index
            futures = [ledger.add(amount) for amount in range(1, 10)]
            assert [await future for future in futures][-1] == 10
            return first

    first = run(scenario())
    for count in range(10):
        ledger = Ledger()
        state_at(tmp_path, [ledger], first + count)
        assert ledger.amounts == list(range(count + 1))


def test_compacted_state_is_refused(tmp_path: Path) -> None:
    async def scenario() -> None:
        ledger = Ledger()
        settings = Settings(snapshot_bytes=1, segment_bytes=1 << 16)
        async with Node(1, free_addresses(1), objects=[ledger], data_dir=tmp_path, settings=settings) as node:
            for _ in range(20):
                await asyncio.gather(*(ledger.add(amount) for amount in range(300)))
                await node.snapshot()
            assert node.status().first_index > 10

    run(scenario())
    with pytest.raises(Compacted):
        state_at(tmp_path, [Ledger()], 5)


def test_command_prints_the_state(tmp_path: Path) -> None:
    states = written(tmp_path / "1")
    index = sorted(states)[30]
    options = ("--data", str(tmp_path / "1"), "--objects", OBJECTS, "--at", str(index))
    found = json.loads(totora("state", *options, "--json").out)
    assert found["index"] == index
    assert found["objects"]["Ledger"]["amounts"] == states[index]
