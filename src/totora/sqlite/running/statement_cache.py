"""`StatementCache`: limits the memory of the compiled statements that `sqlite3` keeps, which limits only their number."""

import sqlite3
from contextlib import suppress
from typing import Final

from ..schema.own_tables import OWN
from ..schema.sql_text import CHECKED_CHARACTERS_MAX

LONG_CHARACTERS_MAX: Final = 1 << 20
"""The maximum total length of the long statements in the cache. Each needs several times its size in memory."""

_PLACES: Final = 128
"""The number of statements that `sqlite3` caches, which is its default for `cached_statements`."""


class StatementCache:
    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection: Final = connection
        self._long: Final[dict[int, int]] = {}
        """The lengths of the long statements by their hashes, because their texts would need the memory twice."""

    def note(self, sql: str) -> None:
        """Count a statement that is about to run. If it is long and new, first empty a cache that is too large."""
        if len(sql) > CHECKED_CHARACTERS_MAX and hash(sql) not in self._long:
            self.limit()
            self._long[hash(sql)] = len(sql)

    def limit(self) -> None:
        """Empty the cache if its long statements exceed `LONG_CHARACTERS_MAX`.

        `sqlite3` cannot clear its cache, so empty statements take all places.
        """
        if self._long and sum(self._long.values()) > LONG_CHARACTERS_MAX:
            # If this fails, for example after an interruption, a later call tries again.
            with suppress(sqlite3.Error, MemoryError):
                for number in range(_PLACES):
                    self._connection.execute(f"{OWN}/* {number} */")
                self._long.clear()
