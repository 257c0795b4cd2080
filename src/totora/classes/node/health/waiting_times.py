"""`WaitingTimes`: measures for how long the jobs of a queue have waited, because jobs store no time."""

from bisect import bisect_right
from operator import itemgetter
from typing import Final

from ....ports import Clock
from ...store.containers.backlog import Backlog

MARKS_MAX: Final = 1_024
SPACING_NS: Final = 1_000_000_000
"""The resolution of the waiting times of jobs: those that arrive this soon after a recorded one share its time."""


class WaitingTimes:
    """Estimates for how long the items of a `Backlog` have waited, from one arrival time for each run of items.

    A result is too long by at most a second plus about 1 % of the longest wait so far.
    """

    def __init__(self) -> None:
        self._fifo: Backlog[int, None] | None = None
        self._end = 0
        self._marks: list[tuple[int, int]] = []
        """For each run of jobs that arrived at about the same time: how many were ever added before it, and when."""

    def note(self, fifo: Backlog[int, None], clock: Clock) -> None:
        """Record the arrival of new items. A restored state has another `Backlog`, whose items all count as new."""
        if fifo is not self._fifo:
            self._fifo, self._end, self._marks = fifo, 0, []
        start, self._end = self._end, fifo.popped + len(fifo)
        if start == self._end:
            return
        now_ns = clock.now_ns()
        if fifo.popped >= start:
            self._marks = [(start, now_ns)]
        elif now_ns - self._marks[-1][1] >= SPACING_NS:
            self._marks.append((start, now_ns))
            if len(self._marks) > MARKS_MAX:
                self._marks = _thinned(self._marks[_run_of(self._marks, fifo.popped) :])

    def longest_ns(self, fifo: Backlog[int, None], now_ns: int) -> int:
        """Return how long the first item has waited, or 0 if there is none.

        This changes nothing, so any thread may call it.
        """
        marks = self._marks
        if fifo is not self._fifo or fifo.popped >= self._end or not marks:
            return 0
        return max(0, now_ns - marks[_run_of(marks, fifo.popped)][1])


def _run_of(marks: list[tuple[int, int]], position: int) -> int:
    return max(0, bisect_right(marks, position, key=itemgetter(0)) - 1)


def _thinned(marks: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Thin out the arrival times to at most about half of `MARKS_MAX`, keeping the first one."""
    spacing_ns, kept = (marks[-1][1] - marks[0][1]) // (MARKS_MAX // 2), marks[:1]
    for mark in marks[1:]:
        if mark[1] - kept[-1][1] >= spacing_ns:
            kept.append(mark)
    return kept
