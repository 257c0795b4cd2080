"""`TimerArguments`: finds the due timers whose arguments this release rejects or changes. That runs code of the user."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple, TypeAlias

from ...machines.program.program import Program
from ...machines.store.tasks import Task
from ...machines.transactions.running import HERE
from ...schema.matching import Mismatch
from ..host.task_runner import TaskRunner
from .replica.context import Context

Due: TypeAlias = list[tuple[int, str]]
"""The IDs of timers, each with the name of its command, in the order in which they fire."""


class _Timer(NamedTuple):
    """call: in the form of this release."""

    id: int
    command: str
    call: bytes


class _Check:
    """One task. Its thread writes the attributes, and the event loop may read them at any time.

    begun: the IDs of the timers that it has checked, or is checking. problems: of those that must be set aside.
    """

    def __init__(self, timers: list[_Timer]) -> None:
        self.timers: Final = timers
        self.begun: Final[set[int]] = set()
        self.problems: Final[dict[int, str]] = {}

    def run(self, problem_in: Callable[[int, str, bytes], str | None]) -> None:
        for timer in self.timers:
            if HERE.call.is_expired:
                return
            self.begun.add(timer.id)
            # If memory is short, the command fails when it decodes the same arguments.
            with suppress(MemoryError):
                if problem := problem_in(*timer):
                    self.problems[timer.id] = problem


class TimerArguments:
    """A check has the time limit of a command. A timer that reaches it has no problem here, and fails as a command.

    on_end: a check has ended after `checked` had returned.
    is_busy: such a check is running.
    problems: of the timers that `checked` has returned last, by ID.
    """

    def __init__(self, context: Context, program: Program, on_end: Callable[[], None]) -> None:
        self._context: Final = context
        self._program: Final = program
        self._on_end: Final = on_end
        self._values: Final = context.local.state.values
        self._tasks: Final = TaskRunner(context.supervisor)
        self._ended: _Check | None = None
        """A check that took long, until its outcome is used."""
        self.is_busy = False
        self.problems: dict[int, str] = {}

    def checked(self, due: Due) -> Due:
        """The first of these timers, as far as they are checked. Empty: call this again after `on_end`."""
        timers = self._to_check(due)
        ended = self._ended
        self._ended = None
        # More timers have become due during a long check. If it waited for those, steady load would let none fire.
        if ended is not None and (first := self._covered_by(ended, timers, due)):
            return first
        check = _Check(timers)
        if timers and not self._run(check):
            self.is_busy = True
            return []
        self.problems = check.problems
        return due

    def _to_check(self, due: Due) -> list[_Timer]:
        executor = self._context.engine.executor
        if executor is None or not executor.is_active:  # If every node executes timers, none is set aside.
            return []
        program = self._program
        commands = set(filter(self._values.checks_timers_of, {command for _, command in due}))
        timers: list[_Timer] = []
        for id, command in due:
            if command in commands:
                with suppress(Mismatch):  # Its types set it aside.
                    call, _ = program.timer_types.read(id, program.timers.calls[id], program.interface)
                    timers.append(_Timer(id, command, call))
        return timers

    def _covered_by(self, check: _Check, timers: list[_Timer], due: Due) -> Due:
        """A repeating timer may have got other arguments meanwhile, so the calls are compared too."""
        covered = {timer for timer in check.timers if timer.id in check.begun}
        missing = {timer.id for timer in timers if timer not in covered}
        self.problems = dict(check.problems)
        return list(takewhile(lambda each: each[0] not in missing, due))

    def _run(self, check: _Check) -> bool:
        """Returns whether the check has ended."""
        context = self._context
        command = check.timers[0].command
        message = self._program.stored.commands[command].message
        run = partial(check.run, self._values.problem_in_timer)
        task = Task(f"the check of the timers of {command}", message, run)
        limit_ns = context.settings.command_timeout_ns
        return self._tasks.run(task, context.progress.applied_index, partial(self._end, check), limit_ns)

    def _end(self, check: _Check) -> None:
        self.is_busy = False
        self._ended = check
        self._on_end()
