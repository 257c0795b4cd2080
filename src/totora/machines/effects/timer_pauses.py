"""`TimerPauses`: timers that keep hitting the time limit run less and less often, because each run blocks all commands."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, NamedTuple, TypeAlias

from ..classes.timers import REPEATING_IDS

DOUBLINGS_MAX: Final = 6
"""The longest pause is 64 time limits, which is 53 minutes by default."""

STEP_LIMITS: Final = 4
"""A timer is postponed by at most so many time limits at once. So it runs soon when a corrected release leads."""

RECORDS_MAX: Final = 1_024
"""Beyond this, the oldest record is forgotten."""

POSTPONED_MAX: Final = 16_384
"""The planned times of so many postponed runs of repeating timers are kept."""

Key: TypeAlias = int | str
"""The ID of a repeating timer, or the name of a command for all its timers."""


class Record(NamedTuple):
    """interruptions: how many runs have hit the time limit. until_ns: the end of the pause after the last one."""

    command: str
    interruptions: int
    until_ns: int


class TimerPauses:
    """Only the leader knows them. Times are those of commands.

    The first interruption causes no pause, because it may be due to the arguments of one timer, or to a slow moment.

    records: a job changes them in its thread, so other threads read a copy.
    timed_out: the times of the timers whose arguments could not be checked within the time limit, by ID. These runs fail.
    unchecked: the timers of the latest round whose arguments were not checked, because they were paused.
    """

    def __init__(self, limit_ns: int) -> None:
        self._limit_ns: Final = limit_ns
        self.records: Final[dict[Key, Record]] = {}
        self.timed_out: dict[int, int] = {}
        self.unchecked: set[int] = set()
        self._planned_ns: Final[OrderedDict[tuple[int, int], int]] = OrderedDict()
        """By the ID and the new time. They stay after the run, because the leader may execute its entry again."""

    def is_paused(self, id: int, command: str, now_ns: int) -> bool:
        return self.postponed_to_ns(id, command, now_ns) is not None

    def postponed_to_ns(self, id: int, command: str, now_ns: int) -> int | None:
        """The new time of a timer that is due; None: it may run."""
        records = self.records.get(id), self.records.get(command)
        until_ns = max((each.until_ns for each in records if each is not None), default=0)
        if until_ns <= now_ns:
            return None
        return min(until_ns, now_ns + STEP_LIMITS * self._limit_ns)

    def planned_ns(self, id: int, due_ns: int) -> int:
        """The time that this run had before any pause. The next run of a repeating timer follows from it."""
        return self._planned_ns.get((id, due_ns), due_ns)

    def note_postponed(self, id: int, due_ns: int, new_ns: int) -> None:
        """A run of a repeating timer has got a new time."""
        self._planned_ns[id, new_ns] = self.planned_ns(id, due_ns)
        if len(self._planned_ns) > POSTPONED_MAX:
            self._planned_ns.popitem(last=False)

    def interrupted(self, id: int, command: str, now_ns: int) -> None:
        # A repeating timer counts for its command only once. So it does not pause the others, unless they hang too.
        if id not in self.records:
            self._count(command, command, now_ns)
        if id >= REPEATING_IDS:
            self._count(id, command, now_ns)

    def _count(self, key: Key, command: str, now_ns: int) -> None:
        former = self.records.pop(key, None)
        if former is None:
            self.records[key] = Record(command, 1, now_ns)
        else:
            interruptions = former.interruptions + 1
            self.records[key] = Record(command, interruptions, now_ns + self._pause_ns(interruptions))
        if len(self.records) > RECORDS_MAX:
            del self.records[next(iter(self.records))]

    def _pause_ns(self, interruptions: int) -> int:
        return self._limit_ns << min(interruptions, DOUBLINGS_MAX)

    def ended(self, id: int, command: str, now_ns: int) -> None:
        """A run has ended within the time limit.

        That alone proves little, because only some of the timers may hang. So a record stays until there has been no
        interruption for as long as the next pause would take.
        """
        for key in id, command:
            record = self.records.get(key)
            if record is not None and now_ns >= record.until_ns + self._pause_ns(record.interruptions + 1):
                del self.records[key]

    def forget_timer(self, id: int, command: str) -> None:
        """An operator has cancelled this timer. It may have been the last one of its command that hangs."""
        self.records.pop(id, None)
        self.records.pop(command, None)

    def forget_command(self, command: str) -> None:
        """An operator has cancelled all its timers."""
        for key, record in list(self.records.items()):
            if record.command == command:
                del self.records[key]

    def paused(self, now_ns: int) -> dict[Key, Record]:
        """Those that are paused. They count for one more time limit, because their next run has no outcome before that."""
        return {
            key: record
            for key, record in dict(self.records).items()
            if record.interruptions > 1 and now_ns < record.until_ns + self._limit_ns
        }
