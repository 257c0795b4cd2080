"""`ChangedRows`: a digest of the rows that an UPDATE or a DELETE changes, and of their new values.

A temporary trigger reports them. It exists only during that statement, so other writes do not pay for it.
"""

from __future__ import annotations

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
"""The name of the trigger, and of its function."""

_TABLES: Final = f"{OWN}SELECT DISTINCT tbl_name FROM sqlite_temp_master WHERE type = 'trigger'"
"""These include each ordinary table of the user with a rowid (`rowids`)."""
_ENCODE: Final = msgspec.msgpack.Encoder().encode


def digest_of(*values: object) -> int:
    """A sum of these does not depend on the order of the rows."""
    return int.from_bytes(blake2b(_ENCODE(values), digest_size=DIGEST_BYTES).digest())


def as_bytes(digest: int) -> bytes:
    return (digest % 256**DIGEST_BYTES).to_bytes(DIGEST_BYTES)


class ChangedRows:
    """Those of one connection. Its methods raise sqlite3.Error."""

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
        """Call this before the statement. False: it has another form than those of Django, and gets no digest."""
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
            names = names_in(sql)  # It can set only columns that it names.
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
        """A rollback has the same effect."""
        self._connection.execute(f"{OWN}DROP TRIGGER IF EXISTS temp.{NOTE_CHANGE}")


def _new_value(column: str) -> str:
    """Its type and its value. Python would refuse a text that is no UTF-8."""
    value = f"new.{quoted(column)}"
    return f"typeof({value}), CASE typeof({value}) WHEN 'text' THEN CAST({value} AS BLOB) ELSE {value} END"
