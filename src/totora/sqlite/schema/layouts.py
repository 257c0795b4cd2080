"""The columns of a table, the names of its rowid, and the order of its rows."""

import sqlite3
from typing import Final, NamedTuple

from .sql_text import quoted

SEQUENCES: Final = "sqlite_sequence"
"""The table in which SQLite keeps the counters of AUTOINCREMENT."""

_ROWID_NAMES: Final = ("rowid", "_rowid_", "oid")
_ROWID_COLUMN: Final = -1
"""The number that stands for the rowid in the description of an index."""

_COLUMNS: Final = "SELECT name, hidden, pk FROM temp.pragma_table_xinfo(?)"
_PRIMARY_INDEX: Final = (
    "SELECT part.cid, part.name, part.coll, part.desc, part.key "
    "FROM temp.pragma_index_list(?) AS list, temp.pragma_index_xinfo(list.name) AS part "
    "WHERE list.origin = 'pk' ORDER BY part.seqno"
)


class Layout(NamedTuple):
    """How the rows of a table are copied.

    columns: what an insert needs.
    order: the end of the SELECT statement.
    rowid_names: all names with which a statement can read or set the rowid.
    """

    table: str
    columns: tuple[str, ...]
    order: str
    rowid_names: tuple[str, ...]


def has_sequences(connection: sqlite3.Connection) -> bool:
    """Whether `sqlite_sequence` exists. A node's file always has it, and any other from its first AUTOINCREMENT on."""
    return bool(connection.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (SEQUENCES,)).fetchall())


def layout_of(connection: sqlite3.Connection, table: str) -> Layout:
    described = connection.execute(_COLUMNS, (table,)).fetchall()
    columns = tuple(name for name, is_generated, _ in described if not is_generated)
    # The index of the primary key ends with the rowid, if the table has one.
    index = connection.execute(_PRIMARY_INDEX, (table,)).fetchall()
    is_without_rowid = bool(index) and index[-1][0] != _ROWID_COLUMN
    if is_without_rowid:
        terms = [
            f"{quoted(name)} COLLATE {quoted(collation)} {'DESC' if is_descending else 'ASC'}"
            for _, name, collation, is_descending, is_key in index
            if is_key
        ]
        return Layout(table, columns, f"ORDER BY {', '.join(terms)}", rowid_names=())
    taken = {name.lower() for name, _, _ in described}
    rowid_names = tuple(name for name in _ROWID_NAMES if name not in taken)
    key = tuple(name for name, _, is_key in described if is_key)
    is_key_the_rowid = bool(key) and not index
    if is_key_the_rowid:
        return Layout(table, columns, "NOT INDEXED", (*key, *rowid_names))
    # If the user's columns hide all names of the rowid, no statement can read it, so only the order of the rows must be
    # kept.
    return Layout(table, (*rowid_names[:1], *columns), "NOT INDEXED", rowid_names)
