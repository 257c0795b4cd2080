"""A simulated workload with slow and hanging commands, callers that retry or leave, and holders of locks and jobs.

A fault may cost a lease, or the work of a command. So the load runs once more after the last fault, and then must cost neither.
At last one client floods the leader, and a modest one must be served beside it.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from ...classes.declaring.tables.table import Table
from ...classes.declaring.transactional import Transactional
from ...classes.objects import Objects
from ...errors import CommandInterrupted, LeaseLost, NotAppended, NotYet, OutcomeUnknown
from ...facade.client import Client
from ...objects import Counter as SharedCounter
from ...objects import Locks, Queue
from ...state.methods.method import command, query
from ...trace.history.operations import Operation
from ...types import FAR_NS, Entry, NodeId
from ..env.clock import MS, S
from ..env.sampling import pick
from ..env.sleepers import Sleepers
from ..world import Host, World
from .callers import check_equal_replicas

LIMIT_S: Final = 4.0
TTL_S: Final = 3.0
DURATIONS_MS: Final = (0, 0, 20, 200, 1_500, 3_500, 6_000)
"""The durations from which each command gets one. The last stands for a command that hangs."""

TIMEOUTS_S: Final = (0.3, 1.0, 1.0, 5.0)
CLIENTS: Final = 3
CALM_S: Final = 8.0
"""The duration of the load without faults."""

COMMIT_S: Final = 1.0
"""A time that is enough to commit a command when there are no faults."""

FLOOD_CALLS: Final = 60
FLOOD_MS: Final = 100
"""The duration of each command in the final flood of calls.

