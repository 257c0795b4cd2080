"""`PartialEntries`: the entries of a mistake of which an undo keeps some records, and returns others.

Such an entry was one transaction, so its records may depend on each other, like a counter of IDs and the row that it has added.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ...classes.program.records.sources import Source
from ...types import LogIndex
from .plan import Plan

_OF_ENTRIES: Final = "FROM former JOIN decided USING (source, key)"


class PartialEntries:
    """It reads the table of `FormerValues`, which has the records of each entry."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._database: Final = plan.database
        self._database.execute(
            "CREATE TABLE decided (source, key, kept, late, PRIMARY KEY (source, key)) WITHOUT ROWID"
        )
        self._database.execute("CREATE INDEX former_by_entry ON former (entry)")

    def decide(self, source: Source, key: bytes, *, is_kept: bool, is_late: bool = False) -> None:
        """Note that a record is kept, or returns. This replaces an earlier decision. is_late: the plan is printed already."""
        row = self._plan.position_of(source), key, is_kept, is_late
        self._database.execute("REPLACE INTO decided VALUES (?, ?, ?, ?)", row)

    def entries(self, *, only_late: bool) -> Iterator[LogIndex]:
        condition = "min(kept) < max(kept) AND max(late) >= ?"
        query = f"SELECT entry {_OF_ENTRIES} GROUP BY entry HAVING {condition} ORDER BY entry"
        return (entry for (entry,) in self._database.execute(query, (only_late,)))

    def records_of(self, entry: LogIndex, *, are_kept: bool) -> Iterator[tuple[Source, bytes]]:
        query = f"SELECT source, key {_OF_ENTRIES} WHERE entry = ? AND kept = ?"
        for position, key in self._database.execute(query, (entry, are_kept)):
            yield self._plan.sources[position], key
