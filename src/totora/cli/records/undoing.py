"""`Undo`: decides which lines of `totora export --at` may return to their cluster, and says what that means."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from ..support.text import count, escape
from .later_changes import LaterChanges
from .line_format import Line
from .plan import Outcome, Plan, Touch, Write


class Undo:
    """has_end: the user has named the last entry of the mistake. Otherwise only deletions are undone, but all of them."""

    def __init__(self, later: LaterChanges, plan: Plan, *, has_end: bool, is_forced: bool) -> None:
        self.later: Final = later
        self._plan, self._has_end, self._is_forced = plan, has_end, is_forced
        self._checked_index: Final = later.index
        self._deleted: Final = Counter[str]()
        self._entries: Final[dict[str, tuple[int, int]]] = {}

    def outcome(self, line: Line, *, exists: bool) -> Outcome | None:
        """For a line that differs from the cluster. None: the usual rules apply."""
        touches = self._plan.touches(line.source, line.record[0])
        if self._has_end and not any(each.is_undone for each in touches):
            return Outcome.NOT_CONCERNED
        if not self._is_forced and self._obstacle(touches) is not None:
            return Outcome.CONFLICT
        if exists:
            return Outcome.CHANGE if self._has_end else None
        for each in touches[-1:]:
            first, last = self._entries.get(each.command, (each.entry, each.entry))
            self._entries[each.command] = min(first, each.entry), max(last, each.entry)
            self._deleted[each.command] += 1
        return Outcome.ADD

    def _obstacle(self, touches: list[Touch]) -> Touch | None:
        return next(
            (each for each in touches if not (each.is_undone if self._has_end else each.is_deleted)), None
        )

    def why_conflict(self, line: Line) -> str | None:
        """The later change of its record; None: the log shows none."""
        if (found := self._obstacle(self._plan.touches(line.source, line.record[0]))) is None:
            return None
        return f"was {'deleted' if found.is_deleted else 'written'} later, by {escape(found.command)} in entry {found.entry:,}"

    def is_overtaken(self, write: Write) -> bool:
        """Whether the log has changed a record since the check began."""
        touches = self._plan.touches(write.source, write.record[0])
        return not self._is_forced and any(each.entry > self._checked_index for each in touches)

    def notes(self) -> Iterator[str]:
        """What the user should know after the check."""
        for command, number in self._deleted.most_common():
            first, last = self._entries[command]
            entries = f"entry {first:,}" if first == last else f"entries {first:,} to {last:,}"
            yield f"to add: {count(number, 'record')} that {escape(command)} has deleted in {entries}"
        if not self._has_end and len({entry for each in self._entries.values() for entry in each}) > 1:
            yield "warning: some of these deletions may be intended: --until undoes only those up to an entry"
        if self._has_end and (number := self._plan.count_unlisted()):
            yield f"warning: those entries also wrote {count(number, 'record')} that the file lacks: nothing is deleted"
        if self.later.gap is not None:
            yield f"warning: {self.later.gap}, so a missing record returns even if it was changed or deleted on purpose"
        if version := self.later.undone_version:
            yield f"warning: this undoes the migration to version {version}, which does not run again"
