"""A simulated workload for slow queries: reports that take seconds, or outlast their timeout, while commands continue.

Each answer combines rows, the position of an event, the age of the log, and sometimes a plain object. They must all
belong to one state.
"""

import random
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, cast

from ...classes.declaring.replicated import Replicated
from ...classes.declaring.tables.table import Table
from ...classes.declaring.transactional import Transactional
from ...classes.objects import Objects
from ...errors import NodeStopped, NotAppended, NotYet, OutcomeUnknown, Unavailable
from ...objects.events import Events
from ...reasons import Reason, is_due_to
from ...state.machine.waking import not_yet, wake
from ...state.methods.method import command, query
from ...types import Entry, NodeId
from ..env.clock import MS, S
from ..env.gate import spend_command_time
from ..env.sampling import pick
from ..world import Host, World
from .callers import CallersWorkload, Turn

PAGES: Final = 8
TIMEOUT_S: Final = 3.0
DURATIONS_NS: Final = (0, 0, 0, 10 * MS, 200 * MS, 1 * S, 2500 * MS, 3_600 * S)
"""The possible durations of a query. The longest stands for a query that never ends."""


class Journal(Transactional):
    """A replicated object that counts lines in several ways. Its queries check that the counts belong to one state.

    ran: gets the number of each report that is executed.
    """

    __totora_like_user__ = True

    pages: Table[int, int]
    lines: int
    last_position: int
    last_age_ns: int
    written = Events(int, history=PAGES)

    def __init__(self, ran: Callable[[int], None]) -> None:
        self._ran = ran
        self.clerk: Clerk
        super().__init__()

    @command
    def write(self) -> int:
        self.lines += 1
        self.pages[self.lines % PAGES] = self.pages.get(self.lines % PAGES, 0) + 1
        self.last_position = self.written.emit(self.lines)
        self.last_age_ns = self.log_age_ns
        wake(self, "lines")
        return self.lines

    def _checked_lines(self) -> int:
        assert sum(self.pages.values()) == self.lines, "a query sees the rows of one state"
        assert self.written.position == self.last_position, "a query sees the events of the state of its rows"
        assert self.last_age_ns <= self.log_age_ns, "a query sees the rows of the time at which it began"
        return self.lines

    @query
    def report(self, number: int) -> int:
        self._ran(number)
        return self._checked_lines()

    @query
    def audit(self) -> int:
        assert self.clerk.count.direct() == self.lines, "a query sees plain objects in the state of its rows"
        return self._checked_lines()

    @query
    def reached(self, lines: int) -> int:
        if self._checked_lines() < lines:
            raise not_yet(self, "there are fewer lines", key="lines")
        return self.lines


class Clerk(Replicated):
    """A plain object through which all lines are written."""

    lines: int

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        super().__init__()

    @command
    def write(self) -> int:
        spend_command_time()
        self.lines += 1
        return self._journal.write.direct()

    @query
    def count(self) -> int:
        return self.lines


class _Machine(Objects):
    def __init__(self, ran: Callable[[int], None]) -> None:
        self.journal = Journal(ran)
        self.journal.clerk = self.clerk = Clerk(self.journal)
        super().__init__([self.journal, self.clerk])


class ReportsWorkload(CallersWorkload[_Machine]):
    """Clients that together send about `rate_per_s` commands and queries per second, if none is slow."""

    patience_s: float = TIMEOUT_S

    def __init__(self, world: World, *, clients: int = 12, rate_per_s: float = 5.0) -> None:
        self._runs: Counter[int] = Counter()
        self._acknowledged = self._last_number = 0
        super().__init__(world, clients, rate_per_s)
        world.settings = replace(world.settings, execute_on="all")
        for host in world.hosts.values():
            host.query_ns = partial(pick, world.fork(), DURATIONS_NS)

    def machine(self) -> _Machine:
        return _Machine(self.world.abort_on_error(self._ran))

    def _ran(self, number: int) -> None:
        self._runs[number] += 1
        assert self._runs[number] == 1, f"a slow query runs once: report {number}"

    def _new_handle(self) -> _Machine:
        return _Machine(lambda _: None)

    def _turn(self, rng: random.Random, handle: _Machine) -> Turn:
        return partial(self._call, self._choose(rng, handle))

    def _choose(self, rng: random.Random, handle: _Machine) -> Callable[[], Awaitable[int]]:
        self._last_number += 1
        journal, write = handle.journal, handle.clerk.write.using(timeout_s=TIMEOUT_S)
        report = partial(journal.report.using(timeout_s=TIMEOUT_S), self._last_number)
        reached = partial(journal.reached.using(timeout_s=TIMEOUT_S), self._acknowledged + 2)
        calls: Sequence[Callable[[], Awaitable[int]]] = (*[write] * 4, report, report, reached, reached)
        return journal.audit.using(timeout_s=TIMEOUT_S) if rng.random() < 0.05 else pick(rng, calls)

    async def _call(self, call: Callable[[], Awaitable[int]]) -> None:
        before = self._acknowledged
        try:
            lines = await call()
        except (NotAppended, OutcomeUnknown, NodeStopped, NotYet, Unavailable) as error:
            was_interrupted = is_due_to(error, Reason.QUERY_TIMEOUT)
            self.counts["interrupted" if was_interrupted else type(error).__name__] += 1
            return
        assert lines >= before, f"a call sees all acknowledged lines: {lines} instead of {before}"
        self._acknowledged = max(self._acknowledged, lines)
        self.counts["ok"] += 1

    def farewell(self, id: NodeId) -> Any:
        return Clerk.write.messages["Clerk.write"]()

    def check(self, log: Sequence[Entry[Any]], hosts: Sequence[Host]) -> None:
        found = {cast(_Machine, host.machine).clerk.lines for host in hosts}
        assert len(found) <= 1, f"all replicas have the same lines: {sorted(found)}"
        assert all(lines >= self._acknowledged for lines in found), "acknowledged lines are kept"
