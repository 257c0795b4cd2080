"""`Progress`: shows on stderr how far a long command is."""

import sys
import threading
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from typing import Final

EVERY_S: Final = 2.0


class Progress:
    """Prints a line when a step begins, and further ones while it lasts. Lines also suit the log of a service."""

    def __init__(self) -> None:
        self._step, self._done = "", ""
        self._began_s = self._printed_s = 0.0
        self._lock = threading.Lock()

    def __call__(self, step: str, done: float) -> None:
        """Report that the fraction `done` of a step is complete."""
        self._report(step, percent(done))

    def size(self, step: str, size_bytes: int) -> None:
        """Report how many bytes a step has processed, if its total is unknown."""
        self._report(step, mebibytes(size_bytes))

    @contextmanager
    def on_terminal(self, step: str = "", done: Callable[[], str] = str) -> Generator[None]:
        """Keep printing progress from another thread during the block, if stderr is a terminal.

        This is for code that cannot report by itself, such as one long call of SQLite.

        step: the name of the step, until the block reports another. It is printed only if the step takes long.
        done: returns a text that says how far the step is. The other thread calls it.
        """
        if not sys.stderr.isatty():
            yield
            return
        self._begin(step)
        ended = threading.Event()

        def repeat() -> None:
            while not ended.wait(EVERY_S):
                with self._lock, suppress(OSError):  # The command continues if its terminal is closed.
                    self._repeat(done() or self._done)

        thread = threading.Thread(target=repeat, name="totora-progress", daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()

    def _report(self, step: str, done: str) -> None:
        with self._lock:
            if step == self._step:
                self._done = done
                self._repeat(done)
            else:
                self._begin(step)
                print(step, file=sys.stderr, flush=True)

    def _begin(self, step: str) -> None:
        self._step, self._done = step, ""
        self._began_s = self._printed_s = time.monotonic()

    def _repeat(self, done: str) -> None:
        now_s = time.monotonic()
        if self._step and now_s - self._printed_s >= EVERY_S:
            self._printed_s = now_s
            done = done or f"{now_s - self._began_s:.0f} s so far"
            print(f"{self._step}: {done}", file=sys.stderr, flush=True)


def percent(fraction: float) -> str:
    return f"{min(fraction, 1):.0%}"


def mebibytes(size_bytes: int) -> str:
    return f"{size_bytes >> 20:,} MiB"
