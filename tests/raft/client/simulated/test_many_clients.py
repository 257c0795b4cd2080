"""Tests of many clients that make one call at a time, as web workers do."""

import asyncio
from contextlib import AsyncExitStack
from itertools import permutations
from statistics import mean
from typing import NamedTuple

import pytest

from tests.machinery import probe
from tests.machinery.simulated.clients import client_elsewhere
from totora import Replicated, Settings, Table, Transactional, command
from totora.classes.objects import Objects
from totora.objects import Queue
from totora.raft.core.batch import Kind
from totora.raft.session import arrivals
from totora.sim.world import World
from totora.state.apply.calls import Calls

pytestmark = pytest.mark.slow

CLIENTS, CALLS = 12, 12


class Cost(NamedTuple):
    """The mean duration of a write, and the messages to one follower for each."""

    write_ms: float
    messages: float


def cost_of_writes(round_trip_ms: int, disk_ms: float, seed: int = 1) -> Cost:
    async def scenario(world: World) -> Cost:
        await world.start_all()
        leader = await world.until(world.leader)
        for one, other in permutations(world.hosts.values(), 2):
            world.network.set_distance(one.name, other.name, round_trip_ms * 500_000)
            one.writer.delay_ns = round(disk_ms * 0.8e6), round(disk_ms * 1.2e6)
        times_ms = []

        async def work(client) -> None:
            for _ in range(CALLS):
                await world.sleep(world.chance.random() * disk_ms / 1e3)
                began_ns = world.loop.now_ns
                await client.propose("x")
                times_ms.append((world.loop.now_ns - began_ns) / 1e6)

        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(client_elsewhere(world, leader.id)) for _ in range(CLIENTS)
            ]
            await asyncio.gather(*(client.propose("connected") for client in clients))
            counters = probe.links(leader.running).counters
            before = counters.sent
            await asyncio.gather(*map(work, clients))
            cost = Cost(mean(times_ms), (counters.sent - before) / 2 / len(times_ms))
        await world.stop_all()
        return cost

    return World(seed, entry_type=str).run(scenario)


def test_clients_share_messages() -> None:
    assert cost_of_writes(round_trip_ms=0, disk_ms=1).messages < 0.4


def test_groups_add_no_latency_on_a_slow_network(monkeypatch) -> None:
    """Without groups, the followers would get an entry earlier, but would be busy with the same write."""
    grouped = cost_of_writes(round_trip_ms=20, disk_ms=1)
    monkeypatch.setattr(arrivals, "HELD_BYTES_MAX", 0)
    single = cost_of_writes(round_trip_ms=20, disk_ms=1)
    assert single.messages >= 1
    assert 20 < grouped.write_ms < single.write_ms * 1.02


class Tickets(Replicated):
    count: int = 0
    ages: int = 0

    def pass_time(self, age_ns: int) -> None:
        self.ages += 1

    @command
    def take(self) -> tuple[int, int]:
        self.count += 1
        return self.count, self.ages


def test_commands_of_a_group_share_its_time_and_get_their_own_results() -> None:
    async def scenario(world: World) -> list[tuple[int, int]]:
        await world.start_all()
        leader = await world.until(world.leader)
        callers = [Tickets() for _ in range(CLIENTS)]
        async with AsyncExitStack() as stack:
            for each in callers:
                await stack.enter_async_context(client_elsewhere(world, leader.id, objects=[each]))
                await each.take()
            taken = await asyncio.gather(*(each.take() for each in callers))
        await world.stop_all()
        return taken

    counts, ages = zip(*World(1, machine=lambda: Objects([Tickets()])).run(scenario), strict=True)
    assert sorted(counts) == list(range(CLIENTS + 1, 2 * CLIENTS + 1))
    assert 1 < len(set(ages)) <= CLIENTS / 2


