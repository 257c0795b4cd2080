"""`FollowerLog`: removes the log that a node keeps only for its followers, before that log fills its disk."""

from collections.abc import Callable
from functools import partial

from ....ports import DiskUsage
from ....types import NodeId
from ...core.roles import Leader
from ...storage.reserve import SPARE_BYTES
from ..node_context import NodeContext
from ..snapshots import Snapshots
from .space import snapshot_bytes_of


class FollowerLog:
    """Watches the free disk space while a node keeps old entries only for its followers, and removes them if needed.

    The removal ends a download, so it happens as late as possible. `Space` warns much earlier.

    due_bytes: the size of the log from which a write must call `measure`, because a burst can fill a disk within a
        second.
    dropped: the followers whose download was ended, and that still need a snapshot. Any thread may read it.
    """

    def __init__(self, node: NodeContext, snapshots: Snapshots, saved_bytes: Callable[[], int]) -> None:
        self._node, self._state = node, node.engine.raft.state
        self._snapshots, self._saved_bytes = snapshots, saved_bytes
        disk = node.opened.snapshots.disk
        self._usage = node.ports.disk_usage or (lambda: DiskUsage(0, disk.free_bytes(), 0, 0))
        self._is_measuring = False
        self._log_bytes = self.due_bytes = self._state.log.summary.log_bytes
        self.dropped: tuple[NodeId, ...] = ()

    def measure(self) -> None:
        """Begin to check the free space, if the node keeps entries only for its followers.

        Call this once a second, and when the log reaches `due_bytes`.
        """
        node, state = self._node, self._state
        self.dropped = tuple(peer for peer in self._downloading() if peer in self.dropped)
        if self._is_measuring:
            return
        # Reserve space for the growth of the log until the next measurement: `step_bytes`, and at most one more batch.
        step_bytes = node.settings.segment_bytes // 4
        growth_bytes = min(state.log.summary.log_bytes - self._log_bytes, node.settings.batch_limit_bytes)
        self._log_bytes = state.log.summary.log_bytes
        self.due_bytes = self._log_bytes + step_bytes
        if state.removable_index > state.log.base_index:
            self._is_measuring = True
            needed_bytes = node.settings.segment_bytes + SPARE_BYTES + step_bytes + growth_bytes
            # Measure on the reader thread, because the snapshot thread may be busy with one file for a long time.
            node.ports.reader.submit(self._usage, partial(node.guard, self._measured, needed_bytes))

    def _measured(self, log_needs_bytes: int, usage: DiskUsage | None, error: BaseException | None) -> None:
        """Remove the entries that are kept only for followers, if the measured free space is too small.

        An error is ignored, because the log reports a disk that fails.
        """
        node = self._node
        self._is_measuring = False
        # Ignore a failed measurement, and one from a network file system that reports no size.
        if usage is None or (node.ports.disk_usage is not None and not usage.total_bytes):
            return
        if usage.free_bytes < log_needs_bytes + snapshot_bytes_of(node, self._saved_bytes(), usage):
            node.engine.compact_fully()
            self._snapshots.prune()
            for peer, next_index in self._downloading().items():
                if next_index <= self._state.log.base_index and peer not in self.dropped:
                    self.dropped += (peer,)
                    node.log("warning", "disk_low", why=why_dropped(peer))

    def _downloading(self) -> dict[NodeId, int]:
        """Return the followers that need a snapshot, each with the entry that it will need afterwards."""
        progress = role.progress if isinstance(role := self._state.role, Leader) else {}
        return {peer: each.next_index for peer, each in progress.items() if each.phase == "snapshot"}


def why_dropped(peer: NodeId) -> str:
    """Explain why a follower's download was ended, as the rest of a sentence that begins with the leader's name."""
    return (
        f"lacked the disk space to keep its log while node {peer} downloaded a snapshot, so that download begins again: "
        f"free disk space, or check the network line of node {peer}"
    )
