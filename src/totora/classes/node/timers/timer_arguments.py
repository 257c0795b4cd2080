"""`TimerArguments`: finds the due timers whose arguments this release rejects or changes. That runs code of the user.

A timer whose check reaches the time limit is not executed, because that would hang too. Paused timers are not checked.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple

from ....ports import Clock
from ....schema.matching import Mismatch
from ....state.replica.context import Context
from ...effects.timer_pauses import TimerPauses
from ...program.program import Program
from ...store.tasks import Task
from ...transactions.running import HERE
from ..apply.stored_values import ObjectValues
from ..threads.task_runner import TaskRunner

STUCK_NS_MAX: Final = 1_000_000_000
"""How long decoding one timer's arguments may take before the timers of other commands stop waiting for it.

A quarter of the time limit of commands applies instead if that is shorter.
"""

type Due = list[tuple[int, str]]
"""The IDs of timers, each with the name of its command, in the order in which they fire."""


class _Timer(NamedTuple):
    """A due timer whose arguments are to be checked.

    call: its encoded command and arguments, converted to the types of the running release.
    """

    id: int
    due_ns: int
    command: str
    call: bytes


class _Check:
    """A task that decodes the arguments of several timers, to see whether the user's code rejects or changes them.

    Its thread writes the attributes, and the event loop may read them at any time.

    begin_ns: after this duration, the task begins no further timer, so that each has the whole time limit.
    verdicts: for each checked timer, the problem that keeps it from running, or None if it may run.
    """

    def __init__(self, timers: list[_Timer], clock: Clock, begin_ns: int) -> None:
        self._timers: Final = timers
        self._clock: Final = clock
        self._current = timers[0], clock.awake_ns()
        self._last_begin_ns: Final = clock.awake_ns() + begin_ns
        self.verdicts: Final[dict[_Timer, str | None]] = {}

    def run(self, problem_in: Callable[[int, str, bytes], str | None]) -> None:
        for timer in self._timers:
            now_ns = self._clock.awake_ns()
            if self.verdicts and now_ns > self._last_begin_ns:
                return
            self._current = timer, now_ns
            problem = None
            # A MemoryError is no fault of the arguments, so let the timer run.
            # If memory stays short, its command fails when it decodes them.
            with suppress(MemoryError):
                problem = problem_in(timer.id, timer.command, timer.call)
            if HERE.call.is_expired:
                # The check was interrupted, so drop `problem`: it may describe the interruption, not the arguments.
                return
            self.verdicts[timer] = problem

    def stuck_at(self, duration_ns: int) -> _Timer | None:
        """Return the timer that is being checked, if its check alone has taken `duration_ns`, or else None."""
        timer, began_ns = self._current
        is_stuck = timer not in self.verdicts and self._clock.awake_ns() - began_ns >= duration_ns
        return timer if is_stuck else None


class TimerArguments:
    """Decodes the arguments of due timers before they fire, to find those that the user's code rejects or changes.

    Each timer's check has the time limit of a command. A timer that reaches it fails without an execution, and counts
    in `pauses`.

    on_end: is called when a check ends after `checked` has returned.
    problems: what is wrong with the timers that `checked` has returned last, by ID.
    """

    def __init__(
        self, context: Context, program: Program, pauses: TimerPauses, on_end: Callable[[], None]
    ) -> None:
        self._context: Final = context
        self._program: Final = program
        self._pauses: Final = pauses
        self._on_end: Final = on_end
        values = context.local.state.values
        assert isinstance(values, ObjectValues), "only objects have timers"
        self._values: Final = values
        self._tasks: Final = TaskRunner(context.supervisor)
        self._limit_ns: Final = context.settings.command_timeout_ns
        self._stuck_ns: Final = min(STUCK_NS_MAX, self._limit_ns // 4)
        self._running: Final[list[_Check]] = []
        self._verdicts: dict[_Timer, str | None] = {}
        """The results of finished background checks of timers' arguments, kept until the next call of `checked`.

        Each is the problem that keeps the timer from running, or None if it may run.
        """
        self.problems: dict[int, str] = {}

    @property
    def is_busy(self) -> bool:
        """Whether a check of timers' arguments is making progress. All timers wait for it, to keep their order."""
        return any(check.stuck_at(self._stuck_ns) is None for check in self._running)

    def stuck_commands(self) -> set[str]:
        """Return the commands whose timers wait for a check that makes no progress.

        Timers of other commands pass them.
        """
        stuck = (check.stuck_at(self._stuck_ns) for check in self._running)
        return {timer.command for timer in stuck if timer is not None}

    def checked(self, due: Due) -> Due:
        """Check the arguments of these timers, and return the timers before the first whose check has not ended.

        If the result is empty, call this again after `on_end`.
        """
        timers = self._to_check(due)
        verdicts = self._verdicts
        self._verdicts = {}
        # Return the checked timers, even if more have become due during a long check. If they waited for the new ones,
        # no timer would fire under steady load.
        if verdicts and (first := self._covered_by(verdicts, timers, due)):
            return first
        if timers:
            check = _Check(timers, self._context.clock, self._stuck_ns)
            if not self._run(check, timers[0].command):
                self._running.append(check)
                return []
            verdicts = check.verdicts
        return self._covered_by(verdicts, timers, due)

    def _to_check(self, due: Due) -> list[_Timer]:
        executor = self._context.engine.executor
        # A timer with bad arguments is kept from running only if the leader alone executes commands.
        if executor is None or not executor.is_active:
            return []
        program = self._program
        pauses = self._pauses
        dues = program.timers.dues
        pauses.timed_out = {id: due_ns for id, due_ns in pauses.timed_out.items() if dues.get(id) == due_ns}
        commands = set(filter(self._values.checks_timers_of, {command for _, command in due}))
        timers: list[_Timer] = []
        for id, command in due:
            if command not in commands or id in pauses.timed_out:
                continue
            # A timer whose stored types do not match this release will not run anyway, so it needs no check.
            with suppress(Mismatch):
                call, _ = program.timer_types.read(id, program.timers.calls[id], program.interface)
                timers.append(_Timer(id, dues[id], command, call))
        return timers

    def _covered_by(self, verdicts: dict[_Timer, str | None], timers: list[_Timer], due: Due) -> Due:
        """Return the due timers up to, but without, the first one that still needs a check, and update `problems`.

        The result of a check counts only for the same call, because a repeating timer may have got other arguments
        meanwhile.
        """
        missing = {timer.id for timer in timers if timer not in verdicts}
        self.problems = {timer.id: problem for timer in timers if (problem := verdicts.get(timer))}
        return list(takewhile(lambda each: each[0] not in missing, due))

    def _run(self, check: _Check, command: str) -> bool:
        """Start to check the arguments of some timers, and return whether it has ended already."""
        message = self._program.stored.commands[command].message
        run = partial(check.run, self._values.problem_in_timer)
        task = Task(f"the check of the timers of {command}", message, run)
        index = self._context.progress.applied_index
        return self._tasks.run(task, index, partial(self._end, check), self._stuck_ns + self._limit_ns)

    def _end(self, check: _Check) -> None:
        self._running.remove(check)
        self._verdicts.update(check.verdicts)
        if (timer := check.stuck_at(self._limit_ns)) is not None:
            self._pauses.timed_out[timer.id] = timer.due_ns
            self._verdicts[timer] = None
        self._on_end()
