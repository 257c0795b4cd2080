"""A majority confirms the leader before a transaction gets its first answer, at the least cost for other writers."""

import asyncio
import sqlite3
from contextlib import suppress
from itertools import permutations

import pytest

from tests.sqlite.connections.play import append, appending, numbers, play
from totora import Overloaded
from totora.raft.session import reads
from totora.sqlite.connections.leader.turns import Turns

pytestmark = pytest.mark.slow


def set_round_trip(world, duration_ns):
    for source, target in permutations(world.hosts.values(), 2):
        world.network.set_distance(source.name, target.name, duration_ns // 2)


@pytest.mark.parametrize("pause_s", [0, 0.003])
def test_two_writers_with_distant_nodes_need_one_round_trip_for_each_transaction(pause_s):
    """Round trips of 20 ms allow 50 transactions per simulated second, unless a confirmation holds the write lock."""

    @play()
    async def _(world, client, leader, follower):
        set_round_trip(world, 20_000_000)
        databases = [await client(leader.id) for _ in range(2)]
        until_ns = world.loop.now_ns + 2 * 10**9

        async def work(database):
            while world.loop.now_ns < until_ns:
                await append(database, 1)
                await world.sleep(pause_s)

        await asyncio.gather(*[world.task(work(each)) for each in databases])
        assert len(await numbers(databases[0])) >= 80


def test_commit_of_the_former_writer_confirms_the_leader(monkeypatch):
    rounds = []
    monkeypatch.setattr(
        Turns, "_confirmed", lambda *args, confirmed=Turns._confirmed: (rounds.append(args), confirmed(*args))
    )

    @play()
    async def _(world, client, leader, follower):
        first, second = await appending(await client(leader.id), 1), await client(leader.id)
        await numbers(second)
        rounds.clear()
        waiting = world.task(append(second, 2))
        await world.sleep(0.1)
        await first.commit()
        await waiting
        assert (rounds, await numbers(second)) == ([], [1, 2])


def test_transaction_during_a_flood_of_reads_stops_no_leader(monkeypatch):
    """The leader refuses its own request for a confirmation then, which may only fail that transaction."""
    monkeypatch.setattr(reads, "PENDING_READS_MAX", 100)

    @play()
    async def _(world, client, leader, follower):
        database = await client(leader.id)
        await append(database, 1)
        set_round_trip(world, 40_000_000)
        await world.sleep(1)
        flood = asyncio.gather(*[leader.running.read_index() for _ in range(200)], return_exceptions=True)
        with suppress(sqlite3.OperationalError):
            await append(database, 2)
        assert any(isinstance(each, Overloaded) for each in await flood)
        await append(database, 3)
        assert leader.up
        assert await numbers(database) in ([1, 2, 3], [1, 3])
