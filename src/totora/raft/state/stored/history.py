"""`History`: how far the data of a stored machine is known to be what was acknowledged. It knows no node and no file.

    a replayed command is unchecked -> this program has logged its result: it is original
                                    -> another program has logged the same result: it is unconfirmed, so the node has no vote
                                    -> there is no result to compare: it is unknown, so calls go on waiting

Each index is that of the first command of its kind, because all later data depends on that command. 0: there is none.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from ....types import LogIndex
from ...storage.audit import Contradiction, HistoryRecord

RANGES_MAX: Final = 1_024
"""Further ranges of unchecked commands are joined. At worst, the entries between them then count as unknown commands."""


def _earliest(*indexes: LogIndex) -> LogIndex:
    return min(filter(None, indexes), default=0)


class History:
    """record: of the last start. passed_index: the last command in the data.

    own_index: see `HistoryRecord`.
    is_inherited: the data has a replay of an earlier start, which may have had another program.
    is_empty: the node has started without usable data.
    """

    def __init__(
        self, program: int, record: HistoryRecord | None, passed_index: LogIndex, *, is_empty: bool
    ) -> None:
        self._program = program
        self._unchecked = deque[range]()
        self.is_empty: Final = is_empty
        record = record or HistoryRecord(program)
        self.own_index = record.own_index if record.program == program else None
        self.is_inherited = 0 < record.replayed_index <= passed_index
        self.unconfirmed_index: LogIndex = 0
        self.unknown_index: LogIndex = 0
        self.contradiction: Contradiction | None = None
        if self.is_inherited:
            self.unconfirmed_index = record.replayed_index
            self.unknown_index = 0 if record.may_serve else record.replayed_index
            self.contradiction = record.contradiction
        self.is_changed: Final = record.program != program or self.is_inherited

    def is_own(self, index: LogIndex) -> bool:
        """Whether this program was in use when the command was new."""
        return self.own_index is not None and index > self.own_index

    @property
    def unchecked_index(self) -> LogIndex:
        return self._unchecked[0].start if self._unchecked else 0

    @property
    def doubted_index(self) -> LogIndex:
        """The first command that is unconfirmed or unknown."""
        return _earliest(self.unconfirmed_index, self.unknown_index)

    @property
    def replayed_index(self) -> LogIndex:
        """The first command that is not known to be original."""
        return _earliest(self.doubted_index, self.unchecked_index)

    @property
    def record(self) -> HistoryRecord:
        """What a restart must know. The replay of an unchanged program is left out, so that it needs no write."""
        unchecked_index = 0 if self.is_own(self.unchecked_index) else self.unchecked_index
        return HistoryRecord(
            self._program,
            self.own_index,
            _earliest(self.doubted_index, unchecked_index),
            may_serve=not (self.unknown_index or unchecked_index),
            contradiction=self.contradiction,
        )

    def add_unchecked(self, commands: range) -> None:
        ranges = self._unchecked
        if ranges and (ranges[-1].stop == commands.start or len(ranges) >= RANGES_MAX):
            commands = range(ranges.pop().start, commands.stop)
        ranges.append(commands)

    def take_unchecked(self, last_index: LogIndex) -> LogIndex:
        """Remove the unchecked commands up to this one, and return the first. They are original unless they are marked."""
        ranges = self._unchecked
        first_index = self.unchecked_index
        while ranges and ranges[0].start <= last_index:
            if rest := range(last_index + 1, ranges.popleft().stop):
                ranges.appendleft(rest)
        return first_index if first_index <= last_index else 0

    def mark_unconfirmed(self, index: LogIndex) -> None:
        self.unconfirmed_index = _earliest(self.unconfirmed_index, index)

    def mark_unknown(self, index: LogIndex) -> None:
        """This does not apply to an unchanged program, which must always restart."""
        if not self.is_own(index):
            self.unknown_index = _earliest(self.unknown_index, index)

    def inherit(self, index: LogIndex) -> None:
        """The data comes from a member whose replay begins here. A copy must not have the vote that its source lacks."""
        self.mark_unconfirmed(index)
        self.is_inherited |= index > 0

    def confirm(self) -> None:
        """All data counts as original."""
        self._unchecked.clear()
        self.unconfirmed_index = self.unknown_index = 0
        self.contradiction = None
        self.is_inherited = False
