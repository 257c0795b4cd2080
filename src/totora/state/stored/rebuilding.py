"""`Rebuilder`: builds the file of a `SqliteMachine` again from the node's own saved state and log, while the node runs.

That follows a change by another program. Old commands are then a replay, just as after a start without the file.
If the saved state is unusable, the node stops, and its next start has no file either.
"""

from functools import partial
from typing import Final

from ...errors import LocalFailure
from ...raft.core.summary import Snapshot
from ...raft.node.directory.restoring import index_of
from ...raft.node.node_context import NodeContext
from ...raft.storage.checkpoints import state_of
from ...types import LogIndex
from ..replica.context import Context
from .auditor import StoredAuditor
from .failures import FileChanged
from .jobs import Jobs
from .local import LocalStored

CHECK_NS: Final = 500_000_000
"""How often a node without writes checks its file for changes by another program, which would break its queries."""


class Rebuilder:
    """Watches the file of one node, and builds it again if another program has changed it."""

    def __init__(
        self, node: NodeContext, context: Context, local: LocalStored, auditor: StoredAuditor
    ) -> None:
        self._opened, self._context, self._local, self._auditor = node.opened, context, local, auditor
        self._jobs: Final = Jobs(local, context.guard)
        # The file is not watched in a simulation, where no other program can change it and the checks would only cost
        # time.
        self._is_watching: Final = local.data.has_own_file and node.ports.missing_file is not None
        self._checked_ns = 0
        self._is_checking = False
        self._change: FileChanged | None = None
        local.on_file_changed = partial(context.guard, self._changed)

    def tick(self) -> None:
        context, data = self._context, self._local.data
        if self._is_checking or context.progress.is_restoring:
            return
        if self._is_watching and context.clock.now_ns() >= self._checked_ns + CHECK_NS:
            self._is_checking = True
            self._jobs.submit(data.check_file, self._end_check, uses_version=False)

    def _end_check(self, _: object) -> None:
        self._is_checking = False
        self._checked_ns = self._context.clock.now_ns()

    def _changed(self, change: FileChanged) -> None:
        # Rebuild only once, although each job that was waiting reports the same change.
        if change is not self._change:
            self._change = change
            self._rebuild(str(change))

    def _rebuild(self, why: str) -> None:
        context = self._context
        context.log("error", "data_set_aside", why=why)
        context.saver.cancel()
        context.applier.suspend()
        context.keeper.submit(
            partial(self._restore, context.raft.snapshot), partial(context.guard, self._end)
        )

    def _restore(self, snapshot: Snapshot | None) -> LogIndex:
        """Start a new file from the newest checkpoint or snapshot, and return its last entry.

        This runs in the snapshot thread.
        """
        state, checkpoints = self._local.stored_state, self._opened.checkpoints
        state.clear()
        checkpoint = next(iter(checkpoints.found()), None)
        if checkpoint is not None and index_of(checkpoint) >= index_of(snapshot):
            state.install(state_of(checkpoints.parts(checkpoint)))
            return index_of(checkpoint)
        if snapshot in self._auditor.audit.rejected:
            raise LocalFailure(
                "its file is set aside, and its snapshot is older than a repair: start it again"
            )
        if snapshot is not None:
            state.install(self._opened.snapshots.parts(snapshot))
        return index_of(snapshot)

    def _end(self, index: LogIndex | None, error: BaseException | None) -> None:
        if error is not None:
            raise error
        self._auditor.lost_data()
        self._context.applier.restored(index or 0)
