"""A snapshot shares the thread of a stored machine with its commands."""

from __future__ import annotations

import asyncio
from statistics import mode

import pytest

from tests.raft.state.stored.ledgers import SavedLedger, play
from totora.raft.state.stored.saver import StoredSaver
from totora.sim.env.clock import MS


def spend(duration_ms):
    asyncio.get_running_loop().spend(duration_ms * MS)


class SlowSnapshot(SavedLedger):
    def snapshot(self):
        for _ in range(100):
            spend(1)
            yield b""


@pytest.mark.parametrize(("others_ms", "turn_ms"), [(0, 2), (10, 10), (50, 20)])
def test_turn_of_a_snapshot_is_long_only_beside_much_other_work(monkeypatch, others_ms, turn_ms):
    lengths, next_group = [], StoredSaver._next_group

    def after_other_work(*arguments):
        spend(others_ms)
        group = next_group(*arguments)
        lengths.append(len(group.pieces))
        return group

    monkeypatch.setattr(StoredSaver, "_next_group", after_other_work)

    @play(SlowSnapshot)
    async def _(world, client):
        await client.apply("a")
        await world.hosts[1].running.snapshot()

    assert turn_ms <= mode(lengths) <= turn_ms + 1
