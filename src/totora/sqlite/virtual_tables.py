"""Which virtual tables are allowed, and the ordinary tables in which they keep their data.

SQLite reports an index that disagrees with its rows as a damaged file, which stops the node. So only the module of a virtual
table may change either of them, and then that report always means damage.
"""

from __future__ import annotations

import sqlite3
from typing import Final, NamedTuple

from .own_tables import OWN

MODULES: Final = frozenset(("fts3", "fts4", "fts5", "fts5vocab", "rtree", "rtree_i32"))
"""The virtual tables that keep all their data in ordinary tables, which a snapshot copies."""

OPTIONS: Final = frozenset(
    ("columnsize", "detail", "languageid", "matchinfo", "notindexed", "order", "prefix", "tokenize")
)
"""The options with which a full-text table keeps its own copy of the text."""

INDEX_SUFFIXES: Final = ("data", "idx", "segments", "segdir", "stat", "node", "parent", "rowid")
"""Of the tables with the indexes."""
_SUFFIXES: Final = (*INDEX_SUFFIXES, "content", "docsize", "config")
_ROWID_SUFFIXES: Final = ("content", "rowid")


class InnerTables(NamedTuple):
    """The ordinary tables behind all virtual ones, in lower case.

    names: those that a module may use.
    with_rowids: the existing ones that have the rowids of a virtual table.
    """

    names: frozenset[str]
    with_rowids: tuple[str, ...]


def inner_tables_of(connection: sqlite3.Connection) -> InnerTables:
    tables = connection.execute(
        f"{OWN}SELECT lower(name), NOT rootpage FROM sqlite_master WHERE type = 'table'"
    ).fetchall()
    existing = {name for name, _ in tables}
    virtual = [name for name, is_virtual in tables if is_virtual]
    with_rowids = [f"{name}_{suffix}" for name in virtual for suffix in _ROWID_SUFFIXES]
    return InnerTables(
        names=frozenset(f"{name.lower()}_{suffix}" for name in virtual for suffix in _SUFFIXES),
        with_rowids=tuple(name for name in with_rowids if name in existing),
    )
