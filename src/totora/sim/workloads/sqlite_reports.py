"""`ReportedCluster`: slow queries of a `SqliteMachine` overlap commands, migrations, restores and changes of the leader.

Each query reads all rows, pauses, and reads them again. Releases must follow each other, so this has a world of its own.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

from ...config import Settings
from ...errors import NodeStopped, NotAppended, NotYet, OutcomeUnknown, RepairFailed, Unavailable
from ...raft.session.requests import Stale
from ...sqlite import SqliteMachine
from ..env.clock import MS, S
from ..env.sampling import pick
from ..env.sleepers import Sleepers
from ..world import SEGMENT_BYTES, Host, World
from .load import run_inside

CLIENTS: Final = 5
POLL_S: Final = 0.02
TIMEOUT_S: Final = 1.0
SETTLES_S: Final = 60.0
PAUSES_MS: Final = (0, 0, 0, 0, 0, 10, 10, 100, 100, 400, 400, 700, 2_000)
"""The possible durations of a query. The longest exceeds the query's timeout."""

CURRENT: Final = "a parallel query sees all acknowledged rows"
COMMITTED: Final = "a parallel query sees only committed rows"
ONE_STATE: Final = "a parallel query sees one state"

FAILURES: Final = (NodeStopped, NotAppended, NotYet, OutcomeUnknown, Unavailable)


class Lines(SqliteMachine):
    """A table of numbers that each migration renames, with a slow report that must see only one state.

    pause: lets simulated time pass within a query.
    """

    tables = "CREATE TABLE lines_1 (number)"

    def __init__(self, pause: Callable[[int], None]) -> None:
        self._pause = pause

    def _add(self, number: int) -> None:
        self.db.execute(f"INSERT INTO lines_{self.version} VALUES (?)", (number,))

    def _numbers(self) -> list[int]:
        return [row[0] for row in self.db.execute(f"SELECT * FROM lines_{self.version} ORDER BY rowid")]

    def _report(self, pause_ms: int, count_min: int) -> list[int]:
        before = self.version, self._numbers()
        if pause_ms:
            self._pause(pause_ms * MS)
        numbers = self._numbers()
        assert (self.version, numbers) == before, ONE_STATE
        if len(numbers) < count_min:
            raise NotYet("there are fewer lines")
        return numbers


class AppliedLines(Lines):
    query_threads = 3

    def apply(self, number: int) -> None:
        self._add(number)

    def query(self, request: tuple[int, int]) -> list[int]:
        return self._report(*request)


def release_of(kind: type[Lines], version: int) -> type[Lines]:
    scripts = {each: f"ALTER TABLE lines_{each - 1} RENAME TO lines_{each}" for each in range(2, version + 1)}
    return type(kind.__name__, (kind,), {"migrations": scripts})


