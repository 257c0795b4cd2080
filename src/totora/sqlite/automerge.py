"""Keeps the setting `automerge` of FTS3 and FTS4 turned off.

With it, a table merges its index at the commit, under the name that it had when it got its rows. If the table was renamed,
dropped or undone since, the commit fails on every node. Without it, SQLite merges the index while it adds rows, and all
results are the same.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

from .own_tables import OwnTables
from .sql_text import quoted


def turn_off_automerge(connection: sqlite3.Connection, tables: Iterable[str]) -> None:
    """Call this after each statement that may write, while those tables still have their names. Raises sqlite3.Error.

    The stored setting cannot show whether that is needed, because the connection keeps its own copy.
    """
    own = OwnTables(connection)
    with own.keeping_last_rowid():
        for table in tables:
            # FTS3 has no such table until it gets a setting, and this one would create it.
            if own.execute(
                "SELECT 1 FROM sqlite_master WHERE lower(name) = ?", (f"{table}_stat",)
            ).fetchall():
                own.execute(f"INSERT INTO {quoted(table)} ({quoted(table)}) VALUES ('automerge=0')")
