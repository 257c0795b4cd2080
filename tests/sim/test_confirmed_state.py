"""A node confirms its state without being asked. That keeps it ready for stale queries, and never delays one."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from tests import probe
from totora import Leased, Replicated, Stale, Unavailable, command, query
from totora.machines.objects import Objects
from totora.sim.env.gate import spend_command_time
from totora.sim.world import World


class Visits(Replicated):
    count: int

    @command
    def add(self) -> None:
        spend_command_time()
        self.count += 1

    @query
    def total(self) -> int:
        return self.count


def run(scenario):
    """The scenario gets a follower, and an object that sends its calls there."""

    async def main(world):
        await world.start_all()
        leader, visits = await world.elected(), Visits()
        follower = world.hosts[leader.id % 3 + 1]
        Objects([visits]).bind(follower.running)
        await visits.add()
        await scenario(world, follower, visits)
        world.heal()

    World(1, size=3, machine=lambda: Objects([Visits()])).run(main)


def test_stale_query_does_not_wait_for_a_backlog():
    async def scenario(world, follower, visits):
        total = visits.total.using(read=Stale(60), timeout_s=0.5)
        await total()
        follower.command_ns = 20_000_000
        backlog = asyncio.gather(*(visits.add.using(timeout_s=60)() for _ in range(200)))
        totals = set()
        while not backlog.done():
            totals.add(await total())
            await world.sleep(0.2)
        assert len(totals) > 5

    run(scenario)


def test_stale_query_in_an_outage_sees_a_backlog_that_was_confirmed():
    async def scenario(world, follower, visits):
        follower.command_ns = 20_000_000
        backlog = asyncio.gather(*(visits.add.using(timeout_s=60)() for _ in range(200)))
        await world.sleep(3)
        world.isolate(follower.id)
        with pytest.raises(Unavailable):
            await visits.total.using(read=Stale(1), timeout_s=0.1)()
        await backlog
        await world.sleep(0.2)
        assert await visits.total.using(read=Stale(4))() == 201

    run(scenario)


def test_node_is_confirmed_during_steady_lease_reads():
    """They are no confirmation, and one of them is always pending."""

    async def scenario(world, follower, visits):
        async def read():
            with suppress(Unavailable):
                while True:
                    await visits.total.using(read=Leased(), timeout_s=1)()

        world.network.set_distance(follower.name, world.leader().name, 40_000_000)
        readers = asyncio.gather(read(), read())
        await world.sleep(4)
        world.isolate(follower.id)
        assert await visits.total.using(read=Stale(2))() == 1
        await readers

    run(scenario)


def test_node_with_the_maximum_of_reads_keeps_running(monkeypatch):
    async def scenario(world, follower, visits):
        world.network.set_distance(follower.name, world.leader().name, 40_000_000)
        await world.until(lambda: not probe.engine(follower.running).reads.pending)
        monkeypatch.setattr("totora.session.reads.PENDING_READS_MAX", 1)
        for _ in range(50):
            assert await visits.total.using(read=Leased())() == 1
        assert not probe.engine(follower.running).reads.failures

    run(scenario)
