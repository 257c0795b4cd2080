"""Notices a command that stores the largest rowid.

Once a table has it, SQLite chooses further rowids at random. With AUTOINCREMENT, it reports a full disk instead. Both can
happen within the same statement, so temporary triggers check each row. They are not a part of the file.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from itertools import count
from typing import Final, NoReturn

from .layouts import SEQUENCES, layout_of
from .own_tables import OWN, OWN_TABLES
from .sql_text import quoted
from .virtual_tables import InnerTables

LARGEST_ROWID: Final = (1 << 63) - 1

REFUSAL_OF_ROWID: Final = (
    f"the rowid {LARGEST_ROWID} is refused, because SQLite would choose the next ones at random: "
    "use a smaller key, or a table WITHOUT ROWID"
)

_FUNCTION: Final = "totora_refuse_rowid"
_TABLES_WITHOUT_TRIGGERS: Final = (
    "SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage "
    "AND name NOT IN (SELECT tbl_name FROM sqlite_temp_master)"
)


class RowidChecks:
    """The checks of one connection. Its methods raise sqlite3.Error.

    refuse: is called by the triggers.
    """

    def __init__(self, connection: sqlite3.Connection, refuse: Callable[[], NoReturn]) -> None:
        self._connection = connection
        self._trigger_numbers = count()
        connection.create_function(_FUNCTION, 0, refuse)

    def add_triggers(self, inner_tables: InnerTables) -> None:
        """For the tables of the user that lack them. SQLite drops them with their table, and undoes them with a command."""
        for (table,) in self._all(_TABLES_WITHOUT_TRIGGERS):
            is_of_sqlite = table == SEQUENCES or table.lower() in inner_tables.names
            if not is_of_sqlite and table not in OWN_TABLES:
                self._add_triggers_to(table)

    def remove_triggers(self) -> None:
        for (trigger,) in self._all("SELECT name FROM sqlite_temp_master"):
            self._all(f"DROP TRIGGER temp.{trigger}")

    def is_stored_without_trigger(self, inner_tables: InnerTables) -> bool:
        """Whether it is in a virtual table or in a counter of AUTOINCREMENT, for which SQLite has no triggers."""
        searches = [f"{quoted(table)} WHERE rowid = {LARGEST_ROWID}" for table in inner_tables.with_rowids]
        searches.append(f"{SEQUENCES} WHERE CAST(seq AS INTEGER) = {LARGEST_ROWID}")
        # SQLite adds counters without any check, so their own rowids must stay far from the largest.
        searches.append(f"{SEQUENCES} WHERE rowid > {LARGEST_ROWID // 2}")
        return any(self._all(f"SELECT 1 FROM {search}") for search in searches)

    def _add_triggers_to(self, table: str) -> None:
        names = [quoted(name) for name in layout_of(self._connection, table).rowid_names]
        if not names:
            return
        for event in ("INSERT", f"UPDATE OF {', '.join(names)}"):
            self._all(
                f"CREATE TEMP TRIGGER totora_{next(self._trigger_numbers)} AFTER {event} ON main.{quoted(table)} "
                f"WHEN new.{names[0]} = {LARGEST_ROWID} BEGIN SELECT {_FUNCTION}(); END"
            )

    def _all(self, sql: str) -> list[tuple[str]]:
        return self._connection.execute(OWN + sql).fetchall()
