"""Runs SQLite's own integrity checks of a file, and filters out their false alarms."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Generator
from contextlib import closing
from functools import cache, partial
from typing import Final

from ..schema.own_tables import OWN
from ..schema.sql_text import quoted

NULL_REPORT: Final = "NULL value in "
"""The beginning of the report of SQLite's checks for a NULL in a NOT NULL column.

SQLite 3.45.1 also says this falsely, of each row that is older than a NOT NULL column whose default is a float.
"""

_NO_MEMORY: Final = re.compile(
    rf"unable to get the page\. error code=({sqlite3.SQLITE_NOMEM}|{sqlite3.SQLITE_IOERR_NOMEM})\b"
)
_ALL_REPORTS: Final = 2**31 - 1
_REPORTED_COLUMNS: Final = (
    "SELECT tables.name, columns.name FROM sqlite_master AS tables, temp.pragma_table_xinfo(tables.name) AS columns "
    "WHERE tables.type = 'table' AND tables.rootpage AND ? || tables.name || '.' || columns.name = ?"
)


def check_pages(connection: sqlite3.Connection, pragma: str) -> str:
    """Run the PRAGMA `quick_check` or `integrity_check`, and return the first real problem, or "ok".

    Raises sqlite3.Error or MemoryError if the check cannot finish.
    """
    ((report,),) = connection.execute(f"PRAGMA {pragma}(1)").fetchall()
    if report.startswith(NULL_REPORT):
        with closing(true_reports(connection, pragma)) as reports:
            report = next(reports, "ok")
    # SQLite reports a lack of memory as if it were a damaged page.
    if _NO_MEMORY.search(report):
        raise MemoryError("SQLite has no memory to read a page")
    return str(report)


def true_reports(connection: sqlite3.Connection, pragma: str) -> Generator[str]:
    """Check the whole file with this PRAGMA, and yield its messages, except false alarms about NULL values.

    Any number of false ones may come first. Only a check of the whole file can continue after 100 reports.
    """
    is_false = cache(partial(_is_false, connection))
    with closing(connection.execute(f"{OWN}PRAGMA {pragma}({_ALL_REPORTS})")) as rows:
        yield from (each for (each,) in rows if not is_false(each))


def _is_false(connection: sqlite3.Connection, report: str) -> bool:
    """Whether this message of an integrity check complains of a NULL that no row has.

    The search uses `typeof`, because for IS NULL, SQLite would trust the constraint, and read nothing.
    """
    searches = [
        f"SELECT 1 FROM {quoted(table)} NOT INDEXED WHERE typeof({quoted(column)}) = 'null' LIMIT 1"
        for table, column in connection.execute(_REPORTED_COLUMNS, (NULL_REPORT, report)).fetchall()
    ]
    return bool(searches) and not any(connection.execute(each).fetchall() for each in searches)
