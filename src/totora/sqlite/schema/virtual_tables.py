"""Which virtual tables are allowed, and the ordinary tables in which they keep their data.

SQLite reports an index that disagrees with its rows as a damaged file, which stops the node. So only the module of a virtual
table may change either of them, and then that report always means damage.
"""

import sqlite3
from typing import Final, NamedTuple

from .own_tables import OWN
from .sql_text import tokens_of, unquoted

_FTS4_SUFFIXES: Final = ("content", "docsize", "segments", "segdir", "stat")
_RTREE_SUFFIXES: Final = ("node", "parent", "rowid")

MODULES: Final[dict[str, tuple[str, ...]]] = {
    "fts3": _FTS4_SUFFIXES,
    "fts4": _FTS4_SUFFIXES,
    "fts5": ("content", "docsize", "config", "data", "idx"),
    "fts5vocab": (),
    "rtree": _RTREE_SUFFIXES,
    "rtree_i32": _RTREE_SUFFIXES,
}
"""The allowed modules of virtual tables, each with the name suffixes of the ordinary tables that hold its data.

A snapshot copies those tables.
"""

_FULL_TEXT_MODULES: Final = ("fts3", "fts4", "fts5")

_INDEX_SUFFIXES: Final = ("data", "idx", "segments", "segdir", "stat", *_RTREE_SUFFIXES)
_ROWID_SUFFIXES: Final = ("content", "rowid")


class InnerTables(NamedTuple):
    """The ordinary tables behind all virtual ones, in lower case.

    names: those that a module may use.
    indexes: those of them that hold an index.
    word_counts: those of them that hold the number of words in each row of a full-text table.
    with_rowids: the existing ones that have the rowids of a virtual table.
    with_automerge: the virtual tables themselves that `automerge` concerns.
    has_vocabulary: whether there is a table of fts5vocab.
    """

    names: frozenset[str]
    indexes: frozenset[str]
    word_counts: frozenset[str]
    with_rowids: tuple[str, ...]
    with_automerge: tuple[str, ...]
    has_vocabulary: bool


def inner_tables_of(connection: sqlite3.Connection) -> InnerTables:
    tables = connection.execute(
        f"{OWN}SELECT lower(name), sql, NOT rootpage FROM sqlite_master WHERE type = 'table'"
    ).fetchall()
    existing = {name for name, _, _ in tables}
    modules = {name: module_of(sql) for name, sql, is_virtual in tables if is_virtual}
    suffixes = {f"{name}_{suffix}": suffix for name, module in modules.items() for suffix in MODULES[module]}
    return InnerTables(
        names=frozenset(name.lower() for name in suffixes),
        indexes=frozenset(name.lower() for name, suffix in suffixes.items() if suffix in _INDEX_SUFFIXES),
        word_counts=frozenset(name.lower() for name, suffix in suffixes.items() if suffix == "docsize"),
        with_rowids=tuple(
            name for name, suffix in suffixes.items() if suffix in _ROWID_SUFFIXES and name in existing
        ),
        with_automerge=tuple(name for name, module in modules.items() if module in ("fts3", "fts4")),
        has_vocabulary="fts5vocab" in modules.values(),
    )


def full_text_tables_of(connection: sqlite3.Connection) -> list[str]:
    """Return the names of the virtual tables that have a full-text index."""
    select = f"{OWN}SELECT name, sql FROM sqlite_master WHERE type = 'table' AND NOT rootpage"
    return [name for name, sql in connection.execute(select) if module_of(sql) in _FULL_TEXT_MODULES]


def module_of(definition: str) -> str:
    tokens = list(tokens_of(definition))
    return unquoted(tokens[tokens.index("using") + 1])
