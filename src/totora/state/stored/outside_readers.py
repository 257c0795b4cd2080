"""`OutsideReaders`: looks after other programs that read the file of a `SqliteMachine` (docs/guide/read-only-copy.md).

The file of a learner is a read-only copy, in which each transaction must see a committed state. So a learner hides its file
while the rows may be wrong, and while it builds the file again. A voter hides it only while it opens it.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from ...errors import RaftError
from ...raft.node.health.state_health import Fault
from ...types import FAR_NS, LogIndex
from ..replica.context import Context
from .auditor import StoredAuditor
from .file_checker import FileChecker
from .jobs import Jobs
from .local import LocalStored

HELD_NS: Final = 2_000_000_000
"""For how long a reader must hold the WAL before the node reports it.

The node's own snapshots hold the WAL too, and the WAL needs a moment to be copied into the file afterwards.
"""


class OutsideReaders:
    """Decides when other programs may read the node's file, and reports one that keeps its WAL from being reused.

    is_real: false in a simulation, where no other program can open the file.
    """

    def __init__(
        self,
        context: Context,
        local: LocalStored,
        auditor: StoredAuditor,
        checker: FileChecker,
        *,
        is_real: bool,
    ) -> None:
        self._context, self._data, self._auditor, self._checker = context, local.data, auditor, checker
        self._jobs: Final = Jobs(local, context.guard)
        self._is_active: Final = is_real and local.data.has_own_file
        self._is_changing = self._is_asking = False
        self._restore_count = context.progress.restore_count
        data = local.data
        is_new_file = data.was_restored or not data.opened_index or data.visibility().is_marked
        self._goal: LogIndex | None = None if is_new_file else 0
        """The entry that a new file must reach before it is shown, or None until the leader has named it.

        Every state that readers can have seen in a former file precedes that entry.
        """
        self._held_since_ns = FAR_NS
        self._held_wal_bytes = 0

    def tick(self) -> None:
        if self._is_active:
            self.review()
            self._review_wal()

    # -- hiding the file

    def prepare_batch(self) -> bool:
        """Hide a learner's file before it gets rows that may be wrong. Returns whether the next batch may be applied."""
        return not self._is_learner or self.review()

    def review(self) -> bool:
        """Hide or show the file, if that is due. Returns whether the node may apply further entries to it."""
        progress = self._context.progress
        if not self._is_active or progress.is_restoring:
            return True
        if progress.restore_count != self._restore_count:
            self._restore_count, self._goal = progress.restore_count, None
        visibility = self._data.visibility()
        must_hide = self._is_learner and (not self._auditor.may("show") or self._review_rebuilding())
        if must_hide and not (visibility.is_locked and visibility.is_marked):
            # Cutting off connected readers reopens the file, which would break the node's own reading of it.
            self._change(partial(self._data.hide_file, may_reopen=not self._is_reading))
            return False
        if not must_hide and (visibility.is_locked or visibility.is_marked):
            self._change(self._data.show_file)
        return not (must_hide and self._is_changing)

    @property
    def _is_learner(self) -> bool:
        state = self._context.raft.state
        return not state.configuration.is_voter(state.id)

    @property
    def _is_reading(self) -> bool:
        return self._context.saver.is_busy or self._checker.is_checking

    def _review_rebuilding(self) -> bool:
        """Ask the leader how far a new file must get, and return whether the file has yet to catch up."""
        context = self._context
        if self._goal is not None:
            return context.progress.applied_index < self._goal
        if not self._is_asking and context.raft.leader_id is not None:
            # After an error, the next tick asks again.
            with suppress(RaftError):
                context.engine.read_index(context.after_timeouts(2), self._set_goal)
                self._is_asking = True
                context.engine.flush()
        return True

    def _set_goal(self, index: LogIndex | RaftError) -> None:
        self._is_asking = False
        if not isinstance(index, RaftError):
            self._goal = index

    def _change(self, job: Callable[[], None]) -> None:
        if not self._is_changing:
            self._is_changing = True
            self._jobs.submit(job, self._end_change, uses_version=False)

    def _end_change(self, _: None) -> None:
        self._is_changing = False
        visibility = self._data.visibility()
        # If connected readers could not be cut off yet, the next tick tries again.
        if visibility.is_locked or not visibility.is_marked:
            self._context.applier.wake()

    # -- a reader that holds the WAL

    def _review_wal(self) -> None:
        now_ns, was_reported = self._context.clock.now_ns(), self._held_wal_bytes > 0
        size_bytes = self._data.held_wal_bytes()
        # The node's own reading explains a WAL that begins to be held, but does not end the report of another reader.
        if not size_bytes or (self._is_reading and not was_reported):
            self._held_since_ns, self._held_wal_bytes = FAR_NS, 0
            return
        self._held_since_ns = min(self._held_since_ns, now_ns)
        if now_ns >= self._held_since_ns + HELD_NS:
            self._held_wal_bytes = size_bytes
            if not was_reported:
                self._context.log("warning", "wal_held", size_bytes=size_bytes)

    def faults(self) -> Iterator[Fault]:
        if self._held_wal_bytes:
            remedy = "end the transaction of the program that reads its file, such as a dashboard or a stopped worker"
            yield Fault(
                "wal_held", f"has a WAL of {self._held_wal_bytes >> 20:,} MiB that a reader holds: {remedy}"
            )
