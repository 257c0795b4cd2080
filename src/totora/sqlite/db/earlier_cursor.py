"""The cursor of commands that every node executes, before the feature level `Rule.SQLITE_CURSORS`.

Its behaviour must not change.
"""

import sqlite3
from collections.abc import Iterable
from typing import Any, Self

from ..schema.sql_text import statements_of
lazy from .database import Database, Parameters, RowFactory


class Cursor:
    """The cursor of release 0.8.0. The class must keep its name, which is in error texts that replicas compare."""

    __slots__ = ("_cursor", "_database", "_row_factory", "_total_rowcount")

    def __init__(self, database: Database) -> None:
        self._database = database
        self._cursor: sqlite3.Cursor | None = None
        self._row_factory: RowFactory | None = None
        self._total_rowcount: int | None = None
        """The sum of the row counts of the last `executemany`."""

    def execute(self, sql: str, parameters: Parameters = (), /) -> Self:
        if self._cursor is not None:
            self.close()
        self._cursor = self._database._current().execute(sql, parameters)
        self._row_factory = self._database._here.row_factory
        return self

    def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> Self:
        total = 0
        for each in parameters:
            total += self.execute(sql, each).rowcount
        # A statement that counts no rows has a `rowcount` of -1, and the total must not fall below that.
        self._total_rowcount = max(total, -1)
        return self

    def executescript(self, script: str, /) -> Self:
        for statement in statements_of(script):
            # Read and discard all rows, because SQLite runs a SELECT only as far as it is read.
            for _ in self.execute(statement):
                pass
        return self

    def fetchone(self) -> Any:
        rows = self._fetch(1)
        return rows[0] if rows else None

    def fetchmany(self, size: int = 1) -> list[Any]:
        return self._fetch(size)

    def fetchall(self) -> list[Any]:
        return self._fetch(None)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        rows = self._fetch(1)
        if not rows:
            raise StopIteration
        return rows[0]

    def _fetch(self, count: int | None) -> list[Any]:
        if self._cursor is None:
            return []
        rows = self._database._current().fetch(self._cursor, count)
        if self._row_factory is None:
            return rows
        return [self._row_factory(self._cursor, row) for row in rows]

    def close(self) -> None:
        connection = self._database._connection
        # Without a connection, the command or query has ended, which has already closed all its cursors.
        if self._cursor is not None and connection is not None:
            connection.close_cursor(self._cursor)
        self._cursor = None
        self._total_rowcount = None

    @property
    def rowcount(self) -> int:
        if self._total_rowcount is not None:
            return self._total_rowcount
        return -1 if self._cursor is None else self._cursor.rowcount

    @property
    def lastrowid(self) -> int | None:
        return None if self._cursor is None else self._cursor.lastrowid

    @property
    def description(self) -> Any:
        return None if self._cursor is None else self._cursor.description