class ReportedCluster:
    """A simulated run that checks slow SQLite queries. It depends only on the seed.

    counts: the numbers of successful writes, reads and events.
    """

    def __init__(self, seed: int) -> None:
        settings = Settings(segment_bytes=SEGMENT_BYTES, election_min_s=0.5, election_max_s=1.0)
        self.world = world = World(seed, settings=settings, machine=self._new_machine)
        self.counts: Final = Counter[str]()
        self._sleepers = world.sleepers = Sleepers(world.loop)
        self._rng = world.fork()
        self._version = 1
        self._last_number = 0
        self._acknowledged: set[int] = set()
        self._answers: list[list[int]] = []
        self._is_over = False
        for host in world.hosts.values():
            host.machine_delay_ns = pick(self._rng, ((1_000, 20_000), (MS, 40 * MS), (20 * MS, S // 10)))

    def run(self) -> None:
        """Run the clients and the events, and check the answers.

        Raises AssertionError for a wrong answer, and QueryFailed for an error within a query.
        """
        self.world.run(self._play)

    def _new_machine(self) -> Any:
        return release_of(AppliedLines, self._version)(self._sleepers.sleep)

    async def _play(self, world: World) -> None:
        await world.start_all()
        await world.elected()
        clients = [world.task(self._client(world.fork())) for _ in range(CLIENTS)]
        events = self._events()
        while events:
            await world.sleep(self._rng.random())
            await events.pop(pick(self._rng, range(len(events))))()
        self._is_over = True
        await asyncio.gather(*clients)
        await self._check()

    async def _check(self) -> None:
        for host in self.world.hosts.values():
            numbers = await self._report(host, 0, 0, timeout_s=SETTLES_S)
            assert self._acknowledged.issubset(numbers), f"{CURRENT}: node {host.id} has {numbers}"
            for answer in self._answers:
                assert answer == numbers[: len(answer)], f"{COMMITTED}: {answer} instead of {numbers}"

    # -- events

    def _events(self) -> list[Callable[[], Awaitable[None]]]:
        return [self._migrate, self._repair, self._depose, self._crash]

    async def _migrate(self) -> None:
        self._version += 1
        hosts = self.world.hosts.values()
        for host in hosts:
            await host.stop()
            await host.start()
            await self.world.elected()
        machines = [cast(Lines, host.machine) for host in hosts]
        await self.world.until(lambda: all(each.applied_version() == self._version for each in machines))

    async def _repair(self) -> None:
        host = pick(self._rng, list(self.world.hosts.values()))
        with suppress(RepairFailed):
            await host.running.repair(pick(self._rng, [id for id in self.world.hosts if id != host.id]))
            self.counts["restored"] += 1

    async def _depose(self) -> None:
        """Isolate the leader, and check that its queries do not see a command that it accepts but cannot commit."""
        leader = await self.world.elected()
        # The stale read below is possible only after an earlier read.
        await self._report(leader, 0, 0, timeout_s=SETTLES_S)
        self.world.isolate(leader.id)
        last_number = self._last_number
        write = self.world.task(run_inside(leader, partial(self._write, leader), POLL_S))
        await self.world.sleep(0.3)
        with suppress(*FAILURES):
            numbers = await self._report(leader, 0, 0, read=Stale(SETTLES_S), timeout_s=TIMEOUT_S)
            assert max(numbers, default=0) <= last_number, f"{COMMITTED}: {numbers} after {last_number}"
        await self.world.until(lambda: self.world.leader() not in (None, leader))
        self.world.heal()
        await write

    async def _crash(self) -> None:
        host = pick(self._rng, list(self.world.hosts.values()))
        host.lose_power()
        await self.world.sleep(self._rng.random())
        await host.start()

    # -- clients

    def _add(self, host: Host, number: int) -> Awaitable[None]:
        return host.running.apply(number, timeout_s=TIMEOUT_S)

    def _report(self, host: Host, pause_ms: int, count_min: int, **options: Any) -> Awaitable[list[int]]:
        return host.running.query((pause_ms, count_min), **options)

    async def _client(self, rng: random.Random) -> None:
        while not self._is_over:
            if rng.random() < 0.4 and (host := self.world.any_member(rng)) is not None:
                await run_inside(host, partial(self._write, host), POLL_S)
            if (host := self.world.any_member(rng)) is not None:
                await run_inside(host, partial(self._read, host, rng), POLL_S)
            await self.world.sleep(0.2 * rng.random())

    async def _write(self, host: Host) -> None:
        self._last_number = number = self._last_number + 1
        with suppress(*FAILURES):
            await self._add(host, number)
            self._acknowledged.add(number)
            self.counts["written"] += 1

    async def _read(self, host: Host, rng: random.Random) -> None:
        is_stale = rng.random() < 0.2
        before = self._acknowledged.copy()
        count_min = len(before) + 1 if rng.random() < 0.1 else 0
        read = Stale(SETTLES_S) if is_stale else None
        with suppress(*FAILURES):
            numbers = await self._report(
                host, pick(rng, PAUSES_MS), count_min, read=read, timeout_s=TIMEOUT_S
            )
            if not is_stale:
                assert before.issubset(numbers), (
                    f"{CURRENT}: {sorted(before.difference(numbers))} are missing"
                )
                self._acknowledged.update(numbers)
            self._answers.append(numbers)
            self.counts["read"] += 1
