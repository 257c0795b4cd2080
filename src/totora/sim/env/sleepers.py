"""`Sleepers`: lets a command take simulated time in the middle of a job, while its node continues.

Each job gets a real thread, because its stack must be kept. That thread and the event loop never run at the same time, so a
seed still replays the run. The guard for determinism does not see these threads.
"""

from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Final

from ...ports import CallInterrupted
from .clock import VirtualLoop
from .gate import Gate


class Sleepers:
    """Runs the jobs of all nodes in real threads, one at a time, so that they can sleep in simulated time."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop: Final = loop
        self._paused: Final = SimpleQueue[tuple[int, SimpleQueue[None]] | None]()
        """The queue through which the running job gives control back to the event loop.

        An item is the duration of the job's sleep with the queue that wakes it, or None if the job has ended.
        """
        self._sleeping: Final[dict[Thread, SimpleQueue[None]]] = {}

    def run(self, job: Callable[[], None], gate: Gate, on_end: Callable[[], None]) -> bool:
        """Run a job until it ends or sleeps, and return whether it has ended.

        on_end: called at the end of a job that has slept.
        """

        def work() -> None:
            try:
                job()
            except CallInterrupted:
                pass  # The node has abandoned the job.
            finally:
                self._paused.put(None)

        def has_ended() -> bool:
            if (duration_ns := self._wait_for(thread)) is not None:
                self._loop.call_later_ns(duration_ns, partial(gate.enter, wake))
            return duration_ns is None

        def wake() -> None:
            self._sleeping.pop(thread).put(None)
            if has_ended():
                on_end()

        thread = Thread(target=copy_context().run, args=(work,), name="totora-simulated-call", daemon=True)
        thread.start()
        return has_ended()

    def sleep(self, duration_ns: int) -> None:
        """Block the calling job for this simulated time, or until the end of the run."""
        alarm = SimpleQueue[None]()
        self._paused.put((duration_ns, alarm))
        alarm.get()

    def _wait_for(self, thread: Thread) -> int | None:
        if (paused := self._paused.get()) is None:
            thread.join()
            return None
        duration_ns, self._sleeping[thread] = paused
        return duration_ns

    def close(self) -> None:
        """Let all jobs end, also those of crashed nodes."""
        while self._sleeping:
            thread, alarm = self._sleeping.popitem()
            alarm.put(None)
            self._wait_for(thread)
