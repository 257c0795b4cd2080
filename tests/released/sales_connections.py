"""The same as `sales`, for connections to a `SqlDatabase`. It runs with releases since 0.9.0."""

import asyncio
from contextlib import closing

from support.waiting import HANG_S
from tests.released import sales
from totora.sqlite import SqlDatabase


class Sales(SqlDatabase):
    tables = sales.Sales.tables


class Calls:
    def __init__(self):
        self.machine = Sales()

    def _transact(self, use):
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
