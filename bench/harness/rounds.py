"""Repeats a round of a measurement if the host has withheld too much processor time from this virtual machine."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from bench.harness.output import emit

__all__ = ["ATTEMPTS_MAX", "REPEATS_SHARE_MAX", "STOLEN_SHARE_MAX", "undisturbed"]

STOLEN_SHARE_MAX: Final = 0.05
"""A round is disturbed if the steal time exceeds this share of the time of all cores."""

ATTEMPTS_MAX: Final = 3
REPEATS_SHARE_MAX: Final = 0.25
"""No round is repeated while the repetitions of a benchmark have taken more than this share of its other rounds' time."""

STAT: Final = Path("/proc/stat")


class Ticks(NamedTuple):
    """The time of all cores since the boot, and the part of it that the host has withheld."""

    total: int
    stolen: int

    @classmethod
    def now(cls) -> Ticks:
        # The eighth number is the steal time. The later ones are already included in earlier ones (proc_stat(5)).
        numbers = [int(word) for word in STAT.read_text().split()[1:9]]
        return cls(sum(numbers), numbers[7])

    def stolen_share_since(self, before: Ticks) -> float:
        # One tick may have been nearly complete before. It would be a large share of a short round.
        return max(0, self.stolen - before.stolen - 1) / max(1, self.total - before.total)


class Rounds:
    """The rounds of one benchmark, which share a limit for the time of their repetitions."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._first_attempts_s = self._repeats_s = 0.0

    def undisturbed[**P, T](self, measure: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
        """Call `measure` until a call is not disturbed or a limit is reached, and return the least disturbed result.

        The figures play no part in that choice. If the first call was disturbed, this prints a line with the number of
        repetitions, and with whether the result is still disturbed.
        """
        attempts: list[tuple[float, T]] = []
        while True:
            began_s, before = self._clock(), Ticks.now()
            result = measure(*arguments, **options)
            share = Ticks.now().stolen_share_since(before)
            if attempts:
                self._repeats_s += self._clock() - began_s
            else:
                self._first_attempts_s += self._clock() - began_s
            attempts.append((share, result))
            has_time = self._repeats_s <= REPEATS_SHARE_MAX * self._first_attempts_s
            if share <= STOLEN_SHARE_MAX or len(attempts) == ATTEMPTS_MAX or not has_time:
                break
        share, result = min(attempts, key=lambda attempt: attempt[0])
        if attempts[0][0] > STOLEN_SHARE_MAX:
            emit(repeats=len(attempts) - 1, is_disturbed=share > STOLEN_SHARE_MAX)
        return result


undisturbed: Final = Rounds().undisturbed
"""Each benchmark is a process of its own, so all rounds of this process share one limit."""
