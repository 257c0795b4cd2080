"""A thread that writes one thing after the other while the servers fail."""

import threading
from collections.abc import Callable
from typing import Self

from support.waiting import eventually_in_thread

__all__ = ["Writer"]

PAUSE_S = 0.1
"""Without a pause, failing writes would take the processor from the servers that are recovering."""


class Writer(threading.Thread):
    """Calls `write` with 1, 2, 3 and so on, and remembers the numbers for which it returned true: these are acknowledged."""

    def __init__(self, write: Callable[[int], bool]) -> None:
        super().__init__()
        self.acknowledged: set[int] = set()
        self._write = write
        self._stopping = threading.Event()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self.join()

    def run(self) -> None:
        number = 0
        while not self._stopping.wait(PAUSE_S):
            number += 1
            if self._write(number):
                self.acknowledged.add(number)

    def wait_for_more(self, count: int) -> None:
        """Wait until so many more writes are acknowledged."""
        goal = len(self.acknowledged) + count
        eventually_in_thread("writes are acknowledged", lambda: len(self.acknowledged) >= goal)
