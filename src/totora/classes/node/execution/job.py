"""`Job`: executes the calls that the leader has chosen, for one short stretch of time."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ....errors import CommandInterrupted
from ....ports import Clock
from ....state.execution.deadlines import Deadlines
from ....state.execution.work import Spent, Work
from ....state.machine.moment import Moment
from ....state.supervision.attempts import Attempts, Call, why_blocking
from ...caller.execution import Execution
from ...effects.leader_state import EFFECTS_BYTES_MAX
from ...effects.recorder import Recorder, TimerSuspected
from ...transactions.running import CurrentCall
from ..user_code.passive import passive_error

SLICE_NS: Final = 2_500_000
"""How long one `Job` keeps beginning further calls.

Afterwards the finished calls are appended, and the next calls get a new timestamp.
"""

ROUND_NS: Final = 500_000_000
"""A proposal of timers begins no further timer after this time.

The rest stay due, so that progress is committed and other commands run in between.
"""


class Job:
    """Executes calls in their order. Their effects go only to its recorder's state, and to the lists of items that it
    began with.

    So the event loop can abandon it at any time, even if it never ends. Until then, it also sets `Work.began_ns`, notes
    each call in `Attempts`, and counts the late ones.

    began_ns: the present time.
    warnings: the warnings that the event loop must log.
    name, timer: the name of the current command, and the timer that has called it, or 0.
    call: the identity of that command, or None if it has begun none.
    error: a fault of the node itself, which must stop it.
    is_short: it runs on the event loop.
    spent: the durations of the calls that have ended.
    """

    def __init__(
        self,
        recorder: Recorder,
        works: Sequence[Work],
        moment: Moment,
        clock: Clock,
        attempts: Attempts,
        deadlines: Deadlines,
        *,
        began_ns: int,
        is_short: bool,
    ) -> None:
        self.is_short: Final = is_short
        self._recorder: Final = recorder
        self._moment: Final = moment
        self._clock: Final = clock
        self._attempts: Final = attempts
        self._deadlines: Final = deadlines
        # The event loop may change the group, and replace `Work.items`, while the job runs in its thread.
        self._works: Final[list[tuple[Work, list[bytes]]]] = []
        for work in works:
            self._works.append((work, work.items))
        self.warnings: Final[list[Callable[[Callable[..., None]], None]]] = []
        self.error: Exception | None = None
        self.spent: Final[list[Spent]] = []

        # Durations are times of `awake_ns`, and deadlines are times of `now_ns`. Each call reads only the first clock.
        self._awake_ns = 0
        self._offset_ns = 0

        # The following attributes describe the call that is being executed.
        self._work = works[0]
        self._position = 0
        self._began_ns = began_ns
        self._command = ""
        self.name = "a command"
        self.timer = 0
        self.call: Call | None = None

    def __call__(self) -> None:
        with Execution(self._warn) as execution:
            execution.rules = self._moment.batch.rules
            execution.moment = self._moment
            execution.group = self._recorder.state.program.group
            try:
                self._execute(execution.call)
                # Record that no call is running any more, unless the event loop has given up on this job.
                # In that case, `Attempts` may already track a call of a later job.
                if not (self.is_short or execution.call.is_expired):
                    self._attempts.end()
            except Exception as error:
                self.error = error

    def _execute(self, current: CurrentCall) -> None:
        recorder = self._recorder
        recorder.enter(
            self._moment, self._begin, self._may_fire, self._refuse_if_late, gets_signals=self.is_short
        )
        self._awake_ns = self._clock.awake_ns()
        self._offset_ns = self._began_ns - self._awake_ns
        until_ns = self._awake_ns + SLICE_NS
        for work, items in self._works:
            if not self._begin_proposal(work, len(items)):
                return
            for position in range(len(items), len(work.calls)):
                self._position = position
                self._began_ns = self._awake_ns + self._offset_ns
                self._command = ""
                item = recorder.record(work.calls[position], work.proposal.matches)
                if current.is_expired:
                    return  # The job is abandoned, and its state is dropped.
                self._end_call(item, items)
                # A call that has hit the time limit has used up the time slice of its client.
                if self._awake_ns >= until_ns or position in work.failures:
                    return

    def _begin_proposal(self, work: Work, position: int) -> bool:
        """Prepare to execute the calls of a proposal, beginning with the one at `position`.

        Returns False if the leader must first replace its working copy of the state, for example after an interrupted
        call.
        """
        recorder = self._recorder
        if position == work.turn_start:
            if recorder.state.is_uncertain:
                return False
            recorder.state.room_bytes = EFFECTS_BYTES_MAX
            work.began_ns = self._awake_ns
        if work.failures:
            # A proposal's remaining commands are refused after a few interrupted calls.
            # The recorder that counts them may be new, so include the failures before this position.
            earlier_failures = sum(failed < position for failed in work.failures)
            recorder.interrupted = max(recorder.interrupted, earlier_failures)
        self._work = work
        return True

    def _end_call(self, item: bytes, items: list[bytes]) -> None:
        """Give the effects of the current call to the event loop, and note its duration."""
        work = self._work
        if self._attempts.running is not None:
            self._attempts.executed(len(item), is_in_group=not self.is_short)
        items.append(item)
        if self._recorder.interrupted and len(items) == len(work.calls):
            # A call of this proposal was interrupted, so no further command runs until that failure is committed.
            # Otherwise the failure would be lost if the next command ended the process.
            self._recorder.state.is_uncertain = True

        ended_ns = self._clock.awake_ns()
        duration_ns = ended_ns - self._awake_ns
        self._awake_ns = ended_ns
        last = self.spent[-1] if self.spent else None
        if last is not None and last.work is work and last.command == self._command:
            last.duration_ns += duration_ns
        else:
            self.spent.append(Spent(work, self._command, duration_ns))

    def spent_until(self, now: int) -> list[Spent]:
        """Return the durations of the calls so far, including that of the call that is still running."""
        return [*self.spent, Spent(self._work, self._command, now - self._began_ns)]

    def _refuse_if_late(self, name: str) -> bool:
        """Return whether the current call is too close to its timeout to begin, and count it if so.

        A call that has hit the time limit of commands keeps that error instead.
        """
        work = self._work
        if self._began_ns < work.safe_ns or self._position in work.failures:
            return False
        if not self._deadlines.is_late(work.proposal, self._position, name, self._began_ns):
            return False
        self._deadlines.late_calls += 1
        return True

    def _may_fire(self) -> bool:
        """Whether there is time for another timer in this proposal.

        The first timer always runs. So does each one in a proposal that is executed again because a timer has timed
        out. That execution must reach the timer to record its failure, or the timer would later use up the time limit
        again.
        """
        work = self._work
        if self._position == 0 or work.failures:
            return True
        return not work.must_end and self._clock.awake_ns() - work.began_ns < ROUND_NS

    def _begin(self, name: str, timer: int) -> None:
        """Record that code of the user is about to run for a call.

        Raises its error if it must not be executed again.
        """
        self.name = name
        self._command = name
        self.timer = timer
        failure = self._work.failures.get(self._position)
        # A call that has failed in an earlier attempt gets the same error without running again.
        # But the state may have changed, so that the call now fires another timer. That one may run.
        if failure is not None and failure.timer == timer:
            raise failure.error
        proposal = self._work.proposal
        self.call = (0, timer) if timer else (proposal.session, proposal.sequence + self._position)
        self._attempts.begin(self.call, name, is_short=self.is_short, refuse_blocker=refuse_blocker)

    def blocked(self) -> None:
        """Record that the current call has blocked the event loop."""
        if self.call is not None:
            self._attempts.blocked(self.call)

    def _warn(self, *values: object, **fields: object) -> None:
        for details in values:
            # The event loop formats this error for the log, and must not run code of the user for that.
            if isinstance(details, dict) and "exc_info" in details:
                details["exc_info"] = passive_error(details["exc_info"])
        self.warnings.append(partial(_warn_with, values, fields))


def refuse_blocker(attempts: Attempts, call: Call, name: str) -> CommandInterrupted:
    """Return the error for a call that keeps blocking the event loop.

    A timer has no caller to tell, so it is only postponed.
    """
    is_timer = call[0] == 0
    if is_timer:
        attempts.allow_once_more(call)
        return TimerSuspected(f"{name} has blocked the event loop of a leader, so its timer is postponed")
    return CommandInterrupted(f"{why_blocking(name)}, or set execute_on='all'")


def _warn_with(values: tuple[object, ...], fields: dict[str, object], warn: Callable[..., None]) -> None:
    warn(*values, **fields)
