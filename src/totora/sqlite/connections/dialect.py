"""The SQLAlchemy URL `sqlite+totora://`, for both kinds of engine (docs/reference/connections.md)."""

from __future__ import annotations

import asyncio
import pkgutil
import sqlite3
from contextlib import AbstractContextManager
from typing import Any, Final

from sqlalchemy import URL, exc, pool
from sqlalchemy.dialects.sqlite.base import SQLiteExecutionContext
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.util import await_only

from ..sql_text import statement_of
from .connection import BlockingConnection, Connection
from .controls import control_of
from .database import SqlDatabase

_DEFAULT: Final = "totora.sqlite.default:database"
_FORMS: Final = "use sqlite+totora:// or sqlite+totora:///MODULE:NAME, and list the nodes in TOTORA_NODES"
_ARGUMENTS: Final = ("cached_statements", "check_same_thread", "detect_types", "isolation_level", "timeout")


class _ExecutionContext(SQLiteExecutionContext):
    def create_server_side_cursor(self) -> Any:
        """`stream()` needs one. The rows arrive at once all the same."""
        return self.create_default_cursor()


class Dialect(SQLiteDialect_pysqlite):
    driver = "totora"
    supports_statement_cache = True
    supports_server_side_cursors = True
    execution_ctx_cls = _ExecutionContext

    _factory: type[Connection] = BlockingConnection
    _begins_at_once = False

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        return pool.AsyncAdaptedQueuePool if cls.is_async else pool.QueuePool

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> type[Dialect]:
        return AsyncDialect

    def create_connect_args(self, url: URL) -> Any:
        name = url.database or _DEFAULT
        if url.username or url.password or url.host or url.port or name.find(":") < 1:
            raise exc.ArgumentError(f"the URL {url} has a host or a file: {_FORMS}")
        # A misspelled `begin` would silently leave the reads of a transaction unprotected.
        for key, value in url.query.items():
            if key not in _ARGUMENTS and (key, value) != ("begin", "immediate"):
                raise exc.ArgumentError(
                    f"the URL has {key}={value}, but accepts only begin=immediate and {', '.join(_ARGUMENTS)}"
                )
        self._begins_at_once = "begin" in url.query
        _, options = super().create_connect_args(url.set(database=name).difference_update_query(["begin"]))
        return [name], options

    def connect(self, *arguments: Any, **options: Any) -> Any:
        """The module is imported only now, because it may be the one that creates the engine."""
        (name,) = arguments
        found = pkgutil.resolve_name(name)
        database = found if isinstance(found, SqlDatabase) else getattr(found, "machine", None)
        if not isinstance(database, SqlDatabase):
            raise exc.ArgumentError(f"{name} must be an object of totora.SqlDatabase, or its Service")
        options.setdefault("factory", self._factory)
        return database.connect(**options)

    def on_connect(self) -> Any:
        """The base class creates the functions `regexp` and `floor` in Python, which the nodes would lack."""
        return None

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        self._begin_before(cursor.connection, statement)
        cursor.execute(statement, parameters)

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        self.do_execute(cursor, statement, ())

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        self._begin_before(cursor.connection, statement)
        cursor.executemany(statement, parameters)

    def _begin_before(self, connection: Connection, text: str) -> None:
        """For `begin=immediate`. `do_begin` would be too early for the statements that must precede a transaction."""
        if not self._begins_at_once or connection.isolation_level is None or connection.autocommit is True:
            return
        statement = statement_of(text)
        if statement.first_word == "pragma" and "foreign_keys" in statement.names:
            # SQLite would ignore it, and `ON DELETE CASCADE` could then delete rows.
            if connection.in_transaction and control_of(text, ()).value is not None:
                raise sqlite3.NotSupportedError(
                    "PRAGMA foreign_keys has no effect within a transaction, which begin=immediate has begun: "
                    "execute it first, or after a commit"
                )
        elif statement.first_word != "begin" and not connection.in_transaction:
            connection.execute("BEGIN")  # The statement takes the turn, so IMMEDIATE would add a round trip.

    def do_commit(self, dbapi_connection: Any) -> None:
        """SQLAlchemy assumes that a failed commit has ended the transaction, and may reuse the connection as it is."""
        try:
            dbapi_connection.commit()
        except BaseException:
            dbapi_connection.rollback()
            raise

    def get_table_names(self, connection: Any, schema: str | None = None, *more: Any, **options: Any) -> Any:
        """Only `sqlite_master` without a schema omits the tables of totora, which Alembic would propose to drop."""
        base: Any = super()
        return base.get_table_names(connection, None if schema == "main" else schema, *more, **options)


class _TaskLock(AbstractContextManager[None]):
    """Makes the tasks that share a connection take turns, without blocking their event loop."""

    def __init__(self) -> None:
        self._lock: Final = asyncio.Lock()

    def __enter__(self) -> None:
        await_only(self._lock.acquire())

    def __exit__(self, *_: object) -> None:
        self._lock.release()


class AsyncConnection(Connection):
    """Its methods run in a greenlet of SQLAlchemy, which lets the event loop go on while they wait.

    Like a connection of aiosqlite, it is no `sqlite3.Connection`. Otherwise a listener that tests for that class would begin
    to run with the new URL, and might turn foreign keys on.
    """

    _block = staticmethod(await_only)

    def _new_lock(self) -> AbstractContextManager[object]:
        return _TaskLock()


class AsyncDialect(Dialect):
    is_async = True
    supports_statement_cache = True
    has_terminate = True  # `close` never waits, so the pool may call it for a cancelled or forgotten task.

    _factory = AsyncConnection
