"""Finds the tables that SQLite creates by itself. `sqlite3 .schema` prints their statements, but no script may run them."""

from collections.abc import Iterable
from itertools import islice
from typing import Final

from .sql_text import statements_of, tokens_of, unquoted
from .virtual_tables import MODULES

_OF_SQLITE: Final = ("sqlite_sequence", "sqlite_stat1", "sqlite_stat2", "sqlite_stat3", "sqlite_stat4")

_SECOND_COLUMNS: Final[dict[str, str | tuple[str, ...]]] = {
    "config": "v",
    "content": "c0",
    "data": "block",
    "docsize": ("sz", "size"),
    "idx": "term",
    "node": "data",
    "parent": "parentnode",
    "rowid": "nodeno",
    "segdir": "idx",
    "segments": "block",
    "stat": "value",
}
"""How the name of the second column begins, for each suffix of the tables behind a virtual table.

The suffix alone would not do: with some options a module needs fewer tables, and the name may then be the user's.
"""

_TOKENS_MAX: Final = 16
"""How many tokens of a CREATE TABLE are read to recognize, by its second column, a table that SQLite creates."""


def implicit_among(statements: Iterable[str]) -> set[str]:
    """Return the statements among these that create a table which SQLite would create by itself.

    Their order does not matter, because after VACUUM they come before the statement of their virtual table.
    """
    second_columns: dict[str, str | tuple[str, ...]] = dict.fromkeys(_OF_SQLITE, "")
    tables: list[tuple[str, str, str]] = []
    for statement in statements:
        match [unquoted(token) for token in islice(tokens_of(statement), _TOKENS_MAX)]:
            case ["create", "virtual", "table", name, "using", module, *_]:
                for suffix in MODULES.get(module, ()):
                    second_columns[f"{name}_{suffix}"] = _SECOND_COLUMNS[suffix]
            case ["create", "table", "if", "not", "exists", name, *rest] | ["create", "table", name, *rest]:
                if "," in rest[:-1]:
                    tables.append((statement, name, rest[rest.index(",") + 1]))
            case _:
                pass
    return {
        statement
        for statement, name, column in tables
        if name in second_columns and column.startswith(second_columns[name])
    }


def without_implicit_tables(script: str) -> str:
    """Remove a script's statements for tables that SQLite creates by itself, keeping the line numbers of the others.

    This changes only scripts that would fail.
    """
    script = script.removeprefix("\ufeff")
    try:
        statements = list(statements_of(script))
    except ValueError:
        # The script has an invalid character. Running it will report that character with its line.
        return script
    # After DROP, ALTER or ROLLBACK, one name may stand for two different tables, so the script is left alone. `.schema`
    # prints none of these statements.
    if any(next(tokens_of(each), "") in ("drop", "alter", "rollback") for each in statements):
        return script
    implicit = implicit_among(statements)
    return "".join("\n" * each.count("\n") if each in implicit else each for each in statements)
