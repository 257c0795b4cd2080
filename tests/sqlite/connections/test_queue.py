"""The queue for the write lock keeps its order, costs little, and shows in the metrics."""

import asyncio
import sys
from random import Random

import pytest

from support.counts import Profiler
from tests.machinery import probe
from tests.sqlite.connections.play import append, appending, numbers, play
from tests.sqlite.connections.scenarios import write
from totora.sqlite.methods.data import RecordedData

pytestmark = pytest.mark.slow


def calls_per_transaction(writers, processes):
    """Those of all nodes and clients, while each writer begins one transaction after another."""
    profiler, done, counted = Profiler("sqlite"), 0, 50

    async def work(database):
        nonlocal done
        while done < writers + counted:
            await append(database, 1)
            done += 1
            sys.setprofile(profiler if writers <= done < writers + counted else None)

    @play()
    async def _(world, client, leader, follower):
        databases = [await client(leader.id) for _ in range(processes)]
        await asyncio.gather(*(append(databases[each % processes], 1) for each in range(200 - writers)))
        await world.sleep(0.1)  # The first requests of a client cause work only once.
        # A client that waits for long polls its node. Those calls depend on the time, so this cluster is fast.
        for host in world.hosts.values():
            host.writer.delay_ns = host._machine_thread.delay_ns = 1_000, 2_000
        for link in world.network._links.values():
            link.delay_ns = 1_000, 2_000
        try:
            await asyncio.gather(*(work(databases[each % processes]) for each in range(writers)))
        finally:
            sys.setprofile(None)

    return profiler.calls.total() / counted


def test_cost_of_a_transaction_does_not_grow_with_the_queue():
    few, many = (calls_per_transaction(writers, writers // 4) for writers in (12, 100))
    print(f"calls with 12 and 100 writers: {few:.0f}, {many:.0f}")  # noqa: T201
    assert many <= 1.05 * few


@pytest.mark.parametrize("seed", range(2))
def test_transactions_keep_their_order_whatever_process_sends_them(seed):
    @play()
    async def _(world, client, leader, follower):
        async def slow(database, number):
            transaction = await appending(database, number)
            await world.sleep(0.1)
            await transaction.commit()

        databases, tasks = [await client() for _ in range(3)], []
        for database in databases:
            await append(database, -1)
        for number, database in enumerate(Random(seed).choices(databases, (4, 1, 1), k=15)):
            tasks.append(world.task(slow(database, number)))
            await world.sleep(0.03)
        await asyncio.gather(*tasks)
        assert (await numbers(leader.machine))[3:] == list(range(15))


def test_transactions_that_have_timed_out_share_a_job(monkeypatch):
    jobs, run_group = [], RecordedData.run_group

    @play()
    async def _(world, client, leader, follower):
        first, late = await appending(leader.machine, 1), []
        for _ in range(20):
            late.append(asyncio.ensure_future(append(follower.machine, 2, timeout_s=0.1)))
            await world.sleep(0.003)
        assert all(await asyncio.gather(*late, return_exceptions=True))
        await world.sleep(0.1)
        monkeypatch.setattr(RecordedData, "run_group", lambda *each: jobs.append(1) or run_group(*each))
        await first.commit()
        await append(follower.machine, 3)
        assert len(jobs) <= 4


def test_metric_counts_the_time_for_which_the_write_lock_is_held():
    @play()
    async def _(world, client, leader, follower):
        def held_s():
            metrics = probe.runtime(leader.running).metrics()
            values = {each.name + sample.suffix: sample.value for each in metrics for sample in each.samples}
            return values["totora_write_lock_seconds_total"]

        async def share():
            await world.sleep(0.2)
            before_s = held_s()
            await world.sleep(1)
            return held_s() - before_s

        before_s = held_s()
        await write(leader.machine)
        assert held_s() > before_s
        assert await share() == 0
        transaction = await appending(leader.machine, 1)
        assert await share() == pytest.approx(1, abs=0.01)
        await transaction.commit()
        assert await share() == 0
        transaction = await appending(leader.machine, 2)
        await leader.running.transfer(follower.id)
        assert await share() == 0
        transaction.rollback()
