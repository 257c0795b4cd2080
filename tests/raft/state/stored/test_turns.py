"""A snapshot shares the thread of a stored machine with its commands."""

from __future__ import annotations

import asyncio
from itertools import pairwise
from statistics import mode

import pytest

from tests.raft.state.stored.ledgers import SavedLedger, play
from totora.raft.state.stored.saver import StoredSaver
from totora.sim.env.clock import MS


def spend(duration_ms):
    asyncio.get_running_loop().spend(duration_ms * MS)


class SlowSnapshot(SavedLedger):
    def snapshot(self):
        return (spend(1) or b"" for _ in range(100))  # Commands would wait for a generator function.


@pytest.mark.parametrize("place", ["thread", "event loop"])
@pytest.mark.parametrize(("others_ms", "turn_ms"), [(0, 2), (10, 10), (50, 20)])
def test_turn_of_a_snapshot_is_long_only_beside_much_other_work(monkeypatch, others_ms, turn_ms, place):
    lengths, next_group, has_read = [], StoredSaver._next_group, StoredSaver._has_read

    def has_read_late(*arguments):
        spend(others_ms if place == "event loop" else 0)
        has_read(*arguments)

    def after_other_work(*arguments):
        spend(others_ms if place == "thread" else 0)
        group = next_group(*arguments)
        lengths.append(len(group.pieces))
        return group

    monkeypatch.setattr(StoredSaver, "_next_group", after_other_work)
    monkeypatch.setattr(StoredSaver, "_has_read", has_read_late)

    @play(SlowSnapshot)
    async def _(world, client):
        await client.apply("a")
        await world.hosts[1].running.snapshot()

    assert turn_ms <= mode(lengths) <= turn_ms + 1


@pytest.mark.parametrize("has_commands", [False, True])
def test_snapshot_pauses_between_its_turns_only_beside_commands(monkeypatch, has_commands):
    turns, next_group = [], StoredSaver._next_group

    def timed(saver, *arguments):
        began_ns = saver._clock.now_ns()
        group = next_group(saver, *arguments)
        turns.append((began_ns, saver._clock.now_ns()))
        return group

    monkeypatch.setattr(StoredSaver, "_next_group", timed)

    @play(SlowSnapshot)
    async def _(world, client):
        await client.apply("a")
        saving = asyncio.ensure_future(world.hosts[1].running.snapshot())
        while has_commands and not saving.done():
            await client.apply("b")
        await saving

    are_followed_by_pause = [later[0] - ended >= ended - began for (began, ended), later in pairwise(turns)]
    assert mode(are_followed_by_pause) == has_commands
