"""`Plan`: the checked records of an import or an undo, in a temporary database on disk, so that they need no memory."""

import sqlite3
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from enum import Enum
from typing import Any, Final, NamedTuple

from ....classes.program.records.sources import Record, Source
from ...support.exits import Failed
from .touches import Touches


class Outcome(Enum):
    """What an import does with a line. EXPIRED and NOT_CONCERNED are only for lines that were exported from a past
    state.
    """

    ADD = "add"
    CHANGE = "change"
    UNCHANGED = "unchanged"
    NOT_EDITED = "not_edited"
    CONFLICT = "conflict"
    EXPIRED = "expired"
    NOT_CONCERNED = "not_concerned"


class Write(NamedTuple):
    """A record that an import or an undo plans to write.

    number: the number of its line in an import, or its position in the plan of an undo.
    expected: the value that the record had when it was checked.
    is_deleted: the undo deletes the record.
    before_entry: the undo gives the record its state before this entry.
    """

    number: int
    source: Source
    record: Record
    expected: bytes | None
    is_new: bool
    is_deleted: bool = False
    before_entry: int = 0


class Plan:
    """The checked lines and the planned writes of an import or an undo, kept on disk so that they need no memory.

    database: a temporary database. Other parts of the command keep their own tables in it.
    """

    def __init__(self, database: sqlite3.Connection, sources: Sequence[Source]) -> None:
        self.database: Final = database
        self.sources: Final = sources
        self._positions = {source: position for position, source in enumerate(sources)}
        database.execute("PRAGMA journal_mode = OFF")
        database.execute("CREATE TABLE lines (number INTEGER PRIMARY KEY, source, key)")
        database.execute(
            "CREATE TABLE writes (number INTEGER PRIMARY KEY, source, key, value, ttl_ns, expected, is_new, is_deleted, "
            "before_entry)"
        )
        self.touches: Final = Touches(database, sources)

    def position_of(self, source: Source) -> int:
        """Return the number that stands for a table or collection of records in the temporary database."""
        return self._positions[source]

    def count_unlisted(self) -> int:
        """Count the records that the entries to undo have written, and that have no line in the imported file."""
        written = "SELECT source, key FROM touches WHERE undone AND NOT deleted"
        return int(
            self.database.execute(
                f"SELECT count(*) FROM ({written} EXCEPT SELECT source, key FROM lines)"
            ).fetchone()[0]
        )

    def add_lines(self, lines: Iterable[tuple[int, Source, bytes]]) -> None:
        """Remember the number of each of these imported lines, and which record it is for."""
        rows = ((number, self._positions[source], key) for number, source, key in lines)
        self.database.executemany("INSERT INTO lines VALUES (?, ?, ?)", rows)

    def add_writes(self, writes: Iterable[Write]) -> None:
        rows = ((each.number, self._positions[each.source], *each.record, *each[3:]) for each in writes)
        self.database.executemany("INSERT INTO writes VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", rows)

    def repeated(self) -> tuple[int, int, Source, bytes] | None:
        """Find two lines for the same record. Return their numbers, its source and its key, or None if
        there are none.
        """
        found = self.database.execute(
            "SELECT min(number), max(number), source, key FROM lines GROUP BY source, key HAVING count(*) > 1 LIMIT 1"
        ).fetchone()
        return None if found is None else (found[0], found[1], self.sources[found[2]], found[3])

    def writes(self) -> Iterator[Write]:
        """Yield the planned writes in the order of their numbers."""
        return map(self._as_write, self.database.execute("SELECT * FROM writes ORDER BY number"))

    def writes_by_kind(self) -> Iterator[Write]:
        """Yield the planned deletions, then the changes, then the additions.

        In this order, a counter of IDs is never below the ID of an existing row between two transactions.
        """
        for kind in "is_deleted", "NOT is_deleted AND NOT is_new", "NOT is_deleted AND is_new":
            rows = self.database.execute(f"SELECT * FROM writes WHERE {kind} ORDER BY number")
            yield from map(self._as_write, rows)

    def write(self, number: int) -> Write:
        return self._as_write(
            self.database.execute("SELECT * FROM writes WHERE number = ?", (number,)).fetchone()
        )

    def remove_write(self, number: int) -> Write:
        write = self.write(number)
        self.database.execute("DELETE FROM writes WHERE number = ?", (number,))
        return write

    def _as_write(self, row: tuple[Any, ...]) -> Write:
        number, source, key, value, ttl_ns, expected, is_new, is_deleted, before_entry = row
        record = key, value, ttl_ns
        return Write(
            number, self.sources[source], record, expected, bool(is_new), bool(is_deleted), before_entry
        )


@contextmanager
def new_plan(sources: Sequence[Source]) -> Generator[Plan]:
    """Yield an empty `Plan` in a temporary file, which SQLite removes even if the process is killed.

    Raises Failed if the temporary directory is full.
    """
    try:
        with closing(sqlite3.Connection("")) as database:
            yield Plan(database, sources)
    except sqlite3.Error as error:
        raise Failed(
            f"the checked records cannot be kept in the temporary directory: {error}; set TMPDIR"
        ) from error
