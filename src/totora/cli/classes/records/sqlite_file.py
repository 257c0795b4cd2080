"""Writes the pages of an export into a new SQLite file, with a table for each exported collection.

Values reach SQLite only as parameters, and names only through `_Names`. So neither can become a part of a statement.
"""

import sqlite3
from collections.abc import Callable, Generator, Sequence
from contextlib import closing, contextmanager
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

from ....classes.program.records.sources import DictSource, Record, Source
from ...support.exits import Failed
from ...support.text import escape
from .line_format import Formats, LineFormat
from .sqlite_columns import Cell, Column, KeyColumns, ValueColumns

_INTEGERS: Final = range(-(2**63), 2**63)


@contextmanager
def sqlite_file(
    path: str, formats: Formats
) -> Generator[Callable[[Sequence[tuple[Source, Record]]], object]]:
    """Create the tables of an export in a SQLite file, and yield a function that writes a page of records.

    Raises Failed if SQLite cannot write the file.

    path: an empty file. The caller syncs it after the block, or deletes it after an error. So it needs no journal.
    """

    def write(page: Sequence[tuple[Source, Record]]) -> None:
        for source, found in groupby(page, itemgetter(0)):
            tables[source].insert([record for _, record in found])

    try:
        with closing(sqlite3.Connection(path, isolation_level=None)) as database:
            database.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; BEGIN")
            names = _Names()
            tables = {source: _Table(database, each, names) for source, each in formats.items()}
            yield write
            database.commit()
    except sqlite3.Error as error:
        raise Failed(f"SQLite cannot write the file: {escape(str(error))}") from error
    Path(path).chmod(0o400)


class _Names:
    """Gives out unique names for the tables of a file, or for the columns of a table."""

    def __init__(self) -> None:
        self._used: Final[set[bytes]] = set()

    def new(self, wanted: str) -> str:
        """Return an unused, quoted name that is close to the wanted one.

        SQLite ignores the case of ASCII letters in names, and reserves the prefix `sqlite_`.
        """
        stem = wanted.replace("\0", "_")
        name = stem = f"_{stem}" if stem.lower().startswith("sqlite_") else stem
        number = 1
        while name.encode().lower() in self._used:
            number += 1
            name = f"{stem}_{number}"
        self._used.add(name.encode().lower())
        return '"' + name.replace('"', '""') + '"'


class _Table:
    """The SQL table for one exported collection of records.

    It is created at once, so it also exists without records.
    """

    def __init__(self, database: sqlite3.Connection, form: LineFormat, table_names: _Names) -> None:
        self._database, self._form, self._table_names = database, form, table_names
        source = form.source
        self._keys: Final = None if source.key_hint is None else KeyColumns(source.key_hint)
        self._values: Final = ValueColumns(source.value_hint)
        self._has_ttl: Final = isinstance(source, DictSource)
        keys = [] if self._keys is None else self._keys.columns
        columns = [*keys, *self._values.columns, *([Column("_ttl_s", "REAL")] if self._has_ttl else [])]
        names = _Names()
        self._columns: Final = [names.new(each.name) for each in columns]
        self._types: Final = [each.sql_type for each in columns]
        self._primary: Final = [f"PRIMARY KEY ({', '.join(self._columns[: len(keys)])})"] if keys else []
        self._name: Final = table_names.new("_".join(filter(None, (source.owner, source.attribute))))
        self._create(self._name)

    def _create(self, name: str) -> None:
        columns = (" ".join(each).rstrip() for each in zip(self._columns, self._types, strict=True))
        self._database.execute(f"CREATE TABLE {name} ({', '.join((*columns, *self._primary))})")

    def insert(self, records: Sequence[Record]) -> None:
        # All rows are converted before the INSERT begins, because `_row` may recreate the table to change a column's
        # type.
        rows = list(map(self._row, records))
        self._database.executemany(
            f"INSERT INTO {self._name} VALUES ({', '.join('?' * len(self._columns))})", rows
        )

    def _row(self, record: Record) -> list[Cell]:
        key, stored, ttl_ns = record
        row = [] if self._keys is None else self._keys.cells(self._form.source.decode_key(key))
        row += self._values.cells(self._form.decoded(key, stored))
        if self._has_ttl:
            row.append(ttl_ns / 1e9 or None)
        for position, cell in enumerate(row):
            if type(cell) is int and cell not in _INTEGERS:
                row[position] = str(cell)
                if self._types[position] == "INTEGER":
                    self._change_to_text(position)
        return row

    def _change_to_text(self, position: int) -> None:
        """Change an INTEGER column to TEXT, because it would round a number of more than 64 bits.

        SQLite cannot change the type of a column, so this copies the rows so far to a new table.
        """
        self._types[position] = "TEXT"
        self._create(copy := self._table_names.new("copy"))
        self._database.execute(f"INSERT INTO {copy} SELECT * FROM {self._name}")
        self._database.execute(f"DROP TABLE {self._name}")
        self._database.execute(f"ALTER TABLE {copy} RENAME TO {self._name}")
