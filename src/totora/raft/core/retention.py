"""Which entries and snapshots a log without a state machine keeps.

Its entries are the user's data, and its snapshots contain only the summary of the log. So a snapshot is only a place at which the
log can begin, here or on a follower. The log is compacted to a snapshot if `snapshot_bytes` of committed entries follow it, and,
with `keep_until_trimmed`, if the program has trimmed the entries up to it. A server keeps that snapshot, and offers it to
followers. So they get all entries that it keeps itself.
"""

from typing import Final

from ...config import Settings
from ...types import FAR_NS, LogIndex
from .summary import Snapshot

SNAPSHOTS_MAX: Final = 32
"""The most snapshots that a log without a state machine keeps.

A longer log has them further apart, so it is deleted in larger steps.
"""

SNAPSHOTS_MIN: Final = 4
"""The fewest snapshots that a log without a state machine may be limited to.

It needs the oldest, the newest, and two between them, because a leader keeps the oldest for a slow follower until two later
ones allow a compaction.
"""


class Retention:
    """The snapshots at which the log of one server can begin.

    sizes: `LogSummary.log_bytes` of each snapshot that the log continues, ascending.
    """

    def __init__(self, settings: Settings, sizes: dict[Snapshot, int]) -> None:
        self._promised_bytes = settings.snapshot_bytes or FAR_NS
        self._snapshots_max = max(SNAPSHOTS_MIN, settings.threshold(SNAPSHOTS_MAX))
        self._sizes = dict(sizes)
        self._needed_index: LogIndex = 1 if settings.keep_until_trimmed else FAR_NS
        """The first entry that the program needs.

        It is not stored, so with `keep_until_trimmed` a restarted server deletes nothing until the program trims again.
        """

    @property
    def snapshots(self) -> list[Snapshot]:
        """The snapshots to keep, ascending."""
        return list(self._sizes)

    def add(self, snapshot: Snapshot, log_bytes: int) -> None:
        """Add the newest snapshot. If there are too many then, drop the one whose neighbours are closest to each other."""
        self._sizes[snapshot] = log_bytes
        while len(self._sizes) > self._snapshots_max:
            sizes = list(self._sizes.values())
            closest = min(range(1, len(sizes) - 1), key=lambda at: sizes[at + 1] - sizes[at - 1])
            self.remove(self.snapshots[closest])

    def remove(self, snapshot: Snapshot) -> None:
        self._sizes.pop(snapshot, None)

    def remove_before(self, base_index: LogIndex) -> None:
        """Drop the snapshots that end before the log's base index, because the entries after them are gone."""
        self._sizes = {
            each: size for each, size in self._sizes.items() if each.last_included_index >= base_index
        }

    def trim(self, before: LogIndex) -> None:
        """Record that the program no longer needs the entries before this index."""
        self._needed_index = max(self._needed_index, before)

    def allows(self, snapshot: Snapshot, committed_bytes: int) -> bool:
        """Whether the log may be compacted to this snapshot.

        committed_bytes: the size of all committed batches since the log began (`LogSummary.settled_bytes`).
        """
        is_followed = committed_bytes - self._sizes[snapshot] >= self._promised_bytes
        return is_followed and snapshot.last_included_index < self._needed_index

    def due_bytes(self, committed_bytes: int) -> int:
        """Return the size that the log must reach before it can be compacted to one more snapshot."""
        ends = (size + self._promised_bytes for size in self._sizes.values())
        return next((end for end in ends if end > committed_bytes), FAR_NS)
