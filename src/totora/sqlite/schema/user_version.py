"""Keeps the `PRAGMA user_version` of an application in a table.

The header of a node's file names the build that has checked it (`file_check`), and neither log entries nor snapshots
have a header. To all of these, this is an ordinary table. It does not exist until the version is set.
"""

import sqlite3
from typing import Final

from .sql_text import quoted

TABLE: Final = "totora (user_version)"

TABLE_EXISTS: Final = f"SELECT 1 FROM temp.pragma_table_info('{TABLE}') LIMIT 1"
SELECT_VERSION: Final = f"SELECT user_version FROM {quoted(TABLE)}"
STORE_VERSION: Final = f"INSERT OR REPLACE INTO {quoted(TABLE)}"


def statements_that_store(version: int) -> tuple[str, ...]:
    """Return the statements that store this `user_version`.

    They leave `last_insert_rowid()` as it is, because the table has no rowids.
    """
    return (
        f"CREATE TABLE IF NOT EXISTS {quoted(TABLE)} (id PRIMARY KEY, user_version INTEGER) WITHOUT ROWID",
        f"{STORE_VERSION} VALUES (1, {version:d})",
    )


def move_to_header(connection: sqlite3.Connection) -> None:
    """Move `user_version` from its table into the header of a file that is exported.

    Raises sqlite3.Error if the file cannot be written.
    """
    if not connection.execute(TABLE_EXISTS).fetchall():
        return
    for (version,) in connection.execute(
        f"SELECT CAST(user_version AS INTEGER) FROM {quoted(TABLE)}"
    ).fetchall():
        connection.execute(f"PRAGMA user_version = {version or 0}")
    connection.execute(f"DROP TABLE {quoted(TABLE)}")
