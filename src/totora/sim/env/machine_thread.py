"""`VirtualMachineThread`: the simulated thread of a stored machine."""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Generic, TypeVar

from ...ports import Random
from .clock import VirtualLoop
from .gate import Gate
from .machine_files import MachineFiles
from .worker import VirtualWorker

T = TypeVar("T")


class _Job(Generic[T]):
    """A job that may run before its turn."""

    def __init__(self, work: Callable[[], T]) -> None:
        self._work = work
        self._outcome: tuple[T] | BaseException | None = None

    def run(self) -> None:
        try:
            self._outcome = (self._work(),)
        except BaseException as error:
            self._outcome = error

    def result(self) -> T:
        if isinstance(self._outcome, BaseException):
            raise self._outcome
        assert self._outcome is not None, "the job has run"
        return self._outcome[0]


class VirtualMachineThread(VirtualWorker):
    """`ports.MachineThread`. files: those of the machine, which a power failure can take back to the end of any job."""

    def __init__(self, loop: VirtualLoop, random: Random, gate: Gate, files: MachineFiles) -> None:
        super().__init__(loop, random, gate)
        self._files = files
        self._not_run: deque[_Job[Any]] = deque()
        self._was_called = False
        self.is_in_job = False

    @property
    def is_in_use(self) -> bool:
        """Whether a node has opened a machine, and has not come to close it."""
        return self._was_called and not self._closed

    def close(self) -> None:
        if not self._gate.crashed:
            super().close()

    def submit(self, job: Callable[[], T], done: Callable[[T | None, BaseException | None], None]) -> None:
        queued = _Job(partial(self._as_job, job))
        self._not_run.append(queued)

        def work() -> T:
            if queued in self._not_run:
                self._run_next()
                self._files.may_keep()
            return queued.result()

        super().submit(work, done)

    def spend(self, duration_ns: int) -> None:
        """In a submitted job: let this time pass for it alone. It does its remaining work at once, and reports later."""
        self._loop.spend(duration_ns)
        self._extra_ns += duration_ns

    def _as_job(self, job: Callable[[], T]) -> T:
        self.is_in_job = True
        try:
            return job()
        finally:
            self.is_in_job = False

    def _run_next(self) -> None:
        extra_before_ns = self._extra_ns
        self._not_run.popleft().run()
        self._loop.now_ns -= self._extra_ns - extra_before_ns  # Nothing else has seen the later time.

    def call(self, job: Callable[[], T]) -> T:
        """The job of another worker happens at one instant. So the submitted jobs run now, and report later."""
        while self._not_run and not self._gate.crashed:
            self._run_next()
        if self._gate.crashed:
            raise OSError(errno.EIO, "the machine is down")
        self._was_called = True
        result = self._as_job(job)
        self._files.synced()  # These jobs open, restore and close the machine.
        return result
