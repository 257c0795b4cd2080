"""The declaration of an application, and checks that work in any thread, event loop or process."""

import asyncio

from support.waiting import HANG_S
from totora import Replicated, Service, Settings, command, query
from totora.objects import Counter, Dict, Locks, Once, Queue

TTL_S = HANG_S / 2
"""Leases must outlast an election with long timeouts."""


class Taken(Exception):
    def __init__(self, seat):
        super().__init__(f"{seat} is taken")
        self.seats = {seat}


class Seats(Replicated):
    taken: list[str]
    rows: int = 3

    def prepare(self):
        self.index = set(self.taken)

    @command
    def take(self, seat: str) -> int:
        if seat in self.taken:
            raise Taken(seat)
        self.taken.append(seat)
        return len(self.taken)

    @query
    def all(self) -> list[str]:
        return self.taken

    def is_free(self, seat):
        return seat not in self.taken


class Shop:
    def __init__(self, **options):
        self.seats, self.locks, self.numbers = Seats(), Locks(), Dict(int)
        self.jobs, self.visits = Queue(str, ttl_s=TTL_S), Counter()
        self.records, self.mirror = Dict(str, "records"), self.numbers.mirror("s")
        self.service = Service(
            self.seats,
            self.locks,
            self.numbers,
            self.jobs,
            self.visits,
            self.records,
            settings=Settings(request_timeout_s=HANG_S),
            **options,
        )

    def once(self, name):
        return Once(name, per_s=86_400, locks=self.locks, records=self.records, ttl_s=TTL_S)

    def work(self, name):
        """Use each kind of call once. The key "sum" counts the runs, if the lock works."""
        self.seats.take.wait(name)
        with self.locks.lock("sum", ttl_s=TTL_S):
            self.numbers.put.wait("sum", (self.numbers.get.wait("sum") or 0) + 1)
        assert next(self.numbers.watch("sum", revision=0)).value == 1
        assert "sum" in dict(self.numbers.items())
        assert self.mirror.age_s > 0
        self.mirror.refresh.wait()
        assert self.mirror["um"] >= 1
        assert self.once(name).wait(lambda run: run.held.check())
        self.jobs.put.wait(name)
        with next(iter(self.jobs)) as task:
            assert task.deliveries == 1

    async def work_in_task(self, name):
        await self.seats.take(name)
        async with self.locks.lock("sum", ttl_s=TTL_S):
            await self.numbers.put("sum", (await self.numbers.get("sum") or 0) + 1)
        assert (await anext(self.numbers.watch("sum", revision=0))).value == 1
        assert "sum" in [key async for key, _ in self.numbers.items()]
        await self.mirror.refresh()
        assert self.mirror["um"] >= 1
        assert await self.once(name).run(lambda run: self.visits.get())
        await asyncio.create_task(self.jobs.put(name))
        async with await anext(aiter(self.jobs)) as task:
            assert task.deliveries == 1

    def check(self, runs):
        assert self.numbers.get.wait("sum") == len(self.seats.all.wait()) == runs
        assert list(self.jobs.items()) == list(self.locks.items()) == []
