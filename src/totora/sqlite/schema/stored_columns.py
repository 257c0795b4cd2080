"""Lets a copy of a table keep the values of its stored generated columns.

These values are data. Versions of SQLite compute them differently, for example with `round(net * 1.19, 2)`, so a copy
that computed them again would change acknowledged rows.

No INSERT can set a generated column. But a stored one has the same form in the file as an ordinary column, so the
table is defined with ordinary columns while it is filled.
"""

import sqlite3
from collections.abc import Collection, Generator
from contextlib import contextmanager
from typing import Final

from .sql_text import StoredClause, stored_clauses_in

_STORED: Final = 3
"""How `PRAGMA table_xinfo` marks a generated column whose values are in the file."""

_OF_TABLE: Final = "WHERE type = 'table' AND name = ? COLLATE NOCASE"


def stored_columns_of(connection: sqlite3.Connection, table: str) -> tuple[str, ...]:
    """Return the names of a table's stored generated columns, in the order of its definition."""
    select = "SELECT name FROM temp.pragma_table_xinfo(?) WHERE hidden = ?"
    return tuple(name for (name,) in connection.execute(select, (table, _STORED)))


def stored_expressions_of(connection: sqlite3.Connection, table: str) -> dict[str, tuple[str, ...]]:
    """Return the tokens of each stored generated column's expression, by the column's name in lower case."""
    return {name.lower(): clause.expression for name, clause in _clauses_of(connection, table).items()}


@contextmanager
def accepting_values(connection: sqlite3.Connection, table: str, columns: Collection[str]) -> Generator[None]:
    """Let an INSERT within this block set these stored generated columns of an empty table.

    After an error, the columns stay ordinary ones, so the database must be discarded.
    """
    definition = ordinary = _definition_of(connection, table)
    names = {column.lower() for column in columns}
    # The last clause is removed first, so that the positions of the others stay valid.
    for name, clause in reversed(_clauses_of(connection, table).items()):
        if name.lower() in names:
            ordinary = f"{ordinary[: clause.start]} {ordinary[clause.end :]}"
    _redefine(connection, table, ordinary)
    yield
    _redefine(connection, table, definition)


def reload_schema(connection: sqlite3.Connection) -> None:
    """Make SQLite read all definitions again, after a direct change of `sqlite_master`."""
    ((version,),) = connection.execute("PRAGMA schema_version").fetchall()
    connection.execute(f"PRAGMA schema_version = {version + 1}")
    # SQLite notices the new version only when it runs a statement, and not when it compiles one.
    connection.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchall()


def _clauses_of(connection: sqlite3.Connection, table: str) -> dict[str, StoredClause]:
    if not (columns := stored_columns_of(connection, table)):
        return {}
    return dict(zip(columns, stored_clauses_in(_definition_of(connection, table)), strict=True))


def _definition_of(connection: sqlite3.Connection, table: str) -> str:
    ((definition,),) = connection.execute(f"SELECT sql FROM sqlite_master {_OF_TABLE}", (table,)).fetchall()
    return str(definition)


def _redefine(connection: sqlite3.Connection, table: str, definition: str) -> None:
    connection.execute("PRAGMA writable_schema = ON")
    connection.execute(f"UPDATE sqlite_master SET sql = ? {_OF_TABLE}", (definition, table))
    connection.execute("PRAGMA writable_schema = OFF")
    reload_schema(connection)
