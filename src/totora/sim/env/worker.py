"""`VirtualWorker`: a simulated worker thread. Its jobs take simulated time, while the event loop continues."""

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from ...types import Random
from .clock import VirtualLoop
from .gate import Gate
from .sampling import between

_Done = Callable[[Any, BaseException | None], None]

WORK_NS: Final = (50_000, 500_000)
"""The default minimum and maximum duration of a job."""


class VirtualWorker:
    """A simulated worker thread (`ports.Worker`) that executes one job at a time, in order.

    delay_ns: the minimum and maximum duration of a job. It may be changed at any time.
    bytes_per_s: the speed of the disk, which also limits jobs. With a low speed, a small file takes as long as a large one.
        None: no limit.
    moved_bytes: returns the number of bytes that were read and written so far.
    stalled: while this is True, no job begins. `stall` and `resume` set it.

    The work of a job happens at one instant within its duration. So if the node crashes during a job, the work is either done or
    not begun, and `done` is not called.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        random: Random,
        gate: Gate | None = None,
        *,
        delay_ns: tuple[int, int] = WORK_NS,
        bytes_per_s: int | None = None,
        moved_bytes: Callable[[], int] = lambda: 0,
    ) -> None:
        self._loop = loop
        self._random = random
        self._gate = gate or Gate()
        self._jobs: deque[tuple[Callable[[], Any], _Done]] = deque()
        self._busy = False
        self._closed = False
        self.delay_ns = delay_ns
        self.bytes_per_s = bytes_per_s
        self._moved_bytes = moved_bytes
        self.stalled = False
        self._extra_ns = 0
        """The time that is added to the duration of the current job."""

    def submit[T](self, job: Callable[[], T], done: Callable[[T | None, BaseException | None], None]) -> None:
        if self._gate.crashed:
            return
        if self._closed:
            self._loop.call_later_ns(0, lambda: done(None, RuntimeError("the worker is closed")))
            return
        self._jobs.append((job, done))
        self._next()

    def close(self) -> None:
        """Accept no more jobs. Jobs that were submitted are finished, and their `done` is called."""
        self._closed = True

    def stall(self) -> None:
        """Simulate a disk that hangs: the current job ends, but no other begins."""
        self.stalled = True

    def resume(self) -> None:
        self.stalled = False
        self._next()

    @property
    def is_idle(self) -> bool:
        """Whether no job runs or waits."""
        return not self._busy and not self._jobs

    def _next(self) -> None:
        if self._busy or self.stalled or not self._jobs:
            return
        self._busy = True
        job, done = self._jobs.popleft()
        takes_ns = between(self._random, *self.delay_ns)
        works_at = self._loop.now_ns + int(takes_ns * self._random.random())
        ends_at = self._loop.now_ns + takes_ns
        self._loop.call_at_ns(works_at, lambda: self._gate.enter(lambda: self._work(job, done, ends_at)))

    def _work(self, job: Callable[[], Any], done: _Done, ends_at: int) -> None:
        result, error, moved_before = None, None, self._moved_bytes()
        try:
            result = job()
        except BaseException as raised:
            error = raised
        ends_at, self._extra_ns = ends_at + self._extra_ns, 0
        if self.bytes_per_s is not None:
            moved_bytes = self._moved_bytes() - moved_before
            ends_at = max(ends_at, self._loop.now_ns + moved_bytes * 1_000_000_000 // self.bytes_per_s)
        self._loop.call_at_ns(ends_at, lambda: self._gate.enter(lambda: self._end(done, result, error)))

    def _end(self, done: _Done, result: object, error: BaseException | None) -> None:
        self._busy = False
        try:
            done(result, error)
        finally:
            self._next()
