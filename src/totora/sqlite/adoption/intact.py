"""Checks an existing SQLite file for damage, before its rows are copied."""

import re
import sqlite3
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import Final

from ...errors import StorageError
from ..disk.failures import code_of
from ..disk.files import READER_CACHE_KIB, WRITER_CACHE_KIB
from ..disk.integrity import check_pages, is_about_words
from ..disk.read_only import DAMAGED
from ..saving.reading import definitions_in
from ..schema.sql_text import tokens_of, unquoted

_INDEXES: Final = """
    SELECT list.name, list.partial, tables.name, (SELECT sql FROM sqlite_master WHERE name = list.name)
    FROM sqlite_master AS tables, temp.pragma_index_list(tables.name) AS list
    WHERE tables.type = 'table' AND tables.rootpage
"""
_VIRTUAL_COLUMNS: Final = "SELECT lower(name) FROM temp.pragma_table_xinfo(?) WHERE hidden = 2"
_KEYS: Final = "SELECT lower(name) FROM temp.pragma_index_info(?)"
"""Selects the name of each column in an index, and NULL for an expression."""

_COMPUTING_TOKENS: Final = frozenset((*"(.|*/+-", "like", "glob"))
"""The tokens with which a condition may compute a value: a call, a float, or an operator that is no comparison."""


def require_intact(file: Path, source: sqlite3.Connection) -> None:
    """Raise StorageError if the file is damaged."""
    # CHECK constraints are ignored here, because a violation is no damage. Copying the rows finds it, and names the
    # rows.
    source.execute("PRAGMA ignore_check_constraints = ON")
    collations = _collations_of_program(source)
    for name in collations:
        # SQLite opens no index without its collation, and the application's own collations are not available here.
        # This substitute always answers "greater", so that each index appears to be in order.
        source.create_collation(name, lambda _first, _second: 1)
    # Comparing the indexes with the rows needs their real collations and functions.
    check = "quick_check" if collations else "integrity_check"
    # `integrity_check` looks up each row in each index. With a small cache, nearly every lookup in a large file reads a
    # page.
    source.execute(f"PRAGMA cache_size = -{WRITER_CACHE_KIB}")
    is_harmless = _test_for_other_sqlite(source)
    try:
        verdict = check_pages(source, check, is_harmless)
    except sqlite3.OperationalError as error:
        if code_of(error) != sqlite3.SQLITE_ERROR:
            raise
        verdict = check_pages(source, "quick_check", is_harmless)
    source.execute(f"PRAGMA cache_size = -{READER_CACHE_KIB}")
    if verdict != "ok":
        raise StorageError(str(file), None, DAMAGED.format(f"{' '.join(verdict.split()):.200}"))


def _collations_of_program(source: sqlite3.Connection) -> set[str]:
    """Return the collations that the file's definitions use, but that are not built into SQLite."""
    pairs = (pair for each in definitions_in(source) for pair in pairwise(tokens_of(each.sql)))
    return {unquoted(name) for word, name in pairs if word == "collate"} - {"binary", "nocase", "rtrim"}


def _test_for_other_sqlite(source: sqlite3.Connection) -> Callable[[str], bool]:
    """Return a function that tells whether another SQLite can explain a report of `integrity_check`.

    The SQLite that wrote the file may have computed other keys for an index, for example on `round(price, 2)`, or
    found other words for a full-text index. That does no harm, because the copy builds all indexes again.
    """
    harmless = set[str]()
    for index, is_partial, table, definition in source.execute(_INDEXES).fetchall():
        virtual_columns = {name for (name,) in source.execute(_VIRTUAL_COLUMNS, (table,))}
        keys = {name for (name,) in source.execute(_KEYS, (index,))}
        condition = _condition_of(definition) if is_partial else set[str]()
        has_computed_key = None in keys or bool(keys & virtual_columns)
        has_computed_condition = bool(condition & (_COMPUTING_TOKENS | virtual_columns))
        if has_computed_key or has_computed_condition:
            harmless.add(f"row N missing from index {index}")
            harmless.add(f"row N values differ from index {index}")
            harmless.add(f"non-unique entry in index {index}")
            harmless.add(f"index {index} stores an imprecise floating-point value for row N")
        # Other keys do not change the number of entries. Only another outcome of the condition does.
        if has_computed_condition:
            harmless.add(f"wrong # of entries in index {index}")

    def is_harmless(report: str) -> bool:
        return re.sub(r"(?<=^row )\d+|(?<= row )\d+$", "N", report) in harmless or is_about_words(report)

    return is_harmless


def _condition_of(definition: str) -> set[str]:
    """Return the tokens after the WHERE of a partial index, without their quotes."""
    tokens = list(tokens_of(definition))
    return set(map(unquoted, tokens[tokens.index("where") + 1 :]))
