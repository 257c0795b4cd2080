"""`Job`: the commands that are executed at a time."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ....machines.effects.leader_state import EFFECTS_BYTES_MAX
from ....machines.effects.recorder import Recorder
from ....machines.transactions.running import CurrentCall, Moment
from ....ports import Clock
from ...api.execution import Execution
from ...host.attempts import Attempts, Call
from .deadlines import Deadlines
from .waiting import Work

SLICE_NS: Final = 2_500_000
"""A job begins no call after this time. So the calls before it are appended, and the next ones get a new time."""

ROUND_NS: Final = 500_000_000
"""A proposal begins no timer after this time. The rest stays due, so progress is committed and commands go in between."""


class Job:
    """Executes calls in their order. It changes only its recorder's state, and the lists of items that it began with.

    So the event loop can abandon it at any time, even if it never ends.

    warnings: to be logged on the event loop.
    name, timer: of the command that it executes. timer: 0 if no timer has called it.
    call: the identity of that command; None: it has begun none.
    error: a fault of the node itself, which must stop it.
    is_short: it runs on the event loop.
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
        is_short: bool,
    ) -> None:
        self.is_short: Final = is_short
        self._recorder, self._attempts = recorder, attempts
        self.name, self.timer = "a command", 0
        self.call: Call | None = None
        self._place = works[0], 0
        self._works: Final = [(work, work.items) for work in works]
        self._moment, self._clock = moment, clock
        self._deadlines: Final = deadlines
        self._now_ns = clock.now_ns()
        """When the current call begins."""
        self.warnings: Final[list[Callable[[Callable[..., None]], None]]] = []
        self.error: Exception | None = None

    def __call__(self) -> None:
        with Execution(self._warn) as execution:
            execution.rules, execution.moment = self._moment.batch.rules, self._moment
            execution.group = self._recorder.state.program.group
            try:
                self._execute(execution.call)
                if not (self.is_short or execution.call.is_expired):
                    self._attempts.end()
            except Exception as error:
                self.error = error

    def _execute(self, current: CurrentCall) -> None:
        recorder, awake_ns = self._recorder, self._clock.awake_ns
        recorder.enter(self._moment, self._begin, self._may_fire, self._is_late, gets_signals=self.is_short)
        until_ns = (now_ns := awake_ns()) + SLICE_NS
        offset_ns = self._now_ns - now_ns
        for work, items in self._works:
            if not items:
                if recorder.state.is_uncertain:
                    return
                recorder.state.room_bytes, work.began_ns = EFFECTS_BYTES_MAX, now_ns
            elif work.failures:  # An earlier recorder may have counted those that are appended.
                recorder.interrupted = max(recorder.interrupted, sum(at < len(items) for at in work.failures))
            for position in range(len(items), len(work.calls)):
                self._place, self._now_ns = (work, position), now_ns + offset_ns
                item = recorder.record(work.calls[position], work.proposal.matches)
                if current.is_expired:
                    return
                self._attempts.executed(len(item), is_in_group=not self.is_short)
                items.append(item)
                if recorder.interrupted and len(items) == len(work.calls):
                    # The next command may end the process too, so it waits until this outcome is committed.
                    recorder.state.is_uncertain = True
                if (now_ns := awake_ns()) >= until_ns:
                    return

    def _is_late(self, name: str) -> bool:
        """A call that was interrupted keeps that error."""
        work, position = self._place
        if self._now_ns < work.safe_ns or position in work.failures:
            return False
        return self._deadlines.is_late(work.proposal, position, name, self._now_ns)

    def _may_fire(self) -> bool:
        """The first timer always runs. A round with a failure must reach it, or its timer would use up the time limit again."""
        work, position = self._place
        return not position or bool(work.failures) or self._clock.awake_ns() - work.began_ns < ROUND_NS

    def _begin(self, name: str, timer: int) -> None:
        """Code of the user is about to run. Raises the error of a call that must not be executed again."""
        (work, position), self.name, self.timer = self._place, name, timer
        if work.failures and (failure := work.failures.get(position)) is not None and failure.timer == timer:
            raise failure.error
        proposal = work.proposal
        self.call = (0, timer) if timer else (proposal.session, proposal.sequence + position)
        self._attempts.begin(self.call, name, is_short=self.is_short)

    def blocked(self) -> None:
        """It has kept the event loop from running."""
        if self.call is not None:
            self._attempts.blocked(self.call)

    def _warn(self, *values: object, **fields: object) -> None:
        self.warnings.append(partial(_warn_with, values, fields))


def _warn_with(values: tuple[object, ...], fields: dict[str, object], warn: Callable[..., None]) -> None:
    warn(*values, **fields)
