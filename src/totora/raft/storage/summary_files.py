"""The snapshot files of a log without a state machine, which contain only the summary of the log.

A later snapshot cannot replace a damaged one, because a follower that gets it would lack the entries in between
(`raft.core.retention`). So the summaries are also kept in memory, and a damaged file is written again with the same bytes.
At a start, memory has no copy. So a node does not start if the file with which its followers would begin is damaged.
"""

from __future__ import annotations

from collections.abc import Callable

from ...errors import StorageError
from ...ports import Disk
from ...types import LogIndex
from ..core.summary import LogSummary, Snapshot, log_bytes_in
from .segment import is_shortage, named
from .snapshot_format import END_BYTES, encode_header
from .snapshots import REWRITTEN, SnapshotFiles, SnapshotWriter, index_of


class SummaryFiles(SnapshotFiles):
    """The snapshots in the directory of such a log."""

    def __init__(self, disk: Disk) -> None:
        super().__init__(disk)
        self._summaries: dict[LogIndex, bytes] = {}

    def _add(self, snapshot: Snapshot, summary: bytes) -> None:
        self._summaries[snapshot.last_included_index] = summary
        super()._add(snapshot, summary)

    def _forget(self, index: LogIndex) -> None:
        super()._forget(index)
        self._summaries.pop(index, None)

    def require_oldest(self, base_index: LogIndex) -> None:
        """Raises StorageError if the oldest snapshot that a log after `base_index` continues is damaged.

        A complete log needs none, because followers get it from its first entry.
        """
        if (intact := self.oldest(base_index, ())) is None:
            return
        with named(self.disk, ""):
            names = sorted(self.disk.list())
        for name in names:
            if base_index <= (index_of(name) or 0) < intact.last_included_index:
                raise StorageError(
                    f"{self.disk.path}/{name}",
                    None,
                    f"damaged, so new members and backups would lack the entries up to {intact.last_included_index:,}: copy "
                    "the file from another member, or replace this node by a new one, or delete the file to accept that",
                )

    def sizes(self, base_index: LogIndex) -> dict[Snapshot, int]:
        """`LogSummary.log_bytes` of each snapshot that a log after `base_index` continues, ascending."""
        continued = (each for each in self.found()[::-1] if each.last_included_index >= base_index)
        return {each: log_bytes_in(self._summaries[each.last_included_index]) for each in continued}

    def check(self, snapshot: Snapshot, damaged: Callable[[StorageError], None]) -> LogSummary | None:
        """Like `SnapshotFiles.check`, but a damaged file is replaced. Raises StorageError if that fails."""
        index, term = snapshot.last_included_index, snapshot.last_included_term
        if self._known.get(index) != snapshot or self._has_parts(snapshot):
            return super().check(snapshot, damaged)
        try:
            return self.verify(snapshot)
        except StorageError as error:
            if is_shortage(error):
                raise
            damaged(error)
        SnapshotWriter(self, REWRITTEN, index, term, self._summaries[index], snapshot.size_bytes).finish()
        return self.verify(snapshot)

    def _has_parts(self, snapshot: Snapshot) -> bool:
        """Whether a node with a state machine has written the file. Its summary is then not enough to write it again."""
        index, term = snapshot.last_included_index, snapshot.last_included_term
        return snapshot.size_bytes != len(encode_header(index, term, self._summaries[index])) + END_BYTES
