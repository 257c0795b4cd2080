"""`ChangedRows`: a digest of the rows that an UPDATE or a DELETE changes, and of their new values.

A temporary trigger reports them. It exists only during that statement, so other writes do not pay for it.
"""

import sqlite3
from hashlib import blake2b
from itertools import islice
from typing import Final

import msgspec

from ..schema.layouts import layout_of
from ..schema.own_tables import OWN
from ..schema.sql_text import names_in, quoted, tokens_of, unquoted

DIGEST_BYTES: Final = 12
NOTE_CHANGE: Final = "totora_note_change"
"""The name of the temporary trigger that reports changed rows for a digest, and of the SQL function that it calls."""

_TABLES: Final = f"{OWN}SELECT DISTINCT tbl_name FROM sqlite_temp_master WHERE type = 'trigger'"
"""Selects the tables with a temporary trigger. `guards.rowids` gives one to each ordinary table with a rowid."""
_ENCODE: Final = msgspec.msgpack.Encoder().encode


def digest_of(*values: object) -> int:
    """Hash these values to an integer. A sum of such digests does not depend on the order of the rows."""
    return int.from_bytes(blake2b(_ENCODE(values), digest_size=DIGEST_BYTES).digest())


def as_bytes(digest: int) -> bytes:
    return (digest % 256**DIGEST_BYTES).to_bytes(DIGEST_BYTES)


class ChangedRows:
    """Computes a digest of the rows that a statement changes on one connection.

    Its methods raise sqlite3.Error if the storage fails.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection: Final = connection
        self._total = 0
        connection.create_function(NOTE_CHANGE, -1, self._note)

    def _note(self, *change: object) -> None:
        self._total += digest_of(*change)

    @property
    def digest(self) -> bytes:
        return as_bytes(self._total)

    def watch(self, sql: str) -> bool:
        """Create a temporary trigger that adds each row changed by this statement to the digest.

        Call this before it runs.

        Return False if it is no plain UPDATE or DELETE, as Django writes them, of a table with rowids. It then gets no
        digest.
        """
        match list(islice(tokens_of(sql), 4)):
            case ["update" as event, name, "set", _] | ["delete" as event, "from", name, "where"]:
                tables = [
                    each for (each,) in self._connection.execute(_TABLES) if each.lower() == unquoted(name)
                ]
            case _:
                return False
        if len(tables) != 1 or not (layout := layout_of(self._connection, tables[0])).rowid_names:
            return False
        changes = ["NULL"]
        if event == "update":
            names = names_in(sql)  # An UPDATE can set only columns that it names.
            columns = {each for each in (*layout.columns, *layout.rowid_names) if each.lower() in names}
            changes = [f"{at}, {_new_value(column)}" for at, column in enumerate(sorted(columns))] or changes
        body = "".join(
            f"SELECT {NOTE_CHANGE}(old.{quoted(layout.rowid_names[0])}, {each});" for each in changes
        )
        self._connection.execute(
            f"{OWN}CREATE TEMP TRIGGER IF NOT EXISTS {NOTE_CHANGE} AFTER {event} ON main.{quoted(layout.table)} "
            f"BEGIN {body} END"
        )
        self._total = 0
        return True

    def end_watch(self) -> None:
        """Drop the trigger that `watch` has created. A rollback has the same effect."""
        self._connection.execute(f"{OWN}DROP TRIGGER IF EXISTS temp.{NOTE_CHANGE}")


def _new_value(column: str) -> str:
    """Return the SQL for a column's new type and value. A text becomes a blob, as Python refuses invalid UTF-8."""
    value = f"new.{quoted(column)}"
    return f"typeof({value}), CASE typeof({value}) WHEN 'text' THEN CAST({value} AS BLOB) ELSE {value} END"
