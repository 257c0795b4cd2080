"""`Runner`: runs the jobs of a leader, most of them in a thread. It names a slow command, and ends one whose time is over."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from ....errors import CommandInterrupted, LocalFailure
from ....ports import CallThread, CallThreads, Timer
from ..apply.long_calls import Activity, Naming
from ..replica.context import Context
from .attempts import Attempts
from .job import Job
from .waiting import Failure

WAIT_NS: Final = 5_000_000
"""The event loop waits this long for a job. That costs less than a report of the thread, and the effects join the next write."""

TICK_NS: Final = 500_000_000
"""A job that goes on after its interruption is interrupted again at this interval."""

ABANDONED_MAX: Final = 16
"""The node stops if more threads than this do not end after their interruption."""


@dataclass(slots=True, eq=False)
class _Slow:
    """A job that runs beside the event loop. seen_ns: when the event loop last looked at it."""

    job: Job
    thread: CallThread
    began_ns: int
    seen_ns: int
    naming: Naming
    timer: Timer | None = None


class Runner:
    """One job at a time counts. An abandoned one keeps its thread until it ends, and the next job gets another.

    on_end: the job has ended after `run` had returned. on_timeout: it was abandoned, and its current call must fail.
    on_slow: gets the name and the duration of a slow command.
    """

    def __init__(
        self,
        context: Context,
        threads: CallThreads,
        attempts: Attempts,
        on_end: Callable[[], None],
        on_timeout: Callable[[Failure], None],
        on_slow: Callable[[str, int], None],
    ) -> None:
        self._context, self._clock, self._threads = context, context.clock, threads
        self._on_end, self._on_timeout, self._on_slow = on_end, on_timeout, on_slow
        self._attempts: Final = attempts
        self._look_ns: Final = context.settings.election_min_ns // 4
        self._thread: CallThread | None = None
        self._current: _Slow | None = None
        self._abandoned: Final[list[_Slow]] = []

    @property
    def is_running(self) -> bool:
        return self._current is not None

    @property
    def running_ns(self) -> int:
        return 0 if self._current is None else self._clock.awake_ns() - self._current.began_ns

    def run(self, job: Job) -> None:
        """Begin a job. Usually it has ended when this returns."""
        thread = self._thread = self._thread or self._threads.new()
        began_ns = self._clock.awake_ns()
        if job.is_short:
            self._run_here(job)
        if job.is_short or thread.run(job, WAIT_NS, partial(self._thread_ended, job)):
            self._note_block(job, began_ns)
            self._finish(job, began_ns)
        else:
            self._current = _Slow(
                job, thread, began_ns, self._note_block(job, began_ns), Naming(self._clock, self._context.log)
            )
            self._arm(self._current)

    def _run_here(self, job: Job) -> None:
        long_calls = self._context.applier.long_calls
        long_calls.turns, long_calls.job = long_calls.turns + 1, job
        try:
            self._threads.run_here(job)
        finally:
            long_calls.job = None

    def abandon(self) -> None:
        """Interrupt the current job, and do not wait for it."""
        if (slow := self._current) is not None:
            self._current = self._thread = None
            self._note_block(slow.job, slow.seen_ns)
            self._abandoned.append(slow)
            slow.job.end()
            slow.thread.interrupt()
            if len(self._abandoned) > ABANDONED_MAX:
                why = f"{len(self._abandoned)} commands did not end when they were interrupted, the first in "
                self._context.fail(LocalFailure(why + self._abandoned[0].thread.place()))

    def stop(self) -> None:
        """The node stops, and closes the threads."""
        for slow in filter(None, (self._current, *self._abandoned)):
            if slow.timer is not None:
                slow.timer.cancel()
        if self._current is not None:
            self._current.job.end()
        self._current = None

    def _note_block(self, job: Job, seen_ns: int) -> int:
        """Note the call if the event loop has missed several looks while the job ran. Returns the time of this look."""
        now_ns = self._clock.awake_ns()
        until_ns = now_ns if job.ended_ns is None else job.ended_ns
        if job.call is not None and until_ns - seen_ns >= 3 * self._look_ns:
            self._attempts.blocked(job.call)
        return now_ns

    def _finish(self, job: Job, began_ns: int) -> None:
        job.end()
        if job.error is not None:
            raise job.error
        for warning in job.warnings:
            warning(self._context.applier.warn)
        self._on_slow(job.name, self._clock.awake_ns() - began_ns)

    def _thread_ended(self, job: Job) -> None:
        job.unmark()
        self._context.guard(self._ended, job)

    def _ended(self, job: Job) -> None:
        slow = next(
            each for each in (self._current, *self._abandoned) if each is not None and each.job is job
        )
        if slow.timer is not None:
            slow.timer.cancel()
            slow.timer = None  # It refers to the job, and so to all its effects.
        if slow is self._current:
            self._current = None
            self._note_block(job, slow.seen_ns)
            self._finish(job, slow.began_ns)
            self._on_end()
        else:
            self._abandoned.remove(slow)
            slow.thread.close()

    def _arm(self, slow: _Slow) -> None:
        wait_ns = (
            TICK_NS if slow is not self._current else max(0, min(TICK_NS, self._look_ns, self._left_ns(slow)))
        )
        slow.timer = self._clock.call_at(
            self._clock.now_ns() + wait_ns, partial(self._context.guard, self._tick, slow)
        )

    def _left_ns(self, slow: _Slow) -> int:
        return slow.began_ns + self._context.settings.command_timeout_ns - self._clock.awake_ns()

    def _tick(self, slow: _Slow) -> None:
        name = slow.job.name
        if slow is not self._current:
            slow.thread.interrupt()
        elif self._left_ns(slow) <= 0:
            self._time_out(slow, name)
        else:
            slow.seen_ns = self._note_block(slow.job, slow.seen_ns)
        if slow.naming.is_due:
            activity = Activity("command at the leader", name, self._context.raft.log.last_index)
            slow.naming.report(activity, slow.thread.place())
        self._arm(slow)

    def _time_out(self, slow: _Slow, name: str) -> None:
        place, limit_s = slow.thread.place(), self._context.settings.command_timeout_s
        self._context.log("error", "command_interrupted", call=name, duration_s=limit_s, place=place)
        error = CommandInterrupted(
            f"{name} did not end within {limit_s:g} s, and had no effect: {place}; do the work in smaller commands, "
            "or raise Settings.command_timeout_s"
        )
        failure = Failure(error, slow.job.timer)
        self.abandon()
        self._on_timeout(failure)
