"""`HeldTimers`: hides the due timers that are paused or wait for a stuck check, so that the others pass them.

The leader logs nothing about that, so they keep their times, and a new leader runs them at once.

A repeating timer is paused alone while no other timer of its command hangs. The timers of a paused command keep their
order. Only a leader that executes commands pauses timers. Decoding the arguments of a timer has the same time limit as
its run, and counts in the same way. Timers of other commands wait for that for about a second at most.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Final

from ...declaring.timers import Timers
from ...effects.timer_pauses import Key, TimerPauses

STEP_MAX: Final = 4_096
"""The maximum number of timers that are hidden or shown in one iteration of the event loop."""


class HeldTimers:
    """Hides due timers from the leader while they have to wait.

    They keep their times, and so their order. The log and the other nodes know nothing of this.
    """

    def __init__(self, timers: Timers, pauses: TimerPauses) -> None:
        self._timers: Final = timers
        self._pauses: Final = pauses
        self._reasons: Final[set[Key]] = set()
        """The names of the commands whose due timers may be held back now, and the IDs of paused repeating timers."""

    @property
    def has_hidden(self) -> bool:
        return bool(self._reasons)

    def first_end_ns(self) -> int | None:
        """Return when the first pause of hidden timers ends, or None if no pause hides any."""
        records = map(self._pauses.records.get, self._reasons)
        return min((each.until_ns for each in records if each is not None), default=None)

    def review(self, now_ns: int, stuck_commands: Iterable[str]) -> bool:
        """Decide which timers must not fire in the next round, and make all others visible again.

        Returns False if it must be called again before that round.
        """
        held = frozenset((*self._pauses.ends_ns(now_ns), *stuck_commands))
        self._pauses.held = held
        room = STEP_MAX
        for reason in self._reasons - held:
            ids = list(islice(self._timers.held_for(reason), room))
            for id in ids:
                self._timers.try_again(id)
            room -= len(ids)
            if not room:
                return False
            self._reasons.remove(reason)
        return True

    def due(self, now_ns: int, count_max: int) -> list[tuple[int, str]]:
        """Return the first due timers that are not held, and hide the held ones among them.

        Even after an empty result, further due timers may follow those that were just hidden.
        """
        if not self._pauses.held:
            return self._timers.due(now_ns, count_max)
        due: list[tuple[int, str]] = []
        for id, command in self._timers.due(now_ns, count_max + STEP_MAX):
            reason = self._pauses.reason_to_hold(id, command)
            if reason is None:
                due.append((id, command))
            else:
                self._timers.hold(id, reason)
                self._reasons.add(reason)
        return due[:count_max]
