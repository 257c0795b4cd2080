"""`Runner`: runs the jobs of a leader, most of them in a thread, and abandons a job at the time limit."""

from collections.abc import Callable
from functools import partial
from typing import Final

from ....errors import CommandInterrupted, LocalFailure
from ....ports import CallThreads
from ....raft.core.batch import Batch, Kind
from ....raft.core.roles import Leader
from ....state.apply.progress import SLOW_NS
from ....state.execution.deadlines import Deadlines
from ....state.execution.order import CallOrder
from ....state.execution.usage import Usage
from ....state.execution.work import Failure, Spent
from ....state.machine.moment import Moment
from ....state.replica.context import Context
from ....state.supervision.naming import Activity
from ....state.supervision.supervisor import ABANDONED_MAX, SupervisedCall, Terms
from ...objects import Objects
from ...transactions.running import CurrentCall
from .job import Job
from .short_commands import ShortCommands
from .stages import Executing

__totora_calls_user__ = True  # `place_in` looks for the user's line only inside the calls of this module.


class Runner:
    """Runs one `Job` at a time. An abandoned job keeps its thread until it ends, and the next job gets another.

    A job of short commands runs on the event loop, so it has no time limit and is never abandoned.

    order: learns how much time each client has used.
    on_end: the job has ended after `run` had returned.
    on_timeout: the job was abandoned at the time limit, and its current call must fail.
    on_slow: gets the name and the duration of a slow command.
    running: the job that counts, while it runs beside the event loop.
    began_ns: when the latest job began.
    """

    def __init__(
        self,
        context: Context,
        objects: Objects,
        threads: CallThreads,
        order: CallOrder,
        on_end: Callable[[], None],
        on_timeout: Callable[[Failure], None],
        on_slow: Callable[[str, int], None],
    ) -> None:
        self._context: Final = context
        self._clock: Final = context.clock
        self._threads: Final = threads
        self._order: Final = order
        self._on_end: Final = on_end
        self._on_timeout: Final = on_timeout
        self._on_slow: Final = on_slow
        self._short: Final = ShortCommands(objects)
        self._abandoned: Final[list[SupervisedCall]] = []
        self._moment: Moment | None = None
        self.deadlines: Final = Deadlines()
        self.usage: Final = Usage(context.raft.state.id)
        self.running: SupervisedCall | None = None
        self.began_ns = 0

    def run(self, stage: Executing, leader: Leader) -> None:
        """Begin a job for the calls of the group that have no effects yet. Usually it has ended when this returns."""
        names: set[str] = set()
        for work in stage.group:
            names |= work.names
        stage.is_short = self._short.include(names)
        self.began_ns = self._clock.now_ns()
        self._moment = self._next_moment(leader, self.began_ns)
        job = Job(
            stage.recorder,
            stage.group,
            self._moment,
            self._clock,
            self._context.supervisor.attempts,
            self.deadlines,
            began_ns=self.began_ns,
            is_short=stage.is_short,
        )
        if job.is_short:
            self._run_here(job)
        else:
            self._run_in_thread(job)

    def _next_moment(self, leader: Leader, now: int) -> Moment:
        """Build the `Moment` from which the next commands get their time and random numbers.

        A `Moment` needs a batch, but the leader executes commands before it appends them. So this makes up a batch
        header with the current time and the next index of the log, which is not above their real index.
        """
        raft = self._context.raft.state
        summary = raft.log.summary
        header = (
            *(0, 0, Kind.ENTRIES, summary.rules),
            # These fields give the stand-in batch a `versions_ahead` of 0, an empty body, and one entry.
            *(0, 0, 1),
            *(raft.current_term, raft.log.last_index + 1),
            # The batch belongs to no session.
            *(0, 0),
            *(now + leader.epoch_ns, summary.machine_version, leader.correction_s),
        )
        # Jobs may have the same time and index, and must still draw different random numbers.
        draws = 0 if self._moment is None else self._moment.draws
        return Moment(Batch(b"", header), self._context.engine.log_age_ns(now) or 0, draws)

    def _run_here(self, job: Job) -> None:
        began_ns = self._clock.awake_ns()
        # `long_calls` gets the job, so that it can name the command if that blocks the event loop.
        long_calls = self._context.applier.long_calls
        long_calls.turns += 1
        long_calls.job = job
        try:
            with CurrentCall():
                self._threads.run_here(job)
        finally:
            long_calls.job = None
        self._finish(job, self._clock.awake_ns() - began_ns)

    def _run_in_thread(self, job: Job) -> None:
        call = SupervisedCall(self._context.supervisor, job.blocked)
        has_ended = call.run(job)
        if has_ended:
            self._finish(job, call.age_ns)
            return
        self.running = call
        index = self._context.raft.log.last_index
        call.watch(
            Terms(
                activity=lambda: Activity("command at the leader", job.name, index),
                limit_ns=self._context.settings.command_timeout_ns,
                timed_out=partial(self._timed_out, job),
                ended=partial(self._ended, job, call),
            )
        )

    def abandon(self) -> None:
        """Give up the running job, and do not wait for it.

        Its thread goes on until its next access to the state raises.
        """
        call = self.running
        if call is None:
            return
        self.running = None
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
        ended_ns = self.began_ns + duration_ns
        self.deadlines.took(job.name, duration_ns, ended_ns)
        self._charge(job.spent, ended_ns)
        if duration_ns >= SLOW_NS:
            self._short.took_long(job.name)
            self._on_slow(job.name, duration_ns)

    def _charge(self, spent: list[Spent], now: int) -> None:
        for each in spent:
            self._order.charge(each.work.client, each.duration_ns, now)
            self.usage.add(each, now)

    def _ended(self, job: Job, call: SupervisedCall) -> None:
        if call is self.running:
            self.running = None
            self._finish(job, call.age_ns)
            self._on_end()
        else:  # Nothing of an abandoned job counts, not even its errors.
            self._abandoned.remove(call)

    def _timed_out(self, job: Job, line: str) -> None:
        """Abandon a job at the time limit, and report the failure of its call. `line` is where its thread is."""
        limit_s = self._context.settings.command_timeout_s
        name = job.name
        self._context.log("error", "command_interrupted", call=name, duration_s=limit_s, place=line)
        error = CommandInterrupted(
            f"{name} did not end within {limit_s:g} s, and had no effect: {line}; do the work in smaller commands, "
            "or raise Settings.command_timeout_s"
        )
        failure = Failure(error, job.timer)
        now = self._clock.now_ns()
        self._charge(job.spent_until(now), now)
        self.abandon()
        self._on_timeout(failure)
