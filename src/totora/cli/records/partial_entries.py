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
            "CREATE TABLE decided (source, key, kept, PRIMARY KEY (source, key)) WITHOUT ROWID"
        )
        self._database.execute("CREATE INDEX former_by_entry ON former (entry)")

    def decide(self, source: Source, key: bytes, *, is_kept: bool) -> None:
        """Note that a record is kept, or returns. This replaces an earlier decision."""
        row = self._plan.position_of(source), key, is_kept
        self._database.execute("REPLACE INTO decided VALUES (?, ?, ?)", row)

    def entries(self) -> Iterator[LogIndex]:
        query = f"SELECT entry {_OF_ENTRIES} GROUP BY entry HAVING min(kept) < max(kept) ORDER BY entry"
        return (entry for (entry,) in self._database.execute(query))

    def records_of(self, entry: LogIndex, *, are_kept: bool) -> Iterator[tuple[Source, bytes]]:
        query = f"SELECT source, key {_OF_ENTRIES} WHERE entry = ? AND kept = ?"
        for position, key in self._database.execute(query, (entry, are_kept)):
            yield self._plan.sources[position], key
