"""`Repair`: replaces the state of this node with that of another member. The log stays as it is.

save a copy of the own state -> ask the member for a checkpoint -> download it -> restore it
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from ...core.summary import Snapshot
from ...errors import RaftError, RepairFailed
from ...storage.checkpoints import CheckpointFiles, Label, state_of
from ...storage.snapshots import SnapshotWriter
from ...types import LogIndex, NodeId, RepairStatus
from .checkpoints import Checkpoints
from .context import Context
from .saver import SaveJob

__all__ = ["Repair"]

COPIES_MAX: Final = 3
"""The number of replaced states that are kept."""

OFFERS_MAX: Final = 16


class Repair:
    """The repairs of one node, one at a time.

    done: called at the end of each one.
    source: the member that supplies the state; None: there is no repair.
    wanted_index: its checkpoint must include this entry; 0: none is wanted at the moment.
    offers: the files whose downloads belong to a repair.
    """

    def __init__(
        self, context: Context, checkpoints: Checkpoints, done: Callable[[RepairStatus | RaftError], None]
    ) -> None:
        self._context, self._applier = context, context.applier
        self._checkpoints = checkpoints
        self._done = done
        self._copy = ""
        self.source: NodeId | None = None
        self.wanted_index: LogIndex = 0
        self.offers = deque[Snapshot](maxlen=OFFERS_MAX)

    def start(self, source: NodeId, *, was_served: bool) -> None:
        """was_served: callers have seen the present state, so it is only replaced if its copy succeeds."""
        self.source = source
        self._applier.at(0, partial(self._save_copy, is_required=was_served))

    def _save_copy(self, *, is_required: bool) -> None:
        files = CheckpointFiles(self._checkpoints.files.disk, "replaced")
        files.log_needs_bytes = self._checkpoints.files.log_needs_bytes
        index, term = self._applier.applied_index, self._applier.time.term

        def create() -> SnapshotWriter:
            files.inspect()
            files.keep_only(files.found()[: COPIES_MAX - 1])
            return files.create(index, term, Label(self._context.program))

        def saved(job: SaveJob) -> None:
            if job.snapshot is None and is_required:
                self.give_up(
                    f"no copy of the present state could be saved: {job.failure or 'it was interrupted'}"
                )
            else:
                self._copy = (
                    "no file" if job.snapshot is None else f"{files.disk.path}/{files.name_of(job.snapshot)}"
                )
                self.wanted_index = index

        self._context.saver.start(SaveJob(create, saved))

    def give_up(self, why: str) -> None:
        self.source, self.wanted_index = None, 0
        self._done(RepairFailed(why))

    def offered(self, peer: NodeId, checkpoint: Snapshot) -> None:
        """Download this file, or continue to, once the log of this node has reached it."""
        raft = self._context.raft
        reached_index = min(raft.commit_index, raft.log.durable_index)
        if peer == self.source and 0 < self.wanted_index <= checkpoint.last_included_index <= reached_index:
            if checkpoint not in self.offers:
                self.offers.append(checkpoint)
            self._context.engine.snapshots.fetch(peer, checkpoint)

    def downloaded(self, checkpoint: Snapshot) -> None:
        """The file is verified and durable."""
        context, index = self._context, checkpoint.last_included_index
        if self.source is None or not self.wanted_index:
            return
        if index < context.snapshot_index:  # The leader has sent a snapshot in the meantime.
            self.wanted_index = context.snapshot_index
            return
        status, self.wanted_index = RepairStatus(source=self.source, index=index, copy=self._copy), 0

        def restored(_: None, error: BaseException | None) -> None:
            if error is None:
                context.guard(self._restored, checkpoint, status)
            else:
                context.fail(error)

        context.saver.cancel()
        self._applier.suspend()
        context.keeper.submit(partial(self._restore, checkpoint), restored)

    def _restore(self, checkpoint: Snapshot) -> None:
        files = self._checkpoints.files
        try:
            self._applier.restore(state_of(files.parts(checkpoint)))
        except Exception:
            files.keep_only(set(files.found()) - {checkpoint})
            raise
        files.keep_only([checkpoint])

    def _restored(self, checkpoint: Snapshot, status: RepairStatus) -> None:
        self.source = None
        self._checkpoints.replaced(checkpoint)
        self._applier.restored(status.index)
        self._context.log("warning", "repaired", peer=status.source, index=status.index, copy=status.copy)
        self._done(status)
