"""Reads at a follower of running nodes: their round trips, and requests that outlive their process."""

import asyncio
from itertools import permutations

import pytest

from tests.machinery import probe
from totora.raft.core.messages import ReadAccepted
from totora.raft.session.engine import Engine
from totora.sim.world import World

pytestmark = pytest.mark.slow

ROUND_TRIP_NS = 10_000_000


async def leader_and_follower(world):
    await world.start_all()
    leader = await world.elected()
    follower = next(each for each in world.hosts.values() if each is not leader)
    await follower.running.propose("first")
    await world.sleep(1)
    return leader, follower


@pytest.mark.parametrize(("size", "round_trips"), [(2, 1), (3, 1), (4, 2), (5, 2)])
def test_round_trips_of_a_read_at_a_follower(size, round_trips):
    async def scenario(world):
        for pair in permutations([each.name for each in world.hosts.values()], 2):
            world.network.set_distance(*pair, ROUND_TRIP_NS // 2)
        _, follower = await leader_and_follower(world)
        began_ns = world.loop.now_ns
        await follower.running.read_index()
        assert round((world.loop.now_ns - began_ns) / ROUND_TRIP_NS) == round_trips
        await world.stop_all()

    World(1, size=size, entry_type=str).run(scenario)


@pytest.mark.parametrize("crash", ["kill", "lose_power"])
def test_restarted_follower_ignores_answers_to_its_earlier_requests(crash, monkeypatch):
    """Both processes make several requests, so their IDs would overlap if each counted from the same number."""
    receive, held = Engine._receive, []

    def hold_answers(engine, sender, message):
        if isinstance(message, ReadAccepted):
            held.append(message)
        else:
            receive(engine, sender, message)

    async def begin_reads(world, host):
        reads = []
        for _ in range(10):
            count = len(held)
            reads.append(asyncio.ensure_future(host.running.read_index()))
            await world.until(lambda count=count: len(held) > count)
        return reads

    async def scenario(world):
        leader, follower = await leader_and_follower(world)
        monkeypatch.setattr(Engine, "_receive", hold_answers)
        for read in await begin_reads(world, follower):
            read.cancel()
        getattr(follower, crash)()
        await leader.running.propose("second")
        written = leader.raft.commit_index
        await follower.start()
        reads = await begin_reads(world, follower)
        assert held[0].read_index < written
        for answer in held:
            receive(probe.engine(follower.running), leader.id, answer)
        assert min(await asyncio.gather(*reads)) >= written
        await world.stop_all()

    World(1, entry_type=str).run(scenario)
