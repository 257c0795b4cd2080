"""`Rebuilder`: builds the file of a `SqliteMachine` again from the node's own saved state and log, while the node runs.

That follows a change by another program, and damage that `totora compare` finds. Old commands are then a replay, just as
after a start without the file. If the saved state is unusable, the node stops, and its next start has no file either.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from ....errors import LocalFailure
from ....types import LogIndex
from ...core.summary import Snapshot
from ...storage.checkpoints import state_of
from ..replica.context import Context
from ..replica.node_context import NodeContext
from ..replica.restoring import index_of
from .auditor import StoredAuditor
from .failures import FileChanged
from .jobs import Jobs
from .local import LocalStored

CHECK_NS: Final = 500_000_000
"""A node without writes looks at its file this often, because its queries would fail or be wrong."""


class Rebuilder:
    """It also checks all pages of the file when the leader asks for that (`FileCheck`)."""

    def __init__(
        self, node: NodeContext, context: Context, local: LocalStored, auditor: StoredAuditor
    ) -> None:
        self._opened, self._context, self._local, self._auditor = node.opened, context, local, auditor
        self._jobs: Final = Jobs(local, context.guard)
        # A simulated host has no other programs, and these jobs would only slow its runs down.
        self._is_watching: Final = local.data.has_own_file and node.ports.missing_file is not None
        self._checked_ns = 0
        self._is_checking = False
        self._change: FileChanged | None = None
        local.on_file_changed = partial(context.guard, self._changed)

    def tick(self) -> None:
        context, data, own = self._context, self._local.data, self._auditor.file_check
        if self._is_checking or context.progress.is_restoring:
            return
        leader = self._auditor.reports.latest.get(context.raft.leader_id or 0)
        wanted = own.wanted or (leader and leader.data and leader.data.check and leader.data.check.wanted)
        if wanted and wanted != own.done:
            self._is_checking = True
            self._jobs.submit(data.new_damage_check, partial(self._find_damage, wanted), uses_version=False)
        elif self._is_watching and context.clock.now_ns() >= self._checked_ns + CHECK_NS:
            self._is_checking = True
            self._jobs.submit(data.check_file, self._end_check, uses_version=False)

    def _end_check(self, _: object = None) -> None:
        self._is_checking = False
        self._checked_ns = self._context.clock.now_ns()

    def _find_damage(self, number: int, find: Callable[[], str | None] | None) -> None:
        """It reads the whole file, so it runs beside the commands. The keeper also makes restores, so none comes between."""

        def ended(damage: str | None, error: BaseException | None) -> None:
            failure = "" if error is None else f"could not check its file: {error!s:.200}"
            if damage is not None:
                failure = (
                    f"had a damaged file, and builds it again from its snapshot and its log: {damage:.300}"
                )
                self._rebuild(f"its file is damaged: {damage:.300}")
            self._auditor.file_check = replace(self._auditor.file_check, done=number, failure=failure)
            self._end_check()

        if find is None:  # The new file is checked instead.
            self._end_check()
        else:
            self._context.keeper.submit(find, partial(self._context.guard, ended))

    def _changed(self, change: FileChanged) -> None:
        if change is not self._change:  # Each job that was waiting reports it.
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
        """Runs on the keeper. Returns the last entry in the new data."""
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
