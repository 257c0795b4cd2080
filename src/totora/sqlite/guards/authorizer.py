"""Judges the actions that SQLite reports while it compiles a statement of the user, with its triggers and views.

Compiled statements are cached, and only their first use is reported. So a decision depends on nothing but the action.
"""

import sqlite3
from typing import Final

from ...rules import Rule
from ..schema.own_tables import OWN_TABLES
from ..schema.virtual_tables import MODULES

COMMAND_SAVEPOINT: Final = "totora_command"

_PRAGMAS: Final = frozenset(
    (
        # These PRAGMAs are allowed for table-valued functions such as `pragma_table_info()`.
        "table_info",
        "table_xinfo",
        "index_list",
        "index_info",
        "index_xinfo",
        "foreign_key_list",
        "foreign_key_check",
        # SQLite uses these for ALTER TABLE and for virtual tables.
        "quick_check",
        "data_version",
        "page_size",
    )
)
_LOCAL_TABLES: Final = frozenset(("dbstat", "sqlite_dbpage", "sqlite_stmt", "bytecode", "tables_used"))
_ROW_ACTIONS: Final = (
    sqlite3.SQLITE_READ,
    sqlite3.SQLITE_INSERT,
    sqlite3.SQLITE_UPDATE,
    sqlite3.SQLITE_DELETE,
)
_TABLE_IS_SECOND: Final = (
    sqlite3.SQLITE_ALTER_TABLE,
    sqlite3.SQLITE_CREATE_INDEX,
    sqlite3.SQLITE_CREATE_TRIGGER,
)


def refusal_of_action(action: int, first: str, second: str, database: str) -> str | None:
    """Return why this action of a statement is refused, or None if it is allowed.

    first, second: its details in lower case, as https://sqlite.org/c3ref/c_alter_table.html lists them.
    """
    match action:
        case sqlite3.SQLITE_TRANSACTION:
            return f"{first.upper()} is refused, because totora begins and ends transactions: raise an error to undo a command"
        case sqlite3.SQLITE_SAVEPOINT if second == COMMAND_SAVEPOINT:
            return f"the savepoint {second} belongs to totora: use another name"
        case sqlite3.SQLITE_ATTACH | sqlite3.SQLITE_DETACH:
            return "ATTACH and DETACH are refused, because other files are not replicated"
        case sqlite3.SQLITE_ANALYZE:
            return "ANALYZE is refused, because snapshots lack its statistics, which change the order of rows"
        case sqlite3.SQLITE_PRAGMA if first not in _PRAGMAS:
            return f"PRAGMA {first} is refused, because it may differ between replicas"
        case sqlite3.SQLITE_CREATE_VTABLE if second not in MODULES:
            return f"a virtual table with {second} is refused, because a snapshot cannot copy it"
        case sqlite3.SQLITE_INSERT if database == "temp":
            # Every temporary table, view or trigger begins as a row in the schema of that database.
            return "temporary tables, views and triggers are refused, because a restart loses them"
        case _:
            return _refusal_of_table(_table_of(action, first, second))


def refusal_of_function(name: str, rules: int) -> str | None:
    """Return a refusal for a SQL function that the module `functions` cannot replace, or None.

    This may depend on the feature level, because changing that sets PRAGMAs, after which SQLite compiles all cached
    statements again.
    """
    if name == "fts3_tokenizer" and rules >= Rule.SQLITE_BUILDS:
        return f"{name}() is refused, because it takes and returns addresses in memory"
    return None


def _table_of(action: int, first: str, second: str) -> str:
    """Return the table that an action uses, or "" if there is none.

    Dropping a table also counts as deleting from it.
    """
    if action in _ROW_ACTIONS:
        return first
    return second if action in _TABLE_IS_SECOND else ""


def _refusal_of_table(table: str) -> str | None:
    if table in OWN_TABLES:
        return f"the table {table} belongs to totora"
    if table in _LOCAL_TABLES:
        return f"{table} is refused, because it differs between replicas"
    return None