def test_deadline_of_an_ended_call_sets_no_timer() -> None:
    calls = Calls(print, print)
    calls.await_results(1, 1, 5, lambda _: None)
    calls.applied(1, [None])
    calls.await_results(2, 1, 60, lambda _: None)
    calls.await_results(3, 1, 70, lambda _: None)
    assert calls.earliest_ns == 60


class Desk(Transactional):
    notes: Table[int, str]

    @command
    def note(self, number: int) -> str | None:
        if number % 4 == 0:
            raise ValueError(number)
        self.notes[number] = text = f"note {number}"
        return text if number % 4 == 1 else None


@pytest.mark.parametrize("seed", range(3))
def test_each_node_keeps_the_results_of_each_batch_in_a_group(seed: int) -> None:
    """Groups mix results, errors, requests with several calls, and calls that every node executes."""

    async def work(desk: Desk, jobs: Queue[int], first: int) -> None:
        for number in range(first, first + 6):
            calls = [desk.note(number + 100 * more) for more in range(1 + first % 3)]
            if number % 5 == 0:
                calls.insert(1, jobs.put(number))
            outcomes = await asyncio.gather(*calls, return_exceptions=True)
            if number % 4 == 0:
                assert isinstance(outcomes[0], ValueError)
                assert outcomes[0].args == (number,)
            else:
                assert outcomes[0] == (f"note {number}" if number % 4 == 1 else None)

    async def scenario(world: World) -> list[list[bytes]]:
        await world.start_all()
        leader = await world.until(world.leader)
        callers = [(Desk(), Queue(int)) for _ in range(CLIENTS)]
        async with AsyncExitStack() as stack:
            for each in callers:
                await stack.enter_async_context(client_elsewhere(world, leader.id, objects=list(each)))
            await asyncio.gather(*(work(*each, 7 * at) for at, each in enumerate(callers)))
        await world.sleep(1)
        appliers = [probe.applier(host.running) for host in world.hosts.values()]
        batches = [each for each in leader.raft.log.batches_from(1, 1 << 20) if each.kind == Kind.ENTRIES]
        for batch in batches:
            assert len(appliers[0].local.state.kept.find(batch.first_index, 0, frozenset())) == batch.count
        assert len({each.leader_time_ns for each in batches}) < len(batches) / 2
        kept = [list(each.local.state.kept.parts()) for each in appliers]
        await world.stop_all()
        return kept

    settings = Settings(segment_bytes=1 << 20)
    one, *others = World(seed, machine=lambda: Objects([Desk(), Queue(int)]), settings=settings).run(scenario)
    assert others == [one, one]


def test_client_gets_its_answer_at_the_commit_unless_the_state_decides_it() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        leader, desk = await world.until(world.leader), Desk()
        applier = probe.applier(leader.running)
        async with client_elsewhere(world, leader.id, objects=[desk]):
            await desk.note.using(key="once")(1)
            applier.pause()
            assert await desk.note(5) == "note 5"
            with pytest.raises(ValueError, match="4"):
                await desk.note(4)
            assert applier.progress.applied_index < leader.raft.commit_index
            repeated = desk.note.using(key="once")(1)
            await world.sleep(0.5)
            assert not repeated.done()
            applier.resume()
            assert await repeated == "note 1"

            probe.hold_calls(leader.running)
            doubtful = desk.note(9)
            await world.sleep(0.5)
            assert not doubtful.done()
            probe.hold_calls(leader.running, is_held=False)
            assert await doubtful == "note 9"

            for host in world.hosts.values():
                host.writer.delay_ns = 200_000_000, 200_000_000
            uncommitted = desk.note(13)
            await world.sleep(0.1)
            assert leader.raft.commit_index < leader.raft.log.last_index
            assert not uncommitted.done()
            assert await uncommitted == "note 13"
        await world.stop_all()

    World(1, machine=lambda: Objects([Desk()]), settings=Settings(segment_bytes=1 << 20)).run(scenario)
