"""`History`: the positions of the latest events of a stream. The events may be bytes."""

from itertools import takewhile
from typing import Any, Final

import msgspec

HISTORY_BYTES_MAX: Final = 64 << 20
"""The size of a history beyond which its oldest events are dropped.

It may be exceeded by an eighth, so that many events are removed at once.
"""


class History(msgspec.Struct):
    """The positions of the latest events, which are consecutive except for one jump at each restore from a backup.

    last: the position of the latest event, or 0 if there was none.
    dropped: the position of the latest event that is no longer kept, or 0 if all are kept.
    sizes, size_bytes: the size of each kept event when it was emitted, and their sum. `sizes` begins with the
        `jumps`, as negative numbers. Another field would change the stored schemas of users' classes, and the checksums that
        members of earlier releases compare.
    """

    last: int = 0
    dropped: int = 0
    sizes: list[int] = []
    size_bytes: int = 0

    @property
    def jumps(self) -> list[tuple[int, int]]:
        """The gaps that restores from backups have left in the event positions, the oldest first.

        Each is the position before the gap and the one after it. The last gap may have no event after it yet.
        """
        positions = [-number for number in takewhile(lambda number: number < 0, self.sizes)]
        return list(zip(positions[::2], positions[1::2], strict=True))

    def set_jumps(self, jumps: list[tuple[int, int]]) -> None:
        self.sizes[: 2 * len(self.jumps)] = [-position for jump in jumps for position in jump]

    @property
    def next_position(self) -> int:
        if self.sizes and self.sizes[0] < 0 and (jump := self.jumps[-1])[0] == self.last:
            return jump[1]
        return self.last + 1

    def skip_to(self, next_position: int) -> None:
        """Let the next event jump to at least this position, after the cluster was restored from a backup.

        A stream that has never had an event is not changed.
        """
        if self.last:
            earlier = [jump for jump in self.jumps if jump[0] != self.last]
            self.set_jumps([*earlier, (self.last, max(self.next_position + 1, next_position))])

    def runs(self, count: int) -> list[tuple[range, int]]:
        """Return the positions of the latest `count` events as ranges without gaps, the oldest first.

        Each range comes with the index of its first event among those events.
        """
        found, last = [], self.last
        for before, first in reversed([(0, 0), *self.jumps]):
            if positions := range(max(first, last + 1 - count), last + 1):
                count -= len(positions)
                found.append((positions, count))
            last = before
        return found[::-1]

    def add(self, events: list[Any], event: object, size_bytes: int, position: int, limit: int) -> None:
        """Append an event to `events`, and drop old ones when there are too many.

        limit: the number of events to keep, unless they exceed `HISTORY_BYTES_MAX`.
        """
        events.append(event)
        self.last = position
        self.sizes.append(size_bytes)
        self.size_bytes += size_bytes
        self._shorten(events, limit)

    def _shorten(self, events: list[Any], limit: int) -> None:
        """Remove the oldest events once the limit on their number or size is exceeded by more than an eighth."""
        # Removing several at once makes the cost of each event independent of the limits.
        if len(events) <= limit * 9 // 8 and self.size_bytes <= HISTORY_BYTES_MAX * 9 // 8:
            return
        count, start = max(0, len(events) - limit), 2 * len(self.jumps)
        self.size_bytes -= sum(self.sizes[start : start + count])
        while self.size_bytes - self.sizes[start + count] >= HISTORY_BYTES_MAX:
            self.size_bytes -= self.sizes[start + count]
            count += 1
        del events[:count], self.sizes[start : start + count]
        self.dropped = self.runs(len(events) + 1)[0][0].start
        self.set_jumps([jump for jump in self.jumps if jump[0] >= self.dropped])


class Stream(msgspec.Struct, array_like=True):
    """The kept events of one stored name, each in MessagePack."""

    events: list[bytes] = []
    history: History = msgspec.field(default_factory=History)

    def copy(self) -> Stream:
        return Stream(
            list(self.events), msgspec.structs.replace(self.history, sizes=self.history.sizes.copy())
        )
