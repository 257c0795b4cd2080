"""`MigrationRun`: runs the migrations of a `TentativeMigration` in a thread, and abandons them at the time limit."""

from collections.abc import Callable
from functools import partial
from typing import Final

from ....errors import LocalFailure
from ....raft.core.batch import Batch
from ....state.machine.migration_failed import MigrationFailed
from ....state.machine.steps import Steps
from ....state.replica.context import Context
from ....state.supervision.naming import Activity
from ....state.supervision.supervisor import SupervisedCall, Terms
from ....version_numbers import program_of
from ...caller.execution import Execution
from ...declaring.migrations import timed_out
from ...declaring.replicated import is_plain
from ...transactions.running import CurrentCall

SLICE_NS: Final = 50_000_000
"""The length of one time slice of the migrations.

A slice ends only between two steps, so it may take longer. The snapshot worker does its other jobs between slices.
"""

STUCK_NS: Final = 5_000_000_000
"""How long an abandoned migration may keep running before the node stops, unless it cannot change the state."""


class MigrationRun:
    """Runs migrations on the node's real state, in a thread and in time slices.

    The worker for snapshots waits for each slice, so that it never restores a state that a migration still changes.
    It stops waiting for an abandoned migration that can no longer change the state.

    A node that stops closes its threads, which frees the worker whether or not the migration ends.

    is_wanted: if this turns false, the migrations are abandoned.
    timed_out: called with the error at the time limit, if the migrations are still wanted. They are abandoned first.
    ended: called when the migrations no longer use the state. Its first argument is False if they were abandoned. The
        second is their MigrationFailed, or None. Any other error stops the node instead.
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
        self._call: Final = SupervisedCall(context.supervisor)
        self._attempts: Final = context.supervisor.attempts
        self._steps: Steps[None] | None = None
        self._is_done = self._is_in_slice = self._is_left = False
        self._error: BaseException | None = None

    def start(self) -> None:
        limit_ns = self._context.settings.migration_timeout_ns
        self._call.watch(Terms(self._activity, limit_ns, self._time_is_over, lambda: None, self._review))
        self._submit()

    # -- in the thread

    def _run_slice(self) -> None:
        until_ns, self._is_in_slice = self._clock.awake_ns() + SLICE_NS, True
        try:
            if self._steps is None:
                self._attempts.begin_migrations(
                    self._context.program, program_of(self._batch.machine_version)
                )
                self._steps = self._context.applier.migrator.try_migrations(self._batch, Execution())
            self._is_done = not any(self._clock.awake_ns() >= until_ns for _ in self._steps)
        except BaseException as error:
            self._error = error
        finally:
            self._is_in_slice = False

    # -- on the event loop

    def _submit(self) -> None:
        self._context.keeper.submit(
            partial(self._call.call, self._run_slice),
            lambda _, error: self._context.guard(self._slice_ended, error),
        )

    def _slice_ended(self, error: BaseException | None) -> None:
        error = error or self._error
        if self._call.is_abandoned or not self._is_wanted():
            self._end(False, None)
        elif error is not None and not isinstance(error, MigrationFailed):
            self._context.fail(error)
        elif error is not None or self._is_done:
            self._end(True, error)
        else:
            self._submit()

    def _end(self, is_complete: bool, failure: MigrationFailed | None) -> None:
        self._attempts.end()
        if not self._is_left:
            self._call.end()
            if self._steps is not None:
                self._steps.close()
        self._ended(is_complete, failure)

    def _time_is_over(self, place: str) -> None:
        if self._is_wanted():
            version, limit_s = self._batch.machine_version, self._context.settings.migration_timeout_s
            self._timed_out(timed_out(self._activity().name, version, limit_s, place))

    def _review(self) -> None:
        call = self._call
        if self._is_left:
            if not self._is_in_slice:
                call.close()
        elif not call.is_abandoned:
            if not self._is_wanted():
                call.abandon()
        elif self._is_harmless():
            self._is_left = True
            call.free_worker()
        elif self._is_in_slice and call.abandoned_ns >= STUCK_NS:
            remedy = "the log does not have its version, so start this node again"
            self._context.fail(
                LocalFailure(f"{self._activity().name} cannot be interrupted ({call.place()}): {remedy}")
            )

    def _is_harmless(self) -> bool:
        """Whether the abandoned migration can no longer change the state, so that its thread may be left running.

        That holds if it is in a transaction, which cannot commit now, and the user has no objects of plain classes.
        """
        scope = self._call.scope
        assert isinstance(scope, CurrentCall), "`LocalObjects` has made it"
        transaction = scope.transaction
        if transaction is None or transaction.group is None:
            return False
        return not any(map(is_plain, transaction.group.objects.values()))

    def _activity(self) -> Activity:
        return Activity(
            "migration at the leader",
            self._context.local.current_migration() or "the migration",
            self._batch.first_index,
        )
