"""`Sql` and `Answer`: a statement of a client, and what SQLite has made of it."""

from __future__ import annotations

import builtins
import sqlite3
from collections.abc import Callable
from typing import Any, Final, Self

import msgspec

from ...raft.wire.results import RESULTS_BYTES_MAX
from ..database import CallConnection
from ..methods.parameters import plain_parameters
from ..methods.recording import only_reads
from ..sql_text import statement_of

ENCODED_BYTES_MAX: Final = RESULTS_BYTES_MAX - 4_096
"""Of a statement with its parameters, and of an answer. The rest of a frame is for the messages around them."""

_BUILTIN_ERRORS: Final = (OverflowError, ValueError)
"""`sqlite3` raises these for some values."""


class Sql(msgspec.Struct, array_like=True, frozen=True):
    """A statement. It must be no BEGIN, COMMIT, PRAGMA or ROLLBACK without TO, because the leader refuses those.

    parameters: one set for each execution, as `plain_parameters` returns it. Only a single execution returns rows.
    last_rowid: `last_insert_rowid()` of the connection before it.
    """

    text: str
    parameters: list[list[Any] | dict[str, Any]]
    last_rowid: int = 0

    @property
    def needs_turn(self) -> bool:
        """False: outside of a transaction, `Link.read` can answer it."""
        statement = statement_of(self.text)
        return not only_reads(statement) or "last_insert_rowid" in statement.names

    def why_unsendable(self) -> Failure | None:
        """`sqlite3` has the same kinds of errors for such values."""
        try:
            size_bytes = len(_ENCODE(self))
        except _BUILTIN_ERRORS as error:
            return Failure.of(error)
        if size_bytes <= ENCODED_BYTES_MAX:
            return None
        sizes = f"{size_bytes:,} bytes, but a message holds {ENCODED_BYTES_MAX:,}"
        return Failure("DataError", f"this statement and its parameters have {sizes}: divide it")


class Failure(msgspec.Struct, array_like=True, frozen=True):
    """An error. kind: the name of its class. code, code_name: its `sqlite_errorcode` and `sqlite_errorname`, if any."""

    kind: str
    text: str
    code: int | None = None
    code_name: str | None = None

    @classmethod
    def of(cls, error: Exception) -> Self:
        known = (
            each for each in type(error).__mro__ if each.__module__ == "sqlite3" or each in _BUILTIN_ERRORS
        )
        kind = next(known, sqlite3.OperationalError).__name__
        text = str(error)[:2_000].encode(errors="backslashreplace").decode()
        return cls(
            kind, text, getattr(error, "sqlite_errorcode", None), getattr(error, "sqlite_errorname", None)
        )

    def exception(self) -> Exception:
        error: Exception = (getattr(sqlite3, self.kind, None) or getattr(builtins, self.kind))(self.text)
        if self.code is not None:
            vars(error).update(sqlite_errorcode=self.code, sqlite_errorname=self.code_name)
        return error


class Answer(msgspec.Struct, array_like=True):
    """names: of the columns; None: it has none. last_rowid: `last_insert_rowid()` after it.

    failure: the statement has failed as in `sqlite3`, and its transaction goes on. The caller raises `failure.exception()`.
    """

    names: tuple[str, ...] | None = None
    rows: list[tuple[Any, ...]] = []
    rowcount: int = -1
    last_rowid: int = 0
    failure: Failure | None = None


_ENCODE: Final = msgspec.msgpack.Encoder().encode
decode_answer: Final = msgspec.msgpack.Decoder(Answer).decode


def answer_of(sql: Sql, connection: CallConnection, execute: Callable[[str, Any], sqlite3.Cursor]) -> bytes:
    """Execute it, and return the encoded `Answer`. Raises sqlite3.Error if it has written, but its rows cannot be returned."""
    answer = Answer(rowcount=-1 if sql.parameters else 0, last_rowid=sql.last_rowid)
    is_executed = False
    try:
        for parameters in sql.parameters:
            is_executed = False
            cursor = execute(sql.text, plain_parameters(sql.text, parameters))
            is_executed = True
            rows = connection.fetch(cursor, None)
            if len(sql.parameters) == 1 and cursor.description is not None:
                answer.names, answer.rows = tuple(each[0] for each in cursor.description), rows
            if cursor.rowcount >= 0:
                answer.rowcount = max(answer.rowcount, 0) + cursor.rowcount
            if sql.needs_turn:
                answer.last_rowid = cursor.lastrowid or 0
        if len(encoded := _ENCODE(answer)) <= ENCODED_BYTES_MAX:
            return encoded
        raise sqlite3.DataError(
            f"the rows have {len(encoded):,} bytes, but a result holds {ENCODED_BYTES_MAX:,}: use LIMIT"
        )
    except (sqlite3.Error, *_BUILTIN_ERRORS) as error:
        if is_executed and not only_reads(statement_of(sql.text)):
            raise
        return _ENCODE(Answer(last_rowid=answer.last_rowid, failure=Failure.of(error)))
