"""`PartialEntries`: the entries that an undo takes back only in part, because it keeps some of their records.

Such an entry was one transaction, so its records may depend on each other, like a counter of IDs and the row that it
has added.
"""

from collections.abc import Iterator
from typing import Final

from ....classes.program.records.sources import Source
from ....types import LogIndex
from .plan import Plan

_OF_ENTRIES: Final = "FROM former JOIN decided USING (source, key)"


class PartialEntries:
    """Finds the entries of which an undo restores some records and keeps others, so that the user can be warned.

    It reads the table of `FormerValues`, which has the records of each entry.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._database: Final = plan.database
        self._database.execute(
            "CREATE TABLE decided (source, key, kept, late, PRIMARY KEY (source, key)) WITHOUT ROWID"
        )
        self._database.execute("CREATE INDEX former_by_entry ON former (entry)")

    def decide(self, source: Source, key: bytes, *, is_kept: bool, is_late: bool = False) -> None:
        """Record whether the undo keeps a record as it is, or restores it. This replaces an earlier decision.

        is_late: the decision was made after the plan was printed.
        """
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
