"""`TentativeMigration`: the leader tries the migrations of a version before it logs that version.

It saves a checkpoint in memory, runs the migrations, and appends the entry that raises the version. If that entry is
committed, it keeps the migrated state. If the migrations fail or the leadership ends first, it restores the checkpoint.
If no exact checkpoint can be saved, the entry is appended without a trial.

Meanwhile the applier executes no entries and answers no queries (`Applier.lend`). So no caller and no file gets a state
that is not the result of a prefix of the log, and a crash leaves no migrated data behind.

The migrations run in a thread (`migration_run`). On the event loop, a long one would delay the heartbeats and cause an
election, and the same would happen to each next leader.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from ....errors import SnapshotFailed
from ....raft.core.batch import Batch
from ....raft.core.summary import Snapshot
from ....raft.storage.memory import MemoryDisk
from ....raft.storage.snapshots import SnapshotFiles
from ....state.apply.parts import parts_of
from ....state.machine.migration_failed import MigrationFailed
from ....state.replica.context import Context
from ....state.replica.saver import SaveJob
from ...caller.execution import marked
from .migration_run import MigrationRun


class TentativeMigration:
    """An attempt of the leader to run migrations on its real state, with a checkpoint to return to.

    Call `start` between two batches, when the state includes all entries before `batch`.

    batch: the entry that would raise the version.
    decide: appends the outcome, and returns whether it has appended `batch`. It gets the error, or None if nothing
        speaks against the version. The second argument says why there is no exact checkpoint, if the migrations have
        not run.
    is_wanted: whether the leader still waits for the outcome.
    is_over: whether the attempt has ended, because the applier has the state again or a snapshot replaces it.
    """

    def __init__(
        self,
        context: Context,
        batch: Batch,
        decide: Callable[[MigrationFailed | None, str | None], bool],
        is_wanted: Callable[[], bool],
    ) -> None:
        self._context, self._applier = context, context.applier
        self._gate, self._local, self._progress = context.gate, context.local, context.progress
        self._batch, self._decide, self._is_wanted = batch, decide, is_wanted
        self._files: Final = SnapshotFiles(MemoryDisk())
        self._appended_after: Snapshot | None = None
        self.is_over = False

    def start(self) -> None:
        self._applier.lend(self._replaced)
        # Wake the waiting queries now. Otherwise another thread would wake them while the event loop uses them.
        self._gate.calls.parked.wake_all()
        # Only the state is read back from this checkpoint, so its summary of the log is left empty.
        create = partial(self._files.begin, self._progress.applied_index, self._batch.term, b"")
        job = SaveJob(create, lambda job: self._soon(self._saved, job), must_be_exact=True, is_temporary=True)
        try:
            capture = self._local.state.capture_machine(is_temporary=True)
            job.state = self._context.local.state.parts_kind((), capture, self._context.program)
        except SnapshotFailed as error:
            job.failure = error.why
            job.done(job)
        else:
            self._context.saver.start(job)

    def _soon(self, step: Callable[..., None], *arguments: object) -> None:
        def run() -> None:
            if not self.is_over:
                step(*arguments)

        self._context.clock.call_soon(partial(self._context.guard, run))

    def _saved(self, job: SaveJob) -> None:
        if job.is_cancelled or not self._is_wanted():
            self._end_unchanged()
        elif job.snapshot is None:
            self._decide(None, job.failure or self._context.saver.loss or "the state cannot be saved")
            self._end_unchanged()
        else:
            migrated = partial(self._soon, self._migrated, job.snapshot)
            MigrationRun(self._context, self._batch, self._is_still_wanted, self._timed_out, migrated).start()

    def _is_still_wanted(self) -> bool:
        return not self.is_over and self._is_wanted()

    def _timed_out(self, failure: MigrationFailed) -> None:
        """Pass a timeout to `decide` at once, so that other members can continue even if the migration never ends."""
        self._decide(failure, None)

    def _migrated(self, checkpoint: Snapshot, is_complete: bool, failure: MigrationFailed | None) -> None:
        if is_complete and self._is_wanted() and self._decide(failure, None):
            self._appended_after = checkpoint
        else:
            self._restore(checkpoint)

    def review(self) -> None:
        """Keep the migrated state once the entry that raises the version is committed.

        If this node loses its leadership first, restore the checkpoint, because another leader may replace that entry.
        """
        raft, batch, checkpoint = self._context.raft, self._batch, self._appended_after
        if checkpoint is None or self.is_over:
            return
        if raft.commit_index >= batch.first_index and raft.log.term_at(batch.first_index) == batch.term:
            self._applier.migrator.tried = batch
            self._end()
        elif raft.current_term != batch.term or raft.role_name != "leader":
            self._appended_after = None
            self._restore(checkpoint)

    def _restore(self, checkpoint: Snapshot) -> None:
        def restore() -> None:
            with marked():
                self._local.machine.restore(parts_of(self._files.parts(checkpoint)))

        def restored(_: None, error: BaseException | None) -> None:
            if error is None:
                self._soon(self._end_unchanged)
            else:
                self._context.fail(error)

        self._context.keeper.submit(restore, restored)

    def _end_unchanged(self) -> None:
        self._local.time.begin()
        self._end()

    def _end(self) -> None:
        self.is_over = True
        self._applier.take_back()

    def _replaced(self) -> None:
        """End the attempt, because a snapshot replaces this node's state.

        If the worker already has the job of restoring the checkpoint, it does that first.
        """
        self.is_over = True
