"""Reads the text of SQL: splits scripts, and finds the statements that an authorizer of SQLite cannot judge."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from functools import lru_cache
from itertools import pairwise
from typing import Final, NamedTuple

CHECKED_STATEMENTS_MAX: Final = 256
"""The number of statements whose check is remembered."""
CHECKED_CHARACTERS_MAX: Final = 8 << 10
"""The check of a longer statement is not remembered. It usually contains its values, and comes only once."""

_TOKEN: Final = re.compile(
    r"""
    (?P<comment> --[^\n]* | /\*.*?(?:\*/|\Z) )
    | (?P<quoted> '[^']*' | "[^"]*" | `[^`]*` | \[[^\]]*\] )
    | (?P<word> [\w$:@]+ )
    | \S
    """,
    re.VERBOSE | re.DOTALL,
)

_OPTIONS: Final = frozenset(
    ("columnsize", "detail", "languageid", "matchinfo", "notindexed", "order", "prefix", "tokenize")
)
"""The options with which a full-text table keeps its own copy of the text."""

_BEFORE_TABLES: Final = frozenset(
    ("from", "join", "into", "update", "table", "exists", "to", "on", "references")
) | {"abort", "fail", "ignore", "replace"}  # As in UPDATE OR IGNORE.
"""The words that a name of a table follows."""
_CHANGING_WORDS: Final = frozenset(("insert", "replace", "update", "delete"))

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
    (
        "sqlite_master",
        "sqlite_schema",
        "sqlite_temp_master",
        "sqlite_temp_schema",
        "pragma_data_version",
        "pragma_page_size",
        "pragma_quick_check",
    )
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


class Statement(NamedTuple):
    """What the text of a statement shows. Its words are in lower case.

    tables: the names that stand where a table does. They include each table that it changes without a trigger.
    may_change: whether it may do more than read.
    refusal_in_query, refusal_in_command: why it may not be executed there; None: the text shows no reason.
    """

    first_word: str
    tables: frozenset[str]
    may_change: bool
    refusal_in_query: str | None
    refusal_in_command: str | None


def statement_of(sql: str) -> Statement:
    return _read_and_remember(sql) if len(sql) <= CHECKED_CHARACTERS_MAX else _read(sql)


def _read(sql: str) -> Statement:
    tokens = [token for token in tokens_of(sql) if token != ";"]
    first_word = tokens[0] if tokens else ""
    tables = _tables_in(tokens)
    # Elsewhere, single quotes mark a text.
    names = tables | {unquoted(token) for token in tokens if not token.startswith("'")}
    only_reads = first_word in ("select", "values", "with") and _CHANGING_WORDS.isdisjoint(tokens)
    refusal = _REFUSED_BEGINNINGS.get(first_word)
    return Statement(
        first_word, tables, not only_reads, refusal, refusal or _refusal_in_command(tokens, names)
    )


def _tables_in(tokens: list[str]) -> frozenset[str]:
    tables: set[str] = set()
    for token, following, third in zip(tokens, tokens[1:], tokens[2:], strict=False):
        if following == "." and unquoted(token) == "main":
            tables.add(unquoted(third))
    tables.update(unquoted(following) for token, following in pairwise(tokens) if token in _BEFORE_TABLES)
    return frozenset(tables)


_read_and_remember: Final = lru_cache(CHECKED_STATEMENTS_MAX)(_read)


def _refusal_in_command(tokens: list[str], names: frozenset[str]) -> str | None:
    if tokens[:1] == ["explain"]:
        return _DIFFERENT_FILES.format("EXPLAIN")
    if details := names & _FILE_DETAILS:
        return _DIFFERENT_FILES.format(min(details))
    is_virtual_table = tokens[:2] == ["create", "virtual"]
    for token, following in pairwise(tokens):
        if (token, following) in _REFUSED_PAIRS:
            return _REFUSED_PAIRS[token, following]
        if is_virtual_table and following == "=" and token not in _OPTIONS:
            return (
                f"the option {token} is refused, because an index that disagrees with its text looks like a damaged "
                "file: let the full-text table keep its own copy of the text"
            )
    return None


def unquoted(token: str) -> str:
    """The name that a token stands for, in lower case."""
    return token.strip("\"'`[]").lower()


def quoted(name: str) -> str:
    """The name of a table or a column, for use in a statement."""
    return '"' + name.replace('"', '""') + '"'
