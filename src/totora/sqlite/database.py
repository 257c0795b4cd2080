"""`Database` and `Cursor`: the part of the interface of `sqlite3` that commands and queries can use."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, Final, NoReturn, Protocol, Self, TypeAlias, TypeVar

from .kept_rows import Row
from .sql_text import statements_of

T = TypeVar("T")

Parameters: TypeAlias = Sequence[Any] | Mapping[str, Any]
RowFactory: TypeAlias = Callable[[sqlite3.Cursor, tuple[Any, ...]], Any]

_BLOCK_SAVEPOINT: Final = "totora_block"


class CallConnection(Protocol):
    """Gets the statements of a call. `CheckedConnection` describes the methods."""

    def call(self, method: Callable[..., T], *arguments: object) -> T: ...
    def execute(self, sql: str, parameters: Any) -> sqlite3.Cursor: ...
    def fetch(self, cursor: sqlite3.Cursor, count: int | None) -> list[Row]: ...
    def close_cursor(self, cursor: sqlite3.Cursor) -> None: ...


class _Call(threading.local):
    """The command or query that runs in this thread."""

    connection: CallConnection | None = None
    row_factory: RowFactory | None = None


class Database:
    """The `db` of a `SqliteMachine`. It works like a connection of `sqlite3`, but only within `apply` and `query`.

    It has `execute`, `executemany`, `executescript` and `cursor`. None of them commits.
    `with db:` undoes the changes of its block after an error. Refused SQL raises `sqlite3.NotSupportedError`.

    row_factory: as in `sqlite3`, for example `sqlite3.Row`. Set it in your constructor, or within a call for that call.
    """

    __slots__ = ("_here", "_row_factory")

    def __init__(self) -> None:
        self._row_factory: RowFactory | None = None
        self._here = _Call()

    @property
    def _connection(self) -> CallConnection | None:
        return self._here.connection

    @property
    def row_factory(self) -> RowFactory | None:
        return self._row_factory if self._here.connection is None else self._here.row_factory

    @row_factory.setter
    def row_factory(self, factory: RowFactory | None) -> None:
        if self._here.connection is None:
            self._row_factory = factory
        else:  # A value that a query has set must not reach the commands of this replica.
            self._here.row_factory = factory

    def execute(self, sql: str, parameters: Parameters = (), /) -> Cursor:
        """Execute one statement."""
        return Cursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> Cursor:
        """Execute one statement for each set of parameters."""
        return Cursor(self).executemany(sql, parameters)

    def executescript(self, script: str, /) -> Cursor:
        """Execute several statements. Unlike in `sqlite3`, this commits nothing."""
        return Cursor(self).executescript(script)

    def cursor(self) -> Cursor:
        return Cursor(self)

    def commit(self) -> NoReturn:
        raise sqlite3.NotSupportedError(
            "totora commits a command after `apply` has returned: remove commit()"
        )

    def rollback(self) -> NoReturn:
        raise sqlite3.NotSupportedError(
            "totora undoes a command that raises an error: raise one instead of rollback()"
        )

    def __enter__(self) -> Self:
        self.execute(f"SAVEPOINT {_BLOCK_SAVEPOINT}")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is not None:
            self.execute(f"ROLLBACK TO {_BLOCK_SAVEPOINT}")
        self.execute(f"RELEASE {_BLOCK_SAVEPOINT}")

    def _call(self, connection: CallConnection, method: Callable[..., T], *arguments: object) -> T:
        """Run a command or a query, whose statements go to this connection."""
        here = self._here
        here.connection = connection
        here.row_factory = self._row_factory
        try:
            return connection.call(method, *arguments)
        finally:
            here.connection = None

    def _current(self) -> CallConnection:
        connection = self._here.connection
        if connection is None:
            raise sqlite3.ProgrammingError(
                "`db` works only within apply() and query(): create tables with `tables`"
            )
        return connection


class Cursor:
    """The rows of a statement, as in `sqlite3.Cursor`. It is closed when its command or query ends.

    Later statements of the command do not change its rows.
    """

    __slots__ = ("_cursor", "_database", "_row_factory", "_total_rowcount")

    def __init__(self, database: Database) -> None:
        self._database = database
        self._cursor: sqlite3.Cursor | None = None
        self._row_factory: RowFactory | None = None
        self._total_rowcount: int | None = None
        """Of all statements of `executemany`."""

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
        self._total_rowcount = max(total, -1)  # Statements that count no rows have -1.
        return self

    def executescript(self, script: str, /) -> Self:
        for statement in statements_of(script):
            for _ in self.execute(statement):  # A SELECT runs only as far as it is read.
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
        if self._cursor is not None and connection is not None:  # The end of a call closes all its cursors.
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
