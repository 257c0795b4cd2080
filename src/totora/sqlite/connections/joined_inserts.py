"""Decides when SQLAlchemy may insert several rows with one statement, although SQLite chooses their keys.

A flush must know which key belongs to which object. SQLAlchemy finds that out by sorting the returned keys, if the
dialect declares that they rise. That of a file cannot, because SQLite chooses rowids at random after the largest one.
It sends a statement for each row, which would cost a round trip here. The nodes refuse that rowid, so their keys rise.
"""

import sqlite3
from collections.abc import Sequence
from copy import copy
from heapq import nlargest
from itertools import accumulate, takewhile
from operator import length_hint
from typing import Any, Final

from sqlalchemy import exc
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler
from sqlalchemy.sql.compiler import InsertmanyvaluesSentinelOpts

from ..schema.sql_text import names_in, tokens_of, unquoted

PAGE_SIZE: Final = "insertmanyvalues_page_size"
"""The option of SQLAlchemy that limits the rows of one INSERT."""

ROWS_MAX: Final = 100
LENGTH_MAX: Final = 1 << 20
"""The limits for one INSERT: its rows, and the characters and bytes of their values.

They are far below those of a message, because the rows that it returns may have large defaults or computed columns.
"""

_VALUE_LENGTH: Final = 64
"""What each value counts besides its own length. That also keeps an INSERT within the limit for parameters."""

_SEES_EARLIER_ROWS: Final = frozenset(("select", "last_insert_rowid"))
"""The words of expressions whose value would differ, because SQLite computes all rows before it adds the first."""


def with_rising_keys(dialect: Any) -> Any:
    """Return a copy of the dialect that lets SQLAlchemy join rows, and sort their keys."""
    dialect = copy(dialect)
    dialect.insertmanyvalues_implicit_sentinel = InsertmanyvaluesSentinelOpts.AUTOINCREMENT
    return dialect


def may_sort_keys(dialect: Any, *arguments: Any, **options: Any) -> bool:
    """Whether `with_rising_keys` joins the rows of this INSERT without changing its effect.

    The arguments are those of a compiler. No public attribute tells whether SQLAlchemy will sort, but it then adds the
    key to RETURNING. So the statement is compiled in both ways, and any other difference leaves it as with a file.
    """
    plain = str(SQLiteCompiler(dialect, *arguments, **options))
    names = names_in(plain)
    if "returning" not in names or not _SEES_EARLIER_ROWS.isdisjoint(names):
        return False
    joined = str(SQLiteCompiler(with_rising_keys(dialect), *arguments, **options))
    match list(tokens_of(joined.removeprefix(plain))):
        case [",", key] | [",", key, "as", _]:
            # The program's own keys need not rise. SQLAlchemy would match them by value, which fails for None or "5".
            return unquoted(key) not in map(unquoted, takewhile("returning".__ne__, tokens_of(plain)))
        case _:
            return False


def fitting_count(rows: Sequence[Any]) -> int:
    """Return how many of these rows of parameters one INSERT may have, even if it gets the longest ones."""
    values = (row.values() if isinstance(row, dict) else row for row in rows)
    lengths = (_VALUE_LENGTH * len(each) + sum(map(length_hint, each)) for each in values)
    return max(1, sum(total <= LENGTH_MAX for total in accumulate(nlargest(ROWS_MAX, lengths))))


def require_rising_keys(statement: str, rows: Sequence[Any]) -> None:
    """Raise NotSupportedError if sorting these returned rows would give an object the key of another."""
    keys = [row[-1] for row in rows]
    # SQLite 3.40 returns the keys as floats if the first column of the table has that type.
    if len(keys) > 1 and not (all(type(key) in (int, float) for key in keys) and keys == sorted(keys)):
        error = sqlite3.NotSupportedError(
            "the keys of the new rows do not rise, because a trigger has deleted some of these rows, or the key is no "
            f"INTEGER PRIMARY KEY: roll back, and give `create_engine` the option {PAGE_SIZE}=1"
        )
        # SQLAlchemy 2.0.31 does not wrap an error of the driver at this point.
        raise exc.NotSupportedError(statement, None, error)
