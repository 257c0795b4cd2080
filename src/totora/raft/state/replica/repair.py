"""`Repair`: replaces the state of this node with that of another member. The log stays as it is.

save a copy of the own state -> ask the member for a checkpoint -> download it -> restore it, or else the copy

A download belongs to one repair, and ends with it. Otherwise a start would use the file of a repair that has failed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ....errors import ConfigurationError, RaftError, RepairFailed
from ....types import LogIndex, NodeId, RepairStatus
from ...core.summary import Snapshot
from ...storage.audit import Download
from ...storage.checkpoints import CheckpointFiles, Label, state_of
from ...storage.snapshots import SnapshotWriter
from ..apply.local_machine import LocalMachine
from .audit_keeper import AuditKeeper
from .checkpoints import Checkpoints
from .context import Context
from .restoring import index_of
from .saver import SaveJob

COPIES_MAX: Final = 3
"""The number of replaced states that are kept."""


def restore_difference(local: LocalMachine) -> str | None:
    """A sentence about values that the last restore has changed. None: there are none."""
    if not local.state.not_restored:
        return None
    name = local.state.not_restored[0]
    return f"{name} cannot be restored: check the settings that __post_init__ and prepare() use"


class Repair:
    """The repairs of one node, one at a time.

    done: called at the end of each one.
    source: the member that supplies the state; None: there is no repair.
    wanted_index: its checkpoint must include this entry; 0: nothing is needed from it at the moment.
    download: the file that this repair is fetching or verifying.
    restore_has_failed: the last checkpoint could not be restored, so the node has returned to its own state.
    """

    def __init__(
        self,
        context: Context,
        checkpoints: Checkpoints,
        audit: AuditKeeper,
        done: Callable[[RepairStatus | RaftError], None],
    ) -> None:
        self._context, self._applier = context, context.applier
        self._local, self._progress = context.local, context.progress
        self._checkpoints, self._audit = checkpoints, audit
        self._kept_index: LogIndex = 0
        self._done = done
        self._copies = CheckpointFiles(checkpoints.files.disk, "replaced")
        self._copy: Snapshot | None = None
        self._former: tuple[Snapshot, ...] = ()
        """The checkpoints of earlier programs that this repair keeps."""
        self._may_stop = self.restore_has_failed = False
        self._refusal: ConfigurationError | None = None
        self.source: NodeId | None = None
        self.wanted_index: LogIndex = 0
        self.download: Snapshot | None = None

    def start(
        self,
        source: NodeId,
        *,
        was_served: bool,
        may_stop: bool = False,
        refusal: ConfigurationError | None = None,
        may_be_right: bool = False,
        kept_index: LogIndex = 0,
    ) -> None:
        """Begin a repair.

        was_served: callers have seen the present state, so it is only replaced if its copy succeeds. Otherwise only
            the replay is in doubt, and the node can still go back to an earlier program.
        may_be_right: no difference is known, so the copy must succeed too.
        may_stop: the node must not continue with the present state, so an error of the restore stops it.
        refusal: the node then stops with this, if this program cannot read the member's state. None: with that error.
        kept_index: the state is not in doubt up to this entry, so the snapshots up to it stay in use.
        """
        self.source, self._may_stop, self._kept_index = source, may_stop, kept_index
        self._refusal = refusal
        self._former = () if was_served else self._checkpoints.former
        is_required = (was_served or may_be_right) and self._local.state.unrestored is None
        self._applier.at(0, partial(self._save_copy, is_required=is_required))

    def _save_copy(self, *, is_required: bool) -> None:
        files = self._copies
        files.log_needs_bytes = self._checkpoints.files.log_needs_bytes
        index, term = self._progress.applied_index, self._local.time.term

        def create() -> SnapshotWriter:
            files.inspect()
            files.keep_only(files.found()[: COPIES_MAX - 1])
            return files.create(
                index, term, Label(self._context.program, changed_index=self._checkpoints.changed_index)
            )

        def saved(job: SaveJob) -> None:
            if job.snapshot is None and is_required:
                self.give_up(
                    f"no copy of the present state could be saved: {job.failure or 'it was interrupted'}"
                )
            else:
                self._copy, self.wanted_index = job.snapshot, max(index, 1)  # Even the first entry can fail.

        self._context.saver.start(SaveJob(create, saved))

    def give_up(self, why: str) -> None:
        self.source, self.wanted_index = None, 0
        self._end_download()
        self._done(RepairFailed(why))

    def _end_download(self) -> None:
        if self.download is not None:
            self._context.engine.snapshots.end(self.download)
            self.download = None

    def offered(self, peer: NodeId, checkpoint: Snapshot) -> None:
        """Download this file, or continue to, once the log of this node has reached it."""
        raft = self._context.raft
        reached_index = min(raft.commit_index, raft.log.durable_index)
        if peer == self.source and 0 < self.wanted_index <= checkpoint.last_included_index <= reached_index:
            if checkpoint != self.download:
                self._end_download()
                self.download = checkpoint
            self._context.engine.snapshots.fetch(peer, checkpoint)

    def arrived(self) -> None:
        """The whole file is here, and is about to get its name. So the loss of the source no longer ends the repair."""
        self.wanted_index = 0

    def record_download(self, checkpoint: Snapshot) -> None:
        """Runs on the keeper before the file gets its name, because a start would use it from then on."""
        self._audit.record_download(Download(checkpoint, self._kept_index))

    def downloaded(self, checkpoint: Snapshot) -> None:
        """The file is verified and durable."""
        context, index = self._context, checkpoint.last_included_index
        assert self.source is not None, "a download ends with its repair"
        self._end_download()
        if index < context.snapshot_index:  # The leader has sent a snapshot in the meantime.
            self.wanted_index = context.snapshot_index
            return
        copy = self._copy
        path = "no file" if copy is None else f"{self._copies.disk.path}/{self._copies.name_of(copy)}"
        status = RepairStatus(source=self.source, index=index, copy=path)
        fallback = None if self._may_stop or index_of(copy) < context.snapshot_index else copy
        former_index = self._progress.applied_index if fallback is None else index_of(fallback)

        def restored(failure: str | None, error: BaseException | None) -> None:
            if error is not None:
                context.fail(error)
            elif failure is not None:
                context.guard(self._returned, former_index, failure)
            else:
                context.guard(self._restored, checkpoint, status)

        context.saver.cancel()
        self._applier.suspend()
        context.keeper.submit(partial(self._restore, checkpoint, fallback), restored)

    def _restore(self, checkpoint: Snapshot, fallback: Snapshot | None) -> str | None:
        """Returns why the fallback was restored instead; None: it was not."""
        files, copies = self._checkpoints.files, self._copies
        try:
            self._local.state.restore(state_of(files.parts(checkpoint)))
            if (difference := restore_difference(self._local)) is not None:
                raise ConfigurationError(difference)
            self._audit.record_repair(Download(checkpoint, self._kept_index))
        except Exception as error:
            if not self._start_needs(checkpoint, has_fallback=fallback is not None):
                self._remove(checkpoint)
            if fallback is None:
                if (
                    self._local.state.unrestored is not None
                ):  # The node has had no usable state before either.
                    return str(error)
                if self._refusal is not None and isinstance(error, ConfigurationError):
                    raise self._refusal from error
                raise
            self._local.state.restore(state_of(copies.parts(fallback)))
            self._remove(checkpoint)
            return str(error) or type(error).__name__
        files.keep_only([checkpoint, *self._former])
        return None

    def _start_needs(self, checkpoint: Snapshot, *, has_fallback: bool) -> bool:
        """Whether a start would need this download, whose restore has just failed."""
        # A stored machine may have a part of the data now, with the index 0. A start without a saved state would take that
        # for empty data, and execute the log on it.
        if not self._local.is_in_memory and self._context.snapshot_index == 0:
            return True
        # The download has replaced any file with its index. If that was the last checkpoint of another program, the
        # next start needs the download in its place, or it would not know what was acknowledged.
        return not has_fallback and checkpoint.last_included_index in map(index_of, self._former)

    def _remove(self, checkpoint: Snapshot) -> None:
        files = self._checkpoints.files
        if checkpoint in (found := files.found()):
            files.keep_only(set(found) - {checkpoint})

    def _returned(self, index: LogIndex, failure: str) -> None:
        self.restore_has_failed = True
        self._applier.restored(index)
        self._checkpoints.save_again()  # The download has replaced any checkpoint with the same index.
        self.give_up(f"this node cannot use the state of node {self.source}: {failure}")

    def _restored(self, checkpoint: Snapshot, status: RepairStatus) -> None:
        self.source, self.restore_has_failed = None, False
        self._checkpoints.replaced(checkpoint, self._former)
        self._applier.restored(status.index)
        self._context.log("warning", "repaired", peer=status.source, index=status.index, copy=status.copy)
        self._done(status)
