"""`Schedules`: the periods of repeating timers, and the timers that have failed (docs/design/timers.md).

They are an object of their own, so that the state of `Timers` stays that of earlier releases.
"""

from __future__ import annotations

from heapq import nsmallest
from typing import ClassVar, Final

import msgspec

from ...core.rules import Rule
from ...wire.texts import escaped
from ..store.changes import TimerFailed
from ..store.containers.backlog import Backlog
from ..transactions.running import require_moment
from .metadata import group_of, name_of_call
from .replicated import Replicated, command, query

SCHEDULES: Final = "(schedules)"
"""The name of the object. No class can have it."""

FAILED_MAX: Final = 10_000
ERROR_CHARACTERS_MAX: Final = 500
PAGE_MAX: Final = 50


class Failure(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The last failed run of a timer."""

    call: bytes
    error: str
    time_ns: int


def failure_of(id: int, call: bytes, error: str) -> TimerFailed:
    return TimerFailed(id, call, escaped(error[:ERROR_CHARACTERS_MAX]))


class Schedules(Replicated):
    """Commands cannot read the failures, so every node executes `retry` and `discard` itself.

    periods: in nanoseconds, by the ID of a pending timer.
    failed_runs, failures: by the ID that the timer had. The latest failure comes last.
    dropped: the number of failures that `FAILED_MAX` has removed since there were none.
    """

    __totora_uncompared__: ClassVar[tuple[str, ...]] = ("failures",)

    periods: Backlog[int, int]
    failed_runs: dict[int, int]
    failures: Backlog[int, Failure]
    dropped: int

    def __init__(self) -> None:
        super().__init__(SCHEDULES)

    def keep(self, failed: TimerFailed, now_ns: int) -> None:
        group_of(self).depend_on(Rule.SCHEDULES)
        self.failed_runs[failed.id] = self.failed_runs.pop(failed.id, 0) + 1
        self.failures[failed.id] = Failure(failed.call, failed.error, now_ns)
        if len(self.failed_runs) > FAILED_MAX:
            self.remove(next(iter(self.failed_runs)))
            self.dropped += 1

    def remove(self, id: int) -> bool:
        was_kept = self.failed_runs.pop(id, None) is not None
        self.failures.pop(id, None)
        if not self.failed_runs:
            self.dropped = 0
        return was_kept

    def describe(self) -> str | None:
        """A sentence for the status; None: no failure is kept."""
        if not (count := len(self.failed_runs)):
            return None
        last = self.failures[next(reversed(self.failed_runs))]
        dropped = f" (and {self.dropped:,} that are no longer kept)" if self.dropped else ""
        which = "the timer" if count == 1 else f"{count:,} timers have failed{dropped}, and the last one"
        return f"{which} for {name_of_call(last.call)} raised {last.error}: see `totora failed-timers`"

    @query
    def page(self, after: int) -> list[tuple[int, int, Failure]]:
        """The next failures in the order of their IDs, each with its ID and its number of failed runs."""
        ids = nsmallest(PAGE_MAX, (id for id in self.failed_runs if id > after))
        return [(id, self.failed_runs[id], self.failures[id]) for id in ids]

    @command
    def retry(self, id: int) -> bool:
        """Replace a failure with a new timer that is due. Returns whether it was kept."""
        if id in self.failures:
            timers, moment = group_of(self).objects["(timers)"], require_moment("a retry")
            new = timers.add(moment, timers.read_time(moment), call := self.failures[id].call, is_own=True)
            group_of(self).objects["(timer types)"].copy(id, new, call)
        return self.remove(id)

    @command
    def discard(self, id: int) -> bool:
        """Returns whether the failure was kept."""
        return self.remove(id)
