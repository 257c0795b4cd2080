"""`CatchUpLog`: keeps the log that other voters lack, while this node may not send them its snapshots.

A quarantined node still votes. If it is the only running member with the latest entries, it must lead, and the others can catch
up only from its log. Without that log, a majority would run and commit nothing.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from ...raft.node.directory.opening import Opened
from ...types import FAR_NS, LogIndex, NodeId
from .context import Context

MEMORY_BYTES_MAX: Final = 256 << 20
"""The free space that is assumed for a log in memory, which has no disk to measure."""

SPARE_SEGMENTS: Final = 2
SPARE_STATES: Final = 4
"""The disk keeps room for `SPARE_SEGMENTS` files of the log, and for this many copies of the state.

These are a snapshot, a checkpoint, and the two files of a repair.
"""


class CatchUpLog:
    """Limits the compaction of one node's log. The kept entries take at most half of the disk space that is not spare.

    may_send: whether the node may send its snapshots.
    """

    def __init__(self, context: Context, opened: Opened, may_send: Callable[[], bool]) -> None:
        self._context, self._raft, self._may_send = context, context.raft, may_send
        self._free_bytes = (lambda: MEMORY_BYTES_MAX) if opened.volatile else opened.snapshots.disk.free_bytes
        self._applied: dict[NodeId, LogIndex] = {}
        """The applied index that each other voter has reported last.

        It is 0 for a voter that has not reported since this start, because that one may lack everything.
        """
        self._usual_bytes = self._raft.log.summary.log_bytes
        """The total bytes ever appended to the log, at the last time that it kept no entries only for other voters."""
        self._is_measuring = False

    def reported(self, peer: NodeId, applied_index: LogIndex) -> None:
        """Note that a member has applied the log up to this entry, so it no longer needs the earlier ones."""
        self._applied[peer] = applied_index
        self._limit()

    def tick(self) -> None:
        self._limit()
        if not self._is_keeping:
            self._usual_bytes = self._raft.log.summary.log_bytes
        elif not self._is_measuring:
            self._is_measuring = True
            self._context.keeper.submit(self._free_bytes, partial(self._context.guard, self._measured))

    def _limit(self) -> None:
        state = self._raft.state
        self._applied = {id: self._applied.get(id, 0) for id in state.other_voters}
        index = FAR_NS if self._may_send() else min(self._applied.values(), default=FAR_NS)
        if index != state.compaction_limit:
            self._context.engine.limit_compaction(index)

    @property
    def _is_keeping(self) -> bool:
        """Whether entries kept for other voters prevent compacting the log up to the second newest snapshot."""
        state = self._raft.state
        older_index = state.snapshots[-2].last_included_index if len(state.snapshots) > 1 else 0
        return older_index > max(state.compaction_limit, state.log.base_index)

    def _measured(self, free_bytes: int | None, error: BaseException | None) -> None:
        """Drop the entries that are kept for other voters if they take too much of the disk.

        free_bytes: the free space, or None if the disk has failed, which its next write reports.
        """
        context = self._context
        self._is_measuring = False
        kept_bytes = self._raft.log.summary.log_bytes - self._usual_bytes
        spare_bytes = (
            SPARE_SEGMENTS * context.settings.segment_bytes + SPARE_STATES * context.local.state.size_bytes
        )
        if free_bytes is not None and self._is_keeping and kept_bytes > free_bytes - spare_bytes:
            context.log(
                "warning", "catch_up_log_dropped", peer=min(self._applied, key=self._applied.__getitem__)
            )
            context.engine.limit_compaction(FAR_NS)
            self._usual_bytes = self._raft.log.summary.log_bytes
            self._limit()
