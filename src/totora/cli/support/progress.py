"""`Progress`: shows on stderr how far a long command is."""

from __future__ import annotations

import sys
import time
from typing import Final

EVERY_S: Final = 2.0


class Progress:
    """Prints a line when a step begins, and further ones while it lasts. Lines also suit the log of a service."""

    def __init__(self) -> None:
        self._step, self._printed_s = "", 0.0

    def __call__(self, step: str, done: float) -> None:
        """done: the fraction of the step."""
        self._print(step, f"{min(done, 1):.0%}")

    def size(self, step: str, size_bytes: int) -> None:
        """For a step whose total is unknown."""
        self._print(step, f"{size_bytes >> 20:,} MiB")

    def _print(self, step: str, done: str) -> None:
        now_s = time.monotonic()
        if step != self._step or now_s - self._printed_s >= EVERY_S:
            print(f"{step}: {done}" if step == self._step else step, file=sys.stderr, flush=True)
            self._step, self._printed_s = step, now_s
