"""`Plan`: the checked lines of an import, in a temporary database on disk. So they need no memory, and the file is read once."""

from __future__ import annotations

import sqlite3
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from enum import Enum
from typing import NamedTuple

from ...machines.program.records.sources import Record, Source
from ..support.exits import Failed


class Outcome(Enum):
    """What an import does with a line. The last two are only for lines of the past."""

    ADD = "add"
    CHANGE = "change"
    UNCHANGED = "unchanged"
    NOT_EDITED = "not_edited"
    CONFLICT = "conflict"
    EXPIRED = "expired"
    NOT_CONCERNED = "not_concerned"


class Touch(NamedTuple):
    """An entry has written or deleted a record. is_undone: it belongs to the mistake that the user has named."""

    entry: int
    command: str
    is_deleted: bool
    is_undone: bool


class Write(NamedTuple):
    """number: that of the line. expected: the value that the record had when the line was checked."""

    number: int
    source: Source
    record: Record
    expected: bytes | None
    is_new: bool


class Plan:
    def __init__(self, database: sqlite3.Connection, sources: Sequence[Source]) -> None:
        self._database, self._sources = database, sources
        self._positions = {source: position for position, source in enumerate(sources)}
        database.execute("PRAGMA journal_mode = OFF")
        database.execute("CREATE TABLE lines (number INTEGER PRIMARY KEY, source, key)")
        database.execute(
            "CREATE TABLE writes (number INTEGER PRIMARY KEY, source, key, value, ttl_ns, expected, is_new)"
        )
        database.execute(
            "CREATE TABLE touches (source, key, entry, command, deleted, undone, PRIMARY KEY (source, key, deleted, undone))"
        )

    def add_touches(self, touches: Iterable[tuple[Source, bytes | None, Touch]]) -> None:
        """Remember the latest touch of each kind for these keys. None, which is stored as 0, stands for all keys."""
        rows = ((self._positions[source], 0 if key is None else key, *each) for source, key, each in touches)
        self._database.executemany("REPLACE INTO touches VALUES (?, ?, ?, ?, ?, ?)", rows)

    def touches(self, source: Source, key: bytes) -> list[Touch]:
        """Those of a record, the latest first."""
        query = "SELECT * FROM touches WHERE source = ? AND key IN (?, 0) ORDER BY entry DESC"
        return [Touch(*row[2:]) for row in self._database.execute(query, (self._positions[source], key))]

    def count_unlisted(self) -> int:
        """The number of records that undone entries have written, and that have no line."""
        written = "SELECT source, key FROM touches WHERE undone AND NOT deleted"
        return int(
            self._database.execute(
                f"SELECT count(*) FROM ({written} EXCEPT SELECT source, key FROM lines)"
            ).fetchone()[0]
        )

    def add_lines(self, lines: Iterable[tuple[int, Source, bytes]]) -> None:
        """Remember the number, the source and the key of these lines."""
        rows = ((number, self._positions[source], key) for number, source, key in lines)
        self._database.executemany("INSERT INTO lines VALUES (?, ?, ?)", rows)

    def add_writes(self, writes: Iterable[Write]) -> None:
        rows = (
            (each.number, self._positions[each.source], *each.record, each.expected, each.is_new)
            for each in writes
        )
        self._database.executemany("INSERT INTO writes VALUES (?, ?, ?, ?, ?, ?, ?)", rows)

    def repeated(self) -> tuple[int, int, Source, bytes] | None:
        """The numbers of two lines for the same record, its source and its key; None: there are none."""
        found = self._database.execute(
            "SELECT min(number), max(number), source, key FROM lines GROUP BY source, key HAVING count(*) > 1 LIMIT 1"
        ).fetchone()
        return None if found is None else (found[0], found[1], self._sources[found[2]], found[3])

    def writes(self) -> Iterator[Write]:
        """In the order of the file."""
        for number, source, key, value, ttl_ns, expected, is_new in self._database.execute(
            "SELECT * FROM writes ORDER BY number"
        ):
            yield Write(number, self._sources[source], (key, value, ttl_ns), expected, is_new)


@contextmanager
def new_plan(sources: Sequence[Source]) -> Generator[Plan]:
    """Raises Failed if the temporary directory is full. SQLite removes the file, also if the process is killed."""
    try:
        with closing(sqlite3.connect("")) as database:
            yield Plan(database, sources)
    except sqlite3.Error as error:
        raise Failed(
            f"the checked records cannot be kept in the temporary directory: {error}; set TMPDIR"
        ) from error
