"""The number of rows that `totora sql` has changed, if it is known exactly.

SQLite counts only the rows that an INSERT, UPDATE or DELETE changes directly.
An operator who reads "0 rows" would repeat the script.
"""

from itertools import islice, takewhile
from typing import Any, Final

from ...sqlite.schema.layouts import SEQUENCES
from ...sqlite.schema.sql_text import statement_of, tokens_of
from .output import Result
from .script import Part

INDIRECT_TABLES: Final = """
    SELECT tbl_name, type FROM sqlite_master WHERE NOT rootpage OR lower(sql) GLOB '*conflict*replace*'
    UNION SELECT keys."table", 'table' FROM sqlite_master AS tables, temp.pragma_foreign_key_list(tables.name) AS keys
    WHERE {:d} AND (keys.on_update GLOB '[CS]*' OR keys.on_delete GLOB '[CS]*')
"""
"""A query for the tables in which a change may reach rows that SQLite does not count.

These are views, virtual tables, and tables with a trigger, REPLACE, CASCADE or SET.

Its placeholder is whether foreign keys are on.
"""


def counted(parts: list[Part], results: list[Result], indirect: list[Any]) -> tuple[list[Result], int | None]:
    """Return the results of a script, and the total of its changed rows, which is None unless it is known exactly.

    The counts of statements that change views are removed from the results, because they are always 0.

    indirect: the rows of `INDIRECT_TABLES` after the last statement.
    """
    views = {name.lower() for name, kind in indirect if kind == "view"}
    # Changes to SQLite's table of AUTOINCREMENT counters must not be reported as changed rows of the user.
    tables = {name.lower() for name, _ in indirect} | {SEQUENCES}
    results = [
        result._replace(changes=None) if part.table in views else result
        for part, result in zip(parts, results, strict=True)
    ]
    for part, result in zip(parts, results, strict=True):
        if part.table in tables or (part.table and result.changes is None) or _escapes_count(part):
            return results, None
    return results, sum(result.changes or 0 for result in results)


def _escapes_count(part: Part) -> bool:
    match part.word:
        case "insert" | "update":
            return list(islice(tokens_of(part.text), 1, 3)) == ["or", "replace"]
        case "with":
            return not statement_of(part.text).only_reads
        case "create":
            # SQLite does not count the rows that CREATE TABLE ... AS SELECT writes.
            return {"table", "as"} <= set(takewhile("(".__ne__, tokens_of(part.text)))
        case word:  # DROP and ALTER may also hide a table from `INDIRECT_TABLES`.
            return word in ("replace", "rollback", "drop", "alter")
