"""`Runner`: runs the jobs of a leader, most of them in a thread."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ....errors import CommandInterrupted, LocalFailure
from ....machines.transactions.running import CurrentCall
from ....ports import CallThreads
from ...host.naming import Activity
from ...host.supervisor import SupervisedCall, Terms
from ..replica.context import Context
from .job import Job
from .waiting import Failure

ABANDONED_MAX: Final = 16
"""The node stops if more abandoned commands than this do not end."""


class Runner:
    """One job at a time counts. An abandoned one keeps its thread until it ends, and the next job gets another.

    on_end: the job has ended after `run` had returned. on_timeout: it was abandoned, and its current call must fail.
    on_slow: gets the name and the duration of a slow command.
    """

    def __init__(
        self,
        context: Context,
        threads: CallThreads,
        on_end: Callable[[], None],
        on_timeout: Callable[[Failure], None],
        on_slow: Callable[[str, int], None],
    ) -> None:
        self._context, self._clock, self._threads = context, context.clock, threads
        self._on_end, self._on_timeout, self._on_slow = on_end, on_timeout, on_slow
        self._current: SupervisedCall | None = None
        self._abandoned: Final[list[SupervisedCall]] = []

    @property
    def is_running(self) -> bool:
        return self._current is not None

    @property
    def running_ns(self) -> int:
        return 0 if self._current is None else self._current.age_ns

    def run(self, job: Job) -> None:
        """Begin a job. Usually it has ended when this returns."""
        if job.is_short:
            began_ns = self._clock.awake_ns()
            self._run_here(job)
            self._finish(job, self._clock.awake_ns() - began_ns)
        elif (call := SupervisedCall(self._context.supervisor, job.blocked)).run(job):
            self._finish(job, call.age_ns)
        else:
            self._current, index = call, self._context.raft.log.last_index
            call.watch(
                Terms(
                    lambda: Activity("command at the leader", job.name, index),
                    self._context.settings.command_timeout_ns,
                    partial(self._timed_out, job),
                    partial(self._ended, job, call),
                )
            )

    def _run_here(self, job: Job) -> None:
        long_calls = self._context.applier.long_calls
        long_calls.turns, long_calls.job = long_calls.turns + 1, job
        try:
            with CurrentCall():
                self._threads.run_here(job)
        finally:
            long_calls.job = None

    def abandon(self) -> None:
        """Give up the current job, and do not wait for it."""
        if (call := self._current) is not None:
            self._current = None
            self._abandoned.append(call)
            call.abandon()
            self._context.supervisor.attempts.end()
            if len(self._abandoned) > ABANDONED_MAX:
                why = f"{len(self._abandoned)} abandoned commands have not ended, the first in "
                self._context.fail(LocalFailure(why + self._abandoned[0].place()))

    def _finish(self, job: Job, duration_ns: int) -> None:
        if job.error is not None:
            raise job.error
        for warning in job.warnings:
            warning(self._context.applier.warn)
        self._on_slow(job.name, duration_ns)

    def _ended(self, job: Job, call: SupervisedCall) -> None:
        if call is self._current:
            self._current = None
            self._finish(job, call.age_ns)
            self._on_end()
        else:
            self._abandoned.remove(call)

    def _timed_out(self, job: Job, place: str) -> None:
        name, limit_s = job.name, self._context.settings.command_timeout_s
        self._context.log("error", "command_interrupted", call=name, duration_s=limit_s, place=place)
        error = CommandInterrupted(
            f"{name} did not end within {limit_s:g} s, and had no effect: {place}; do the work in smaller commands, "
            "or raise Settings.command_timeout_s"
        )
        failure = Failure(error, job.timer)
        self.abandon()
        self._on_timeout(failure)
