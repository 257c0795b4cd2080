"""A node confirms its state without being asked. That keeps it ready for stale queries, and never delays one."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from tests.machinery import probe
from totora import Leased, Replicated, Settings, Stale, Unavailable, command, query
from totora.classes.objects import Objects
from totora.raft.core.messages import ReadAccepted
from totora.sim.env.gate import spend_command_time
from totora.sim.world import World

pytestmark = pytest.mark.slow


class Visits(Replicated):
    count: int

    @command
    def add(self) -> None:
        spend_command_time()
        self.count += 1

    @query
    def total(self) -> int:
        return self.count


def run(scenario, **settings):
    """The scenario gets a follower, and an object that sends its calls there."""

    async def main(world):
        await world.start_all()
        leader, visits = await world.elected(), Visits()
        follower = world.hosts[leader.id % 3 + 1]
        Objects([visits]).bind(follower.running)
        await visits.add()
        await scenario(world, follower, visits)
        world.heal()

    World(1, size=3, machine=lambda: Objects([Visits()]), settings=Settings(**settings)).run(main)


async def restart(world, host):
    host.kill()
    await host.start()


async def install_snapshot(world, host):
    host.kill()
    leader, visits = await world.elected(), Visits()
    Objects([visits]).bind(leader.running)
    for _ in range(2):
        for _ in range(2):
            await asyncio.gather(*(visits.add() for _ in range(300)))
        await leader.running.snapshot()
    await host.start()
    assert await host.logs("snapshot_installed", 5)


async def isolate(world, host):
    world.isolate(host.id)
    await world.sleep(4)
    world.heal()


async def pause(world, host):
    host.pause()
    await world.sleep(4)
    host.resume()


async def change_leader(world, host):
    await restart(world, world.leader())


async def lead(world, host):
    await host.running.transfer(host.id)


async def become_learner(world, host):
    await world.leader().running.members.remove(host.id)
    await world.sleep(2)
    await world.leader().running.members.add(host.id, host.address, voter=False)


async def lose_responses(world, host):
    """Also over TCP, a response is lost together with its connection."""
    runtime = probe.runtime(world.leader().running)
    send = runtime.send
    runtime.send = lambda to, message: isinstance(message, ReadAccepted) or send(to, message)
    await world.sleep(2)
    runtime.send = send


HISTORIES = [restart, install_snapshot, isolate, pause, change_leader, lead, become_learner, lose_responses]


@pytest.mark.parametrize("backlog_s", [0, 4])
@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("history", HISTORIES)
def test_node_that_had_contact_answers_for_the_maximum_age(history, transport, backlog_s):
    """Whatever happened before, it waits for nothing but its own backlog, and never answers with an older state."""

    async def scenario(world, host, _):
        await history(world, host)
        await world.sleep(3)
        visits, elsewhere = Visits(), Visits()
        Objects([visits]).bind(host.running)
        Objects([elsewhere]).bind(world.hosts[host.id % 3 + 1].running)
        await elsewhere.add()
        await world.sleep(0.5)
        host.command_ns = 20_000_000
        await asyncio.gather(*(elsewhere.add() for _ in range(50 * backlog_s)))
        total = await elsewhere.total()
        await world.sleep(2.1)
        world.isolate(host.id)
        timeout_s = 10 if backlog_s else 0.001
        assert await visits.total.using(read=Stale(2), timeout_s=timeout_s)() == total
        await world.sleep(2)
        with pytest.raises(Unavailable):
            await visits.total.using(read=Stale(2), timeout_s=0.1)()
        assert await visits.total.using(read=Stale(60), timeout_s=0.001)() == total

    run(scenario, transport=transport, segment_bytes=4096)


def test_learner_asks_a_former_leader_once_a_second():
    """A learner has no election timeout, so it takes that node for the leader until there is another one."""

    async def scenario(world, follower, visits):
        await become_learner(world, follower)
        leader = world.leader()
        world.hosts[6 - leader.id - follower.id].kill()
        await world.until(lambda: leader.role != "leader")
        counters = probe.links(follower.running).counters
        before = counters.sent
        await world.sleep(5)
        assert counters.sent - before < 50

    run(scenario)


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
        monkeypatch.setattr("totora.raft.session.reads.PENDING_READS_MAX", 1)
        for _ in range(50):
            assert await visits.total.using(read=Leased())() == 1
        assert not probe.engine(follower.running).reads.failures

    run(scenario)
