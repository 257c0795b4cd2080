"""The same as `sales`, for connections to a `SqlDatabase`. It runs with releases since 0.9.0."""

import asyncio
import sqlite3
from contextlib import closing

from support.waiting import HANG_S
from tests.released import sales
from totora import __version__
from totora.sqlite import SqlDatabase


class Sales(SqlDatabase):
    tables = sales.Sales.tables


class Calls:
    def __init__(self):
        self.machine = Sales()

    def _transact(self, use):
        try:
            return self._transact_once(use)
        except sqlite3.OperationalError as error:
            # That client gives up at a statement's third lost turn, and counts orderly changes of the leader too.
            if __version__ != "0.9.0" or "no effect: the leader has changed" not in str(error):
                raise
        return self._transact_once(use)

    def _transact_once(self, use):
        with closing(self.machine.connect(timeout=HANG_S)) as db, db:
            return use(db)

    def insert(self, _, names):
        # A new leader gives the same random IDs, so no repeated transaction fails.
        sql = "INSERT INTO sales VALUES (random() & 0xFFFFFFFFFFFF, ?)"
        return asyncio.to_thread(
            self._transact, lambda db: [db.execute(sql, (name,)).lastrowid for name in names]
        )

    def rows(self, _):
        sql = "SELECT id, name FROM sales ORDER BY id"
        return asyncio.to_thread(self._transact, lambda db: db.execute(sql).fetchall())


if __name__ == "__main__":
    sales.main(Calls())
