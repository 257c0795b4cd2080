"""`TrialRun`: runs the migrations of a `Trial` in a thread, and ends them when their time is over."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Final

from .....core.batch import Batch
from .....errors import LocalFailure
from .....machines.classes.migrations import MigrationFailed, timed_out
from .....machines.store.steps import Steps
from .....machines.transactions.running import RUNNING
from .....ports import Timer
from ....api.execution import Execution
from ...apply.long_calls import Activity, Naming
from ..context import Context

SLICE_NS: Final = 50_000_000
"""After this time and the current step, the worker does its other jobs."""

TICK_NS: Final = 250_000_000

STUCK_NS: Final = 5_000_000_000
"""A node stops if its migration goes on for this time after it was interrupted. It cannot take the state back before."""


class TrialRun:
    """The worker for snapshots waits for each slice, so that it never restores a state that a migration still changes.

    A node that stops closes its threads, which frees the worker whether or not the migration ends.

    is_wanted: if this turns false, the migrations are interrupted. timed_out: the same happens at the time limit.
    ended: the state is free again. It gets False if the migrations were interrupted, and otherwise their error, if any.
    """

    def __init__(
        self,
        context: Context,
        batch: Batch,
        is_wanted: Callable[[], bool],
        timed_out: Callable[[MigrationFailed], None],
        ended: Callable[[bool, MigrationFailed | None], None],
    ) -> None:
        self._context, self._clock, self._batch = context, context.clock, batch
        self._is_wanted, self._timed_out, self._ended = is_wanted, timed_out, ended
        self._thread: Final = None if context.threads is None else context.threads.new()
        self._variables: Final = copy_context()
        """An interruption may leave a variable set, so no other code has these."""
        self._execution: Execution | None = None
        self._steps: Steps[None] | None = None
        self._is_done = self._is_in_slice = False
        self._error: BaseException | None = None
        self._naming: Final = Naming(context.clock, context.log)
        self._limit_ns: Final = context.clock.now_ns() + context.settings.migration_timeout_ns
        self._interrupted_ns: int | None = None
        self._timer: Timer | None = None

    def start(self) -> None:
        self._arm()
        self._submit()

    # -- in the thread

    def _run_slice(self) -> None:
        until_ns = self._clock.awake_ns() + SLICE_NS
        try:
            self._is_in_slice = self._interrupted_ns is None
            if not self._is_in_slice:
                return
            if self._steps is None:
                self._execution = Execution()
                self._steps = self._context.applier.migrator.try_migrations(self._batch, self._execution)
            self._is_done = not any(self._clock.awake_ns() >= until_ns for _ in self._steps)
        except BaseException as error:
            self._error = error
        finally:
            self._is_in_slice = False

    # -- on the event loop

    def _submit(self) -> None:
        job = partial(self._variables.run, self._run_slice)
        self._context.keeper.submit(
            job if self._thread is None else partial(self._thread.call, job),
            lambda _, error: self._context.guard(self._slice_ended, error),
        )

    def _slice_ended(self, error: BaseException | None) -> None:
        error = error or self._error
        self._review()
        if self._interrupted_ns is not None:
            self._end(False, None)
        elif error is not None and not isinstance(error, MigrationFailed):
            self._context.fail(error)
        elif error is not None or self._is_done:
            self._end(True, error)
        else:
            self._submit()

    def _end(self, is_complete: bool, failure: MigrationFailed | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._thread is not None:
            self._thread.close()
        if self._steps is not None:
            self._variables.run(self._steps.close)
        if self._execution is not None:  # An interruption may have kept the thread from this.
            RUNNING.pop(self._execution, None)
        self._ended(is_complete, failure)

    def _arm(self) -> None:
        self._timer = self._clock.call_at(
            self._clock.now_ns() + TICK_NS, partial(self._context.guard, self._tick)
        )

    def _tick(self) -> None:
        self._arm()
        self._review()
        name, place = self._name(), self._place()
        if self._naming.is_due:
            self._naming.report(Activity("trial", name, self._batch.first_index), place)
        if self._interrupted_ns is None or self._thread is None:
            return
        self._thread.interrupt()
        if self._is_in_slice and self._clock.now_ns() >= self._interrupted_ns + STUCK_NS:
            remedy = "the log does not have its version, so start this node again"
            self._context.fail(LocalFailure(f"{name} cannot be interrupted ({place}): {remedy}"))

    def _review(self) -> None:
        """Decide whether the migrations must end."""
        if self._interrupted_ns is not None:
            return
        now_ns, is_wanted = self._clock.now_ns(), self._is_wanted()
        is_late = now_ns >= self._limit_ns and not self._is_done and self._error is None
        if is_wanted and not is_late:
            return
        self._interrupted_ns = now_ns
        if is_wanted:
            version, limit_s = self._batch.machine_version, self._context.settings.migration_timeout_s
            self._timed_out(timed_out(self._name(), version, limit_s, self._place()))

    def _name(self) -> str:
        return self._context.local.current_migration() or "the migration"

    def _place(self) -> str:
        return "totora" if self._thread is None else self._thread.place()
