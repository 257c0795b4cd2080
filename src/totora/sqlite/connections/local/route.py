"""The local reads of one connection. A statement with any failure falls back, so only the leader's errors reach a program."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from functools import lru_cache
from typing import Final, Literal, TypeAlias

from ....errors import LocalFailure
from ....ports import CallInterrupted
from ...db.python_functions import Declaration
from ...guards.authorizer import COMMAND_SAVEPOINT
from ...schema.sql_text import CHECKED_CHARACTERS_MAX, CHECKED_STATEMENTS_MAX, statement_of
from ..statements import Answer, Sql
from .freshness import Request, next_moment
from .pool import POOL
from .reader import LostSignal, Purpose, Reader

_AT_LEADER: Final = frozenset(("sqlite_master", "sqlite_schema", COMMAND_SAVEPOINT))
"""The rows of the schema differ between replicas, and the leader refuses that savepoint."""

_Kind: TypeAlias = Literal["read", "savepoint", "other"]
_Note: TypeAlias = Callable[[Sql, Answer], None]


class LocalRoute:
    """cluster_id: returns that of the connection's client; None: it has no local node, or is not connected yet."""

    def __init__(self, cluster_id: Callable[[], bytes | None], functions: Declaration) -> None:
        self._cluster_id: Final = cluster_id
        self._for_reads: Final = Purpose(functions, is_snapshot=False)
        self._for_snapshots: Final = Purpose(functions, is_snapshot=True)

    def read(self, sql: Sql, request: Request | None, run: Callable[..., Answer | None]) -> Answer | None:
        """Answer a read outside of a transaction. None: fall back. run: calls a function that may block."""
        if _kind_of(sql.text) != "read" or (cluster_id := self._cluster_id()) is None or POOL.is_paused:
            return None
        return run(self._read, cluster_id, sql, _first_read_of(request))

    def _read(self, cluster_id: bytes, sql: Sql, first_read: int) -> Answer | None:
        if (reader := POOL.take(cluster_id, self._for_reads, first_read)) is None:
            return None
        try:
            return _answer(reader, sql)
        finally:
            POOL.give_back(reader)

    def new_snapshot(self, request: Request, note: _Note) -> Snapshot | None:
        if (cluster_id := self._cluster_id()) is None:
            return None
        return Snapshot(
            request, lambda: POOL.take(cluster_id, self._for_snapshots, _first_read_of(request)), note
        )


class Snapshot:
    """The statements of a transaction before its turn. They see the file as it was at the first read.

    note: gets each statement with its answer, so that a later turn can repeat and compare it.
    """

    def __init__(self, request: Request, take: Callable[[], Reader | None], note: _Note) -> None:
        self.request: Final = request
        self._take: Final = take
        self._note: Final = note
        self._has_read = False
        self._reader: Reader | None = None
        """It is None during a read, because another thread may call `close` then."""

    def execute(self, sql: Sql) -> Answer | None:
        """None: it needs the turn, and so do all later statements."""
        # The connection has checked the name, and there is nothing to undo.
        if (kind := _kind_of(sql.text)) == "savepoint":
            self._note(sql, answer := Answer(last_rowid=sql.last_rowid))
            return answer
        return self._read(sql) if kind == "read" else None

    def _read(self, sql: Sql) -> Answer | None:
        is_first, self._has_read = not self._has_read, True
        reader, self._reader = self._take() if is_first else self._reader, None
        try:
            return None if reader is None else _answer(reader, sql, note=self._note)
        finally:
            self._reader = reader

    def close(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None:
            POOL.give_back(reader)


def _kind_of(text: str) -> _Kind:
    return _kept_kind(text) if len(text) <= CHECKED_CHARACTERS_MAX else _find_kind(text)


def _find_kind(text: str) -> _Kind:
    statement = statement_of(text)
    if statement.first_word == "explain" or not _AT_LEADER.isdisjoint(statement.names):
        return "other"
    if statement.first_word in ("savepoint", "release", "rollback"):
        return "savepoint"
    return "other" if Sql(text, []).needs_turn else "read"


_kept_kind: Final = lru_cache(CHECKED_STATEMENTS_MAX)(_find_kind)


def _first_read_of(request: Request | None) -> int:
    if request is None:
        return next_moment()
    request.first_read = request.first_read or next_moment()
    return request.first_read


def _answer(reader: Reader, sql: Sql, note: _Note | None = None) -> Answer | None:
    if sql.why_unsendable() is not None:
        return None
    try:
        answer = reader.answer(sql)
    except LostSignal:
        raise
    except sqlite3.Error:
        return None
    except BaseException as error:
        reader.interrupt()  # Its state is unknown, so it is not used again.
        if isinstance(error, OverflowError | LocalFailure | CallInterrupted | MemoryError):
            return None
        raise
    # Meanwhile the node may have found damage, or applied entries that are in doubt.
    if answer.failure is not None or reader.node.is_closed:
        return None
    if note is not None:
        note(sql, answer)
    return answer
