"""`Plan`: the checked lines of an import, in a temporary database on disk. So they need no memory, and the file is read once."""

from __future__ import annotations

import sqlite3
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import NamedTuple

from ...machines.program.records.sources import Record, Source
from ..support.exits import Failed


class Write(NamedTuple):
    """number: that of the line. expected: the value that the record had when the line was checked."""

    number: int
    source: Source
    record: Record
    expected: bytes | None


class Plan:
    def __init__(self, database: sqlite3.Connection, sources: Sequence[Source]) -> None:
        self._database, self._sources = database, sources
        self._positions = {source: position for position, source in enumerate(sources)}
        database.execute("PRAGMA journal_mode = OFF")
        database.execute("CREATE TABLE lines (number INTEGER PRIMARY KEY, source, key)")
        database.execute(
            "CREATE TABLE writes (number INTEGER PRIMARY KEY, source, key, value, ttl_ns, expected)"
        )

    def add_lines(self, lines: Iterable[tuple[int, Source, bytes]]) -> None:
        """Remember the number, the source and the key of these lines."""
        rows = ((number, self._positions[source], key) for number, source, key in lines)
        self._database.executemany("INSERT INTO lines VALUES (?, ?, ?)", rows)

    def add_writes(self, writes: Iterable[Write]) -> None:
        rows = ((each.number, self._positions[each.source], *each.record, each.expected) for each in writes)
        self._database.executemany("INSERT INTO writes VALUES (?, ?, ?, ?, ?, ?)", rows)

    def repeated(self) -> tuple[int, int, Source, bytes] | None:
        """The numbers of two lines for the same record, its source and its key; None: there are none."""
        found = self._database.execute(
            "SELECT min(number), max(number), source, key FROM lines GROUP BY source, key HAVING count(*) > 1 LIMIT 1"
        ).fetchone()
        return None if found is None else (found[0], found[1], self._sources[found[2]], found[3])

    def writes(self) -> Iterator[Write]:
        """In the order of the file."""
        for number, source, key, value, ttl_ns, expected in self._database.execute(
            "SELECT * FROM writes ORDER BY number"
        ):
            yield Write(number, self._sources[source], (key, value, ttl_ns), expected)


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
