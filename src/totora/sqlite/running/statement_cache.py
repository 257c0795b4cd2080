"""`StatementCache`: limits the memory of the compiled statements that `sqlite3` keeps, which limits only their number."""

from __future__ import annotations

import sqlite3
from contextlib import suppress
from typing import Final

from ..schema.own_tables import OWN
from ..schema.sql_text import CHECKED_CHARACTERS_MAX

LONG_CHARACTERS_MAX: Final = 1 << 20
"""Of all long statements in the cache. Each needs several times the size of its text."""

_PLACES: Final = 128
"""The default of `cached_statements`."""


class StatementCache:
    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection: Final = connection
        self._long: Final[set[str]] = set()

    def note(self, sql: str) -> None:
        """This statement is next."""
        if len(sql) > CHECKED_CHARACTERS_MAX and sql not in self._long:
            self.limit()
            self._long.add(sql)

    def limit(self) -> None:
        """`sqlite3` cannot clear its cache, so empty statements take all places."""
        if self._long and sum(map(len, self._long)) > LONG_CHARACTERS_MAX:
            with suppress(sqlite3.Error, MemoryError):  # After an interruption, a later call does it.
                for number in range(_PLACES):
                    self._connection.execute(f"{OWN}/* {number} */")
                self._long.clear()
