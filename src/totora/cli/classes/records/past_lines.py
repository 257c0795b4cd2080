"""`PastLines`: decides which lines of `totora export --at` may return to their cluster, and says what that means."""

from collections.abc import Iterator
from typing import Final

from ...support.text import count, escape
from .later_changes import LaterChanges, Tally, entries_text
from .line_format import Line
from .plan import Outcome, Plan, Write
from .touches import Touch


class PastLines:
    """Decides which lines of `totora export --at` an import may write back, given what the log has changed since.

    has_end: the user has named the last entry to undo, with --until. Otherwise only deletions are undone, but all of
        them.
    """

    def __init__(self, later: LaterChanges, plan: Plan, *, has_end: bool, is_forced: bool) -> None:
        self.later: Final = later
        self._plan = plan
        self._has_end = has_end
        self._is_forced = is_forced
        self._checked_index: Final = later.index
        self._deleted: Final = Tally()
        self._fetched_rows = 0
        self._fetches: Final = Tally()

    def outcome(self, line: Line, *, exists: bool) -> Outcome | None:
        """Decide what happens to a line that differs from the cluster. Return None if the usual rules of an import
        apply.
        """
        touches = self._touches_of(line)
        if self._has_end and not any(each.is_undone for each in touches):
            return Outcome.NOT_CONCERNED
        if not self._is_forced and self._obstacle(touches) is not None:
            return Outcome.CONFLICT
        if exists and not self._has_end:
            return None
        if exists:
            self._note_fetches(line)
            return Outcome.CHANGE
        if touches:
            first = touches[-1]  # The list begins with the latest.
            self._deleted.add(first.command, first.entry)
        return Outcome.ADD

    def _touches_of(self, line: Line) -> list[Touch]:
        """Return the later assignments and deletions of the record in a line of an export, the latest first.

        Commands that have only read the row are left out, so they cause no conflict. An import cannot ask the user
        about them, and a single report that reads the table would keep all rows from being restored.
        """
        touches = self._plan.touches.in_effect(line.source, line.record[0])
        return [each for each in touches if not each.is_fetch]

    def _note_fetches(self, line: Line) -> None:
        touches = self._plan.touches.in_effect(line.source, line.record[0])
        fetches = [each.calls for each in touches if each.is_fetch]
        self._fetched_rows += bool(fetches)
        for calls in fetches:
            self._fetches.add_calls(calls)

    def _obstacle(self, touches: list[Touch]) -> Touch | None:
        return next(
            (each for each in touches if not (each.is_undone if self._has_end else each.is_deleted)), None
        )

    def why_conflict(self, line: Line) -> str | None:
        """Describe the later change that conflicts with a line, or return None if the log shows none."""
        if (found := self._obstacle(self._touches_of(line))) is None:
            return None
        return f"was {found.verb} later, by {escape(found.command)} in entry {found.entry:,}"

    def is_overtaken(self, write: Write) -> bool:
        """Whether the log has changed a record since the import began to check its lines."""
        if self._is_forced:
            return False
        return bool(
            self._plan.touches.after(write.source, write.record[0], self._checked_index, with_fetches=False)
        )

    def notes(self) -> Iterator[str]:
        """Yield the notes and warnings to print once all lines of the import have been checked."""
        deletions = sorted(self._deleted.values(), key=lambda each: -each.number)
        for each in deletions:
            yield f"to add: {count(each.number, 'record')} that {escape(each.command)} has deleted in {entries_text(each)}"
        if not self._has_end and len({entry for each in deletions for entry in (each.first, each.last)}) > 1:
            yield "warning: some of these deletions may be intended: totora undo takes back only the entries that you name"
        if self._has_end and (number := self._plan.count_unlisted()):
            yield (
                f"warning: those entries have added {count(number, 'record')}, or the file lacks them: nothing is deleted "
                "by an import, so use totora undo"
            )
        for each in self._fetches.values():
            yield f"warning: {escape(each.command)} has possibly written rows of this import, in {entries_text(each)}"
        if self._fetched_rows:
            yield (
                f"warning: later commands have fetched {count(self._fetched_rows, 'row')} that this import changes: if one "
                "has set a field to the value that it had, that is overwritten; totora undo shows these rows and lets you choose"
            )
        if self.later.gap is not None:
            yield f"warning: {self.later.gap}, so a missing record returns even if it was changed or deleted on purpose"
        yield from (f"warning: {each}" for each in self.later.warnings())
