"""The metrics of commands, queries, queues and tables."""

import asyncio
import random
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest

from totora import Context, NotYet, Settings, Table, Transactional, command, not_yet, query
from totora.classes.node.health.waiting_times import MARKS_MAX, WaitingTimes
from totora.classes.store.containers.fifo import Fifo
from totora.machines import Objects
from totora.objects import Queue
from totora.sim import World

pytestmark = pytest.mark.slow


class Shop(Transactional):
    stock: Table[str, int]
    total: int

    @command
    def add(self, name: str) -> None:
        self.stock[name] = 1
        if not name:
            raise ValueError("no name")

    @command
    def add_later(self, name: str) -> None:
        Context(self).after(1, self.add, name)

    @query
    def left(self, name: str) -> int:
        return self.stock[name]

    @query
    def names(self) -> list[str]:
        return [name for name in self.stock if 1 / len(name.strip())]

    @query
    def never(self) -> None:
        raise not_yet(self, "never", key="never")


class Shops:
    """Three simulated nodes."""

    def __init__(self, execute_on):
        self.world = World(1, settings=replace(Settings(segment_bytes=4 << 20), **execute_on))
        self.shops, self.queues = {}, {}

    def run(self, scenario):
        async def whole(_):
            for id in self.world.hosts:
                await self.start(id)
            await self.world.elected()
            await asyncio.sleep(2)
            await scenario()

        self.world.run(whole)

    async def start(self, id):
        self.shops[id], self.queues[id] = Shop(), Queue(str, "mails", ttl_s=600, deliveries_max=2)
        machine = Objects([self.shops[id], self.queues[id]])
        self.world.machine = lambda: machine
        machine.bind(await self.world.hosts[id].start())

    def values(self, name, **labels):
        """The value at each node."""
        return [
            sample.value
            for host in self.world.hosts.values()
            for metric in host.running.metrics()
            for sample in metric.samples
            if metric.name + sample.suffix == name and labels.items() <= sample.labels.items()
        ]


@pytest.fixture(params=[{}, {"execute_on": "all"}], ids=["once", "all"])
def cluster(request):
    return Shops(request.param)


def test_calls_count_where_they_are_executed(cluster):
    others = 1 if cluster.world.settings.execute_on == "all" else 0

    async def scenario():
        shop = cluster.shops[1]
        await shop.add("pear")
        for _ in range(2):
            await shop.add.using(key="once")("plum")
        await shop.add_later(" ")
        with pytest.raises(ValueError, match="no name"):
            await shop.add("")
        await shop.names(), await shop.left("pear")
        await asyncio.sleep(3)
        for failing in shop.names(), shop.left("fig"), shop.never.using(timeout_s=0.1)():
            with suppress(ZeroDivisionError, KeyError, NotYet):
                await failing
        for name, count in ("calls_total", 4), ("call_errors_total", 1):
            found = cluster.values(f"totora_{name}", call="Shop.add", kind="command")
            assert sorted(found) == [others * count, others * count, count]
        assert cluster.values("totora_call_duration_seconds_count", call="Shop.add") == [4] * (1 + 2 * others)
        for call in "Shop.left", "Shop.names":
            assert cluster.values("totora_calls_total", call=call, kind="query") == [2, 0, 0]
            assert cluster.values("totora_call_errors_total", call=call) == [1, 0, 0]
        assert cluster.values("totora_call_errors_total", call="Shop.never") == [0, 0, 0]
        assert (
            cluster.values("totora_table_rows")
            == cluster.values("totora_table_rows", table="Shop.stock")
            == [3] * 3
        )

        cluster.world.hosts[3].kill()
        await cluster.start(3)
        assert await cluster.shops[3].left("plum") == 1
        assert cluster.values("totora_calls_total", call="Shop.add")[2] == 0

    cluster.run(scenario)


def test_queue_reports_its_jobs_and_the_longest_wait(cluster):
    async def expect(waiting, taken, delayed, dead, age_s):
        await asyncio.sleep(1)
        for state, count in {"waiting": waiting, "taken": taken, "delayed": delayed}.items():
            assert cluster.values("totora_jobs", queue="mails", state=state) == [count] * 3
        assert cluster.values("totora_dead_letters", queue="mails") == [dead] * 3
        assert cluster.values("totora_oldest_job_age_seconds") == [pytest.approx(age_s, abs=0.5)] * 3

    async def scenario():
        mails = cluster.queues[1]
        await expect(0, 0, 0, 0, 0)
        await mails.put("first")
        await asyncio.sleep(4)
        await mails.put("second")
        await mails.put("late", delay_s=6)
        await expect(2, 0, 1, 0, 5)
        job = await mails.take()
        await expect(1, 1, 1, 0, 2)
        await job.reject("invalid")
        job = await mails.take()
        await expect(0, 1, 1, 1, 0)
        await job.give_back()
        await expect(1, 0, 1, 1, 1)
        await (await mails.take()).done()
        await asyncio.sleep(3)
        await expect(1, 0, 0, 1, 2)

    cluster.run(scenario)


@pytest.mark.parametrize("seed", range(3))
def test_waiting_times_stay_close_with_bounded_memory(seed):
    chance, times, fifo, since = random.Random(seed), WaitingTimes(), Fifo({}), {}
    now_ns = longest_ns = 0
    clock = SimpleNamespace(now_ns=lambda: now_ns)
    for id in range(8 * MARKS_MAX):
        fifo.append(id, None)
        since[id] = now_ns
        while fifo and chance.random() < (0.1 if id < 5 * MARKS_MAX else 0.8):
            fifo.popleft()
        times.note(fifo, clock)
        now_ns += chance.randrange(5 * 10**9)
        exact_ns = now_ns - since[id + 1 - len(fifo)] if fifo else 0
        longest_ns = max(longest_ns, exact_ns)
        assert 0 <= times.longest_ns(fifo, now_ns) - exact_ns <= 10**9 + longest_ns // 100
        assert len(times._marks) <= MARKS_MAX
    times.note(restored := Fifo({1: None}), clock)
    assert times.longest_ns(restored, now_ns + 5) == 5
