"""Reads the text of SQL: splits scripts, and finds the statements that an authorizer of SQLite cannot judge."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise
from typing import Final

CHECKED_STATEMENTS_MAX: Final = 256
"""The number of statements whose check is remembered."""

_TOKEN: Final = re.compile(
    r"""
    (?P<comment> --[^\n]* | /\*.*?(?:\*/|\Z) )
    | (?P<quoted> '[^']*' | "[^"]*" | `[^`]*` | \[[^\]]*\] )
    | (?P<word> [\w$:@]+ )
    | \S
    """,
    re.VERBOSE | re.DOTALL,
)

_ENDS_BATCH: Final = (
    "ROLLBACK would also undo other commands: use ABORT, and totora undoes the failed command"
)
_OWN_SETTINGS: Final = "totora sets the PRAGMAs: to read a table's columns, use pragma_table_info()"
_DIFFERENT_FILES: Final = "{} describes the file, which differs between replicas: read it in a query"

_REFUSED_BEGINNINGS: Final = {
    "pragma": _OWN_SETTINGS,
    "vacuum": "VACUUM cannot run on the file of a node: SQLite reuses its free pages",
}
_REFUSED_PAIRS: Final = {
    ("or", "rollback"): _ENDS_BATCH,
    ("conflict", "rollback"): _ENDS_BATCH,
    ("(", "rollback"): _ENDS_BATCH,
    ("initially", "deferred"): (
        "a deferred foreign key is checked at the commit, which includes other commands: remove INITIALLY DEFERRED"
    ),
}
_FILE_DETAILS: Final = frozenset(
    ("sqlite_master", "sqlite_schema", "pragma_data_version", "pragma_page_size")
)
"""SQLite reads these itself while it executes other statements, so the authorizer must allow them."""


def tokens_of(sql: str) -> Iterator[str]:
    """The words, quoted texts and signs, without comments. Words are in lower case."""
    for token in _TOKEN.finditer(sql):
        if token.lastgroup == "word":
            yield token[0].lower()
        elif token.lastgroup != "comment":
            yield token[0]


def normalized(sql: str) -> str:
    """A form for comparisons, in which comments, spacing and the case of words do not count."""
    return " ".join(tokens_of(sql))


def statements_of(script: str) -> Iterator[str]:
    """The statements of a script. A semicolon in a text, a comment or the body of a trigger does not end one."""
    start = 0
    for token in _TOKEN.finditer(script):
        if token[0] == ";" and sqlite3.complete_statement(script[start : token.end()]):
            yield script[start : token.end()]
            start = token.end()
    if script[start:].strip():
        yield script[start:]


@lru_cache(CHECKED_STATEMENTS_MAX)
def refusal_of_query(sql: str) -> str | None:
    """Why a query may not execute this statement; None: its text shows no reason."""
    first_word = next((token for token in tokens_of(sql) if token != ";"), "")
    return _REFUSED_BEGINNINGS.get(first_word)


@lru_cache(CHECKED_STATEMENTS_MAX)
def refusal_of_command(sql: str) -> str | None:
    """Why a command may not execute this statement; None: its text shows no reason."""
    for pair in pairwise(tokens_of(sql)):
        if pair in _REFUSED_PAIRS:
            return _REFUSED_PAIRS[pair]
        name = pair[1].strip('"`[]').lower()
        if name in _FILE_DETAILS:
            return _DIFFERENT_FILES.format(name)
    return refusal_of_query(sql)


def quoted(name: str) -> str:
    """The name of a table or a column, for use in a statement."""
    return '"' + name.replace('"', '""') + '"'
