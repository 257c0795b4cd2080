"""Checks that a restore can create each table that a command has created or changed.

A command could otherwise leave a definition that no snapshot can bring back: its connection has other functions, and
`ALTER TABLE` checks less than `CREATE TABLE`.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing
from typing import Final, TypeAlias

from .failures import is_local_to_command
from .layouts import SEQUENCES
from .own_tables import OWN

Definitions: TypeAlias = dict[str, list[str]]
"""For each table with rows, the statements that create it and its indexes."""

_DEFINITIONS: Final = (
    "SELECT tbl_name, sql FROM sqlite_master WHERE rootpage AND sql IS NOT NULL ORDER BY rowid"
)


def definitions_of(connection: sqlite3.Connection) -> Definitions:
    definitions: Definitions = {}
    for table, sql in connection.execute(OWN + _DEFINITIONS).fetchall():
        definitions.setdefault(table, []).append(sql)
    return definitions


def refusal_of_definitions(connection: sqlite3.Connection, before: Definitions) -> str | None:
    """Why the last statement is refused; None: it is allowed. Raises sqlite3.Error if the storage fails.

    before: `definitions_of` before that statement.
    """
    for table, statements in definitions_of(connection).items():
        # SQLite creates the table of the counters by itself.
        if statements == before.get(table) or table == SEQUENCES:
            continue
        try:
            with closing(sqlite3.connect(":memory:")) as trial:
                for statement in statements:
                    trial.execute(statement)
        except sqlite3.Error as error:
            if is_local_to_command(error):
                raise
            return f"a restore could not create the table {table}: {error}"
    return None
