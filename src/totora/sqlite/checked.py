"""The connections that execute the user's SQL: one for commands, and one for queries.

They refuse what would make replicas differ. They also remember a failure of the storage, because the user's code may catch it.
"""

from __future__ import annotations

import sqlite3
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NoReturn, TypeVar

from ..errors import LocalFailure
from .authorizer import COMMAND_SAVEPOINT, refusal_of_action
from .failures import code_of, failure_of, is_damage, is_local_to_command
from .functions import Functions
from .own_tables import OWN, OwnTables
from .sql_text import refusal_of_command, refusal_of_query

T = TypeVar("T")

LARGEST_ROWID: Final = (1 << 63) - 1
"""Once a table has this rowid, SQLite chooses further ones at random, or reports a full disk."""

_SAVEPOINT: Final = f"{OWN}SAVEPOINT {COMMAND_SAVEPOINT}"
_RELEASE: Final = f"{OWN}RELEASE {COMMAND_SAVEPOINT}"
_UNDO: Final = f"{OWN}ROLLBACK TO {COMMAND_SAVEPOINT}"


class CheckedConnection(ABC):
    """What commands and queries have in common.

    failure: the first failure of the storage. Nothing is executed after it, because SQLite may have ended the transaction.
    """

    def __init__(self, connection: sqlite3.Connection, path: Path) -> None:
        self._connection = connection
        self._path = path
        self._own_cursor = connection.cursor()
        self.failure: LocalFailure | None = None
        self._is_in_call = False
        self._refusal: str | None = None
        """Why a callback has stopped the current statement. SQLite does not pass that on."""
        self._cursors: set[weakref.ref[sqlite3.Cursor]] = set()
        """Those of the current call that may have more rows."""
        connection.set_authorizer(self._authorize)

    @abstractmethod
    def call(self, method: Callable[..., T], *arguments: object) -> T:
        """Run code of the user, which may call `execute` and `fetch`."""

    @abstractmethod
    def execute(self, sql: str, parameters: Any) -> sqlite3.Cursor: ...

    @abstractmethod
    def _is_failure(self, error: Exception) -> bool: ...

    def fetch(self, method: Callable[..., T], *arguments: object) -> T:
        """Call a method of a cursor. SQLite computes each row on demand, so this can fail like `execute`."""
        try:
            return method(*arguments)
        except (sqlite3.Error, MemoryError) as error:
            self._raise_for(error)

    def close(self) -> None:
        self._connection.close()

    def _execute(self, sql: str, parameters: Any, refusal: str | None) -> sqlite3.Cursor:
        if self.failure is not None:
            raise self.failure
        if refusal is not None:
            raise sqlite3.NotSupportedError(refusal)
        try:
            cursor = self._connection.execute(sql, parameters)
        except (sqlite3.Error, MemoryError) as error:
            self._raise_for(error)
        if cursor.description is not None:
            self._cursors.add(weakref.ref(cursor, self._cursors.discard))
        return cursor

    def _execute_own(self, sql: str) -> None:
        try:
            self._own_cursor.execute(sql)
        except (sqlite3.Error, MemoryError) as error:
            self._fail(error)

    def _end_call(self) -> None:
        self._is_in_call = False
        # An unfinished cursor would affect later calls, until the garbage collector finds it.
        while self._cursors:
            cursor = self._cursors.pop()()
            if cursor is not None:
                cursor.close()
        if self.failure is not None:
            raise self.failure

    def _raise_for(self, error: Exception) -> NoReturn:
        refusal = self._refusal
        self._refusal = None
        if self._is_failure(error):
            self._fail(error)
        if refusal is not None:
            raise sqlite3.NotSupportedError(refusal) from None
        raise error

    def _fail(self, error: Exception) -> NoReturn:
        self.failure = failure_of(self._path, error)
        raise self.failure

    def _authorize(
        self, action: int, first: str | None, second: str | None, database: str | None, _: str | None
    ) -> int:
        if not self._is_in_call:
            return sqlite3.SQLITE_OK
        refusal = refusal_of_action(action, (first or "").lower(), (second or "").lower(), database or "")
        if refusal is None:
            return sqlite3.SQLITE_OK
        self._refusal = refusal
        return sqlite3.SQLITE_DENY


class CommandConnection(CheckedConnection):
    """Executes commands within an open transaction, and undoes each one that fails."""

    def __init__(self, connection: sqlite3.Connection, path: Path) -> None:
        super().__init__(connection, path)
        self._functions = Functions(connection, self._refuse_in_function)
        self._has_largest_rowid = False

    def call(self, method: Callable[..., T], *arguments: object) -> T:
        self._execute_own(_SAVEPOINT)
        self._is_in_call = True
        try:
            result = method(*arguments)
            if self._has_largest_rowid:  # The row exists, and the command has caught the refusal.
                _refuse_largest_rowid()
        except BaseException:
            self._end_call()
            self._undo()
            raise
        self._end_call()
        self._execute_own(_RELEASE)
        return result

    def execute(self, sql: str, parameters: Any) -> sqlite3.Cursor:
        cursor = self._execute(sql, parameters, refusal_of_command(sql))
        if cursor.lastrowid == LARGEST_ROWID:
            self._has_largest_rowid = True
            _refuse_largest_rowid()
        return cursor

    def close(self) -> None:
        self._functions.close()
        super().close()

    def _undo(self) -> None:
        self._execute_own(_UNDO)
        self._execute_own(_RELEASE)
        # A statement that has failed after inserting that row leaves this value too.
        if self._own_cursor.lastrowid == LARGEST_ROWID:
            self._forget_last_rowid()
        self._has_largest_rowid = False

    def _forget_last_rowid(self) -> None:
        try:
            OwnTables(self._connection).set_last_rowid(0)
        except sqlite3.Error as error:
            self._fail(error)

    def _is_failure(self, error: Exception) -> bool:
        # Without the transaction, the earlier commands of the batch are lost, whatever the cause is.
        return is_local_to_command(error) or not self._connection.in_transaction

    def _refuse_in_function(self, refusal: str) -> NoReturn:
        self._refusal = refusal
        raise sqlite3.NotSupportedError(refusal)


class QueryConnection(CheckedConnection):
    """Executes queries on a connection that cannot write. They change no replica, so they may use all functions."""

    def call(self, method: Callable[..., T], *arguments: object) -> T:
        self._is_in_call = True
        try:
            return method(*arguments)
        finally:
            self._end_call()
            if (
                self._connection.in_transaction
            ):  # With this savepoint of the user, later queries would see old rows.
                self._execute_own(f"{OWN}ROLLBACK")

    def execute(self, sql: str, parameters: Any) -> sqlite3.Cursor:
        return self._execute(sql, parameters, refusal_of_query(sql))

    def _raise_for(self, error: Exception) -> NoReturn:
        if code_of(error) == sqlite3.SQLITE_READONLY:
            self._refusal = "a query cannot change the database: use a command"
        super()._raise_for(error)

    def _is_failure(self, error: Exception) -> bool:
        return is_damage(error)


def _refuse_largest_rowid() -> NoReturn:
    raise sqlite3.NotSupportedError(
        f"the rowid {LARGEST_ROWID} is refused, because SQLite would choose the next ones at random: "
        "use a smaller key, or a table WITHOUT ROWID"
    )
