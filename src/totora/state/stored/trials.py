"""`Trials`: the leader runs the migrations of a `SqliteMachine` and undoes them, before their version is in the log.

The entry of the version directly follows the state of the trial, so the migrations then succeed on every replica.
`migration_timeout_s` limits a trial only for a class with methods, because released programs with `apply` need longer.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NoReturn

from ...raft.core.batch import Batch
from ...version_numbers import program_of
from ..machine.migration_failed import MigrationFailed
from ..replica.context import Context
from .jobs import Jobs
from .local import LocalStored

HELD_CHECK_NS: Final = 50_000_000

_Decide = Callable[[MigrationFailed | None, str | None], bool]


class Trials:
    """The `Migrations` of a stored machine, which the leader tries and undoes.

    is_stopped: returns whether the node stops. Any thread may call it.
    is_held: returns whether a trial must wait, because another member may be about to take over.
    """

    def __init__(
        self,
        context: Context,
        local: LocalStored,
        is_stopped: Callable[[], bool],
        is_held: Callable[[], bool] = lambda: False,
    ) -> None:
        self._new_trial = partial(Trial, context, local, is_stopped, is_held)

    def can_run_alone(self, version: int) -> bool:
        return False

    def alone(self, batch: Batch, is_wanted: object, failed: object, succeeded: object) -> NoReturn:
        raise AssertionError("every node runs the scripts")

    def tentative(self, batch: Batch, decide: _Decide, is_wanted: Callable[[], bool]) -> Trial:
        return self._new_trial(batch, decide, is_wanted)


class Trial:
    """An attempt to run migrations and undo them, in the thread of the machine.

    batch: the entry that would raise the version.
    """

    def __init__(
        self,
        context: Context,
        local: LocalStored,
        is_stopped: Callable[[], bool],
        is_held: Callable[[], bool],
        batch: Batch,
        decide: _Decide,
        is_wanted: Callable[[], bool],
    ) -> None:
        self._context = context
        self._local = local
        self._is_stopped = is_stopped
        self._is_held = is_held
        self._batch = batch
        self._decide = decide
        self._is_wanted = is_wanted
        self._restore_count = context.progress.restore_count
        self._is_void = False
        self.is_over = False

    def _start_again(self) -> None:
        self.review()
        if self._is_void:
            self.is_over = True
        else:
            self.start()

    def start(self) -> None:
        if self._is_held():
            clock = self._context.clock
            clock.call_at(clock.now_ns() + HELD_CHECK_NS, partial(self._context.guard, self._start_again))
            return
        version = program_of(self._batch.machine_version)
        job = partial(self._local.data.try_version, version, self._batch.rules, self._is_abandoned)
        Jobs(self._local, self._context.guard).submit(job, self._ended)

    def review(self) -> None:
        is_replaced = self._context.progress.restore_count != self._restore_count
        self._is_void |= is_replaced or self._is_stopped() or not self._is_wanted()

    def _is_abandoned(self) -> bool:
        """Whether the outcome of this trial is no longer needed. This is called from another thread."""
        return self._is_void or self._is_stopped()

    def _ended(self, failure: str | None) -> None:
        self.review()
        if not self._is_void:
            self._decide(None if failure is None else MigrationFailed(failure), None)
        self.is_over = True