The whole flood takes far longer than the timeout of the other client, which must be served meanwhile.
"""

FAILURES: Final = (NotAppended, OutcomeUnknown, CommandInterrupted)


class Mill(Transactional):
    """A replicated object with slow commands, which counts how often each call has taken effect.

    spend: gets the number and the duration of a call, and lets that time pass.
    """

    __totora_like_user__ = True

    effects: Table[int, int]
    last_in_flood: int

    def __init__(self, spend: Callable[[int, int], None]) -> None:
        self._spend = spend
        super().__init__()

    @command
    def work(self, number: int, duration_ms: int) -> int:
        if duration_ms:
            self._spend(number, duration_ms * MS)
        self.effects[number] = self.effects.get(number, 0) + 1
        return number

    @command
    def flood(self, number: int, duration_ms: int) -> int:
        """Execute `work`, and return the number of the previous call of `flood`, so that their order can be checked."""
        self.work.direct(number, duration_ms)
        previous = self.last_in_flood
        self.last_in_flood = number
        return previous

    @query
    def counts(self) -> dict[int, int]:
        return dict(self.effects)


class MillObjects(Objects):
    def __init__(self, spend: Callable[[int, int], None]) -> None:
        self.mill, self.locks, self.retries = Mill(spend), Locks(), SharedCounter()
        self.jobs = Queue(int, ttl_s=TTL_S)
        super().__init__([self.mill, self.locks, self.retries, self.jobs])


class OverloadWorkload:
    """Client processes that offer far more work than the leader can do."""

    history: Sequence[Operation] = ()
    patience_s: float = max(TIMEOUTS_S)

    def __init__(self, world: World) -> None:
        self.world: Final = world
        self.counts: Counter[str] = Counter()
        self._sleepers = world.sleepers = Sleepers(world.loop)
        world.settings = replace(world.settings, command_timeout_s=LIMIT_S)
        self._number = 0
        self._acknowledged, self._refused, self._finished = set[int](), set[int](), set[int]()
        self._deadlines_ns: Final[dict[int, int]] = {}
        self._begun_late: Final[set[int]] = set()
        self._is_calm = False
        self.entry_type: Any = self.machine().signature.command

    def machine(self) -> MillObjects:
        return MillObjects(self._spend)

    def _term(self) -> int:
        return max((host.raft.current_term for host in self.world.hosts.values() if host.up), default=0)

    def _spend(self, number: int, duration_ns: int) -> None:
        term = self._term()

        def note() -> None:
            # The command counts as finished only if the term is unchanged, because a leadership transfer may discard
            # its work.
            if self._term() == term:
                self._finished.add(number)

        if self._is_calm and self.world.loop.now_ns > self._deadlines_ns.get(number, FAR_NS) + COMMIT_S * S:
            self._begun_late.add(number)
        if self._is_calm and duration_ns < LIMIT_S * S:
            self.world.loop.call_later_ns(duration_ns + round(COMMIT_S * S), note)
        self._sleepers.sleep(duration_ns)

    def connect(self) -> tuple[Client[Any, Any, Any, Any], MillObjects]:
        """Make a client without starting it, and return it with the objects through which it calls."""
        world, handle = self.world, self.machine()
        ports = world.client_ports(world.fork())
        return Client(world.addresses, objects=handle, settings=world.settings, ports=lambda: ports), handle

    def begin(self, seconds: float) -> None:
        until_ns = self.world.loop.now_ns + round(seconds * S)
        self._tasks = [self.world.task(self._client(self.world.fork(), until_ns)) for _ in range(CLIENTS)]
        if not self._is_calm:
            self._tasks.append(self.world.task(self._flood_until(self.world.fork(), until_ns)))

    async def _client(self, rng: random.Random, until_ns: int) -> None:
        client, handle = self.connect()
        async with client:
            while self.world.loop.now_ns < until_ns:
                try:
                    with suppress(*FAILURES, NotYet):
                        await pick(rng, (self._calls, self._with_lock, self._with_job))(rng, handle)
                except LeaseLost as error:
                    if self._is_calm:
                        raise AssertionError(f"a live holder keeps its lease: {error}") from None
                    self.counts["lease lost"] += 1
                await self.world.sleep(rng.random())
            # Make some last calls right before the client closes, with no pause in between.
            await self._calls(rng, handle)

    async def _with_lock(self, rng: random.Random, handle: MillObjects) -> None:
        lock = handle.locks.lock(pick(rng, "abc"), ttl_s=TTL_S)
        async with await lock.acquire.using(timeout_s=LIMIT_S)():
            await self._calls(rng, handle)
        self.counts["lock"] += 1

    async def _with_job(self, rng: random.Random, handle: MillObjects) -> None:
        await handle.jobs.put(0)
        async with await handle.jobs.take.using(timeout_s=LIMIT_S)():
            await self._calls(rng, handle)
        self.counts["job"] += 1

    async def _calls(self, rng: random.Random, handle: MillObjects) -> None:
        await asyncio.gather(*(self._call(rng, handle) for _ in range(pick(rng, (1, 1, 4)))))

    async def _call(self, rng: random.Random, handle: MillObjects) -> None:
        number = self._next_number()
        duration_ms, timeout_s, attempts = pick(rng, DURATIONS_MS), pick(rng, TIMEOUTS_S), pick(rng, (1, 2))
        work = handle.mill.work.using(timeout_s=timeout_s, key=str(number) if attempts > 1 else None)
        is_unknown = False
        for _ in range(attempts):
            self._deadlines_ns[number] = self.world.loop.now_ns + round(timeout_s * S)
            try:
                assert await work(number, duration_ms) == number, "each call gets its own result"
            except FAILURES as error:
                self.counts[type(error).__name__] += 1
                is_unknown |= isinstance(error, OutcomeUnknown)
                with suppress(*FAILURES):
                    await handle.retries.add.using(timeout_s=TIMEOUTS_S[0])()
            else:
                self.counts["ok"] += 1
                self._acknowledged.add(number)
                return
        if not is_unknown:
            self._refused.add(number)

    def _next_number(self) -> int:
        self._number += 1
        return self._number

    async def _flood_until(self, rng: random.Random, until_ns: int) -> None:
        """Send floods of calls until this time, so that faults occur while the leader shares its time among clients."""
        client, handle = self.connect()
        async with client:
            while self.world.loop.now_ns < until_ns:
                await self._flood(rng, handle, pick(rng, (1, 20)), self.patience_s)
                await self.world.sleep(12 * rng.random())

    async def _flood(
        self, rng: random.Random, handle: MillObjects, duration_ms: int, timeout_s: float
    ) -> None:
        """Start many calls without waiting for any, in one proposal or in several."""
        flood = handle.mill.flood.using(timeout_s=timeout_s)
        calls_together = pick(rng, (1, 7, FLOOD_CALLS))
        calls: dict[int, asyncio.Future[int]] = {}
        while len(calls) < FLOOD_CALLS:
            number = self._next_number()
            calls[number] = asyncio.ensure_future(flood(number, duration_ms))
            if len(calls) % calls_together == 0:
                await self.world.sleep(0.001)
        for number, call in calls.items():
            try:
                assert await call < number, "the calls of a client keep their order"
            except NotAppended:
                self._refused.add(number)
            except FAILURES:
                self.counts["flood failed"] += 1
            else:
                self._acknowledged.add(number)

    async def _serve_beside_flood(self, modest: MillObjects) -> None:
        client, handle = self.connect()
        async with client:
            flood = self.world.task(self._flood(self.world.fork(), handle, FLOOD_MS, 600))
            while not flood.done():
                await self.world.sleep(0.5)
                try:
                    await modest.mill.work.using(timeout_s=2 * COMMIT_S)(0, 0)
                except FAILURES as error:
                    raise AssertionError(f"a modest client is served beside a flood: {error}") from None
                self.counts["modest"] += 1
            await flood

    async def run_without_faults(self) -> None:
        """Repeat the load after the faults have ended, and raise AssertionError if any call had a wrong outcome."""
        await asyncio.gather(*self._tasks)
        client, handle = self.connect()
        async with client:
            await handle.mill.work.using(timeout_s=600)(0, 0)
            self._is_calm = True
            self.begin(CALM_S)
            await asyncio.gather(*self._tasks)
            try:
                await handle.mill.work.using(timeout_s=LIMIT_S + COMMIT_S)(0, 0)
            except FAILURES as error:
                raise AssertionError(f"service returns within one time limit: {error}") from None
            await self._serve_beside_flood(handle)
            await self.world.sleep(COMMIT_S)
            counts = await handle.mill.counts.using(timeout_s=60)()
        del counts[0]
        assert not self._begun_late, f"no call begins after its deadline: {self._begun_late}"
        assert set(counts.values()) <= {1}, f"a call takes effect once: {counts}"
        assert self._acknowledged <= counts.keys(), "an acknowledged call has its effect"
        assert self._refused.isdisjoint(counts), "a refused call has no effect"
        assert self._finished <= counts.keys(), (
            f"a finished command is kept: {self._finished - counts.keys()}"
        )

    def farewell(self, id: NodeId) -> Any:
        return Mill.work.messages["Mill.work"](0, 0)

    def check(self, log: Sequence[Entry[Any]], hosts: Sequence[Host]) -> None:
        check_equal_replicas(hosts)
