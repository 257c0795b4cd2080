"""`Connection` and `Cursor`, with the members of `sqlite3`."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache, partial
from itertools import islice
from typing import Any, Final, Self

from ..methods.parameters import plain_parameters
from ..sql_text import quoted, statement_of, statements_of, tokens_of, unquoted
from .database import SqlDatabase
from .link import Block, Link
from .statements import Answer, Sql
from .transaction import Transaction

_PRAGMA: Final = re.compile(
    r"\s*pragma\s+(?:(\w+)\.)?(\w+)\s*(?:[=(]\s*(.*?)\)?)?[\s;]*", re.IGNORECASE | re.DOTALL
)
_DESCRIBING: Final = (
    "table_info",
    "table_xinfo",
    "index_list",
    "index_info",
    "index_xinfo",
    "foreign_key_list",
)
_TUNING: Final = ("journal_mode", "synchronous", "cache_size", "mmap_size", "temp_store")


class Connection:
    """As in `sqlite3`, a transaction begins with BEGIN, or with the first change unless `isolation_level` is None.

    After `sqlite3.Error` from `commit`, the transaction has had no effect. `totora.OutcomeUnknown` is no such error.
    """

    Error, IntegrityError, OperationalError = sqlite3.Error, sqlite3.IntegrityError, sqlite3.OperationalError

    def __init__(
        self,
        database: SqlDatabase,
        *,
        timeout: float = 5.0,
        isolation_level: str | None = "",
        block: Block | None = None,
    ) -> None:
        self.isolation_level = isolation_level
        self.row_factory: Callable[..., Any] | None = None
        self._database: Final = database
        self._link: Final = Link(database, block)
        self._is_closed = False
        self._timeout_s = timeout
        self._transaction: Transaction | None = None
        self._savepoints: list[str] = []
        """If the first one has begun the transaction, its release commits. Otherwise the first one is empty."""
        self._last_rowid = 0
        self._options: Final = {"foreign_keys": int(database.owns_schema), "read_uncommitted": 0}

    @property
    def in_transaction(self) -> bool:
        return self._transaction is not None

    def cursor(self) -> Cursor:
        return Cursor(self)

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:
        return Cursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Cursor:
        return Cursor(self).executemany(sql, parameters)

    def executescript(self, script: str, /) -> Cursor:
        return Cursor(self).executescript(script)

    def create_function(self, name: str, *_: object, **__: object) -> None:
        if name not in ("regexp", "floor"):  # SQLAlchemy creates these.
            raise sqlite3.NotSupportedError(f"SQL runs on the nodes, which lack the function {name}")

    def commit(self) -> None:
        self._require_open()
        if self._transaction is not None:
            self._link.run(self._transaction.commit)
        self._transaction = None

    def rollback(self) -> None:
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            transaction.rollback()

    def close(self) -> None:
        self.rollback()
        self._is_closed = True

    __del__ = close

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        try:
            if kind is None:
                self.commit()
        finally:
            self.rollback()

    def _require_open(self) -> None:
        if self._is_closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed database.")

    def _run(self, text: str, parameters: list[Any], *, may_begin: bool = True) -> Answer:
        self._require_open()
        statement = statement_of(text)
        word = statement.first_word
        if word in ("commit", "end") or (word == "rollback" and "to" not in statement.names):
            if self._transaction is None:
                raise sqlite3.OperationalError(f"cannot {word} - no transaction is active")
            self.rollback() if word == "rollback" else self.commit()
            return Answer()
        if word == "pragma":
            return self._pragma(text)
        has_keys = bool(self._options["foreign_keys"])
        is_change = word in ("insert", "update", "delete", "replace") and self.isolation_level is not None
        if self._transaction is None and (word in ("begin", "savepoint") or (is_change and may_begin)):
            self._transaction = Transaction(
                self._database, has_foreign_keys=has_keys, timeout_s=self._timeout_s
            )
            self._savepoints = [] if word == "savepoint" else [""]
        elif word == "begin":
            raise sqlite3.OperationalError("cannot start a transaction within a transaction")
        if word == "begin" and not statement.names.isdisjoint(("immediate", "exclusive")):
            try:
                self._run("SELECT 1", [()])
            except BaseException:
                self.rollback()
                raise
        if word in ("begin", ""):
            return Answer()
        sql = Sql(text, [plain_parameters(text, each) for each in parameters], self._last_rowid)
        if self._transaction is not None:
            answer = self._link.run(partial(self._transaction.execute, sql))
        elif sql.needs_turn:
            answer = self._link.write(sql, has_foreign_keys=has_keys, timeout_s=self._timeout_s)
        else:
            answer = self._link.read(sql, timeout_s=self._timeout_s)
        self._last_rowid = answer.last_rowid
        if answer.failure is not None:
            raise answer.failure.exception()
        if word in ("savepoint", "release", "rollback"):
            self._follow_savepoint(word, unquoted([each for each in tokens_of(text) if each != ";"][-1]))
        return answer

    def _follow_savepoint(self, word: str, name: str) -> None:
        if word == "savepoint":
            self._savepoints.append(name)
            return
        position = len(self._savepoints) - 1 - self._savepoints[::-1].index(name)
        del self._savepoints[position + (word == "rollback") :]
        if not self._savepoints:
            self.commit()

    def _pragma(self, sql: str) -> Answer:
        schema, name, value = match.groups() if (match := _PRAGMA.fullmatch(sql)) else (None, "", None)
        name = name.lower()
        if name in _DESCRIBING and value:
            return self._run(f"SELECT * FROM pragma_{name}(?, ?)", [[unquoted(value), schema or "main"]])
        if name == "foreign_key_check":
            return self._run("SELECT * FROM pragma_foreign_key_check(?)", [[value and unquoted(value)]])
        if name == "busy_timeout":
            self._timeout_s = int(value) / 1000 if value else self._timeout_s
            return Answer(("timeout",), [(round(1000 * self._timeout_s),)])
        if name in self._options and value is None:
            return Answer((name,), [(self._options[name],)])
        if name in self._options and self._transaction is None:
            self._options[name] = int(unquoted(value.strip()) in ("on", "1", "true", "yes"))
        if name in self._options or name in _TUNING:
            return Answer()
        raise sqlite3.NotSupportedError(f"totora sets the options of SQLite: remove {sql.strip()}")


@lru_cache(256)
def _described(names: tuple[str, ...]) -> sqlite3.Cursor:
    """`sqlite3.Row` takes its names only from a real cursor."""
    connection = sqlite3.connect(":memory:")
    cursor = connection.execute("SELECT " + ", ".join(f"0 AS {quoted(name)}" for name in names))
    connection.close()
    return cursor


class Cursor:
    """It gets all rows at once."""

    arraysize = 1

    def __init__(self, connection: Connection) -> None:
        self.connection: Final = connection
        self.row_factory = connection.row_factory
        self._show(Answer())

    def _show(self, answer: Answer) -> Self:
        self.description = answer.names and tuple((name, *[None] * 6) for name in answer.names)
        self.rowcount, self.lastrowid = answer.rowcount, self.connection._last_rowid
        self._rows: Iterator[Any] = iter(answer.rows)
        if self.row_factory is not None and answer.names:
            factory, described = self.row_factory, _described(answer.names)
            self._rows = (factory(described, row) for row in answer.rows)
        return self

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        return self._show(self.connection._run(sql, [parameters]))

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        return self._show(self.connection._run(sql, list(parameters)))

    def executescript(self, script: str, /) -> Self:
        self.connection.commit()
        for statement in statements_of(script):
            self.connection._run(statement, [()], may_begin=False)
        return self._show(Answer())

    def __iter__(self) -> Iterator[Any]:
        return self._rows

    def fetchone(self) -> Any:
        return next(self._rows, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        return list(islice(self._rows, self.arraysize if size is None else size))

    def fetchall(self) -> list[Any]:
        return list(self._rows)

    def close(self) -> None:
        self._rows = iter(())

    async def _async_soft_close(self) -> None:
        """For SQLAlchemy."""
