"""The same as `sales`, for a `SqliteMachine` with methods. It runs with releases since 0.8.0."""

from tests.released import sales
from totora import SqliteMachine, command, query


class Sales(SqliteMachine):
    tables = sales.Sales.tables

    @command
    def insert(self, names: list[str]) -> list[int]:
        # The IDs are random, so a node that repeats the record with other numbers has other rows.
        sql = "INSERT INTO sales VALUES (random() & 0xFFFFFFFFFFFF, ?)"
        return [self.db.execute(sql, (name,)).lastrowid for name in names]

    @query
    def rows(self) -> list[tuple[int, str]]:
        return [tuple(row) for row in self.db.execute("SELECT id, name FROM sales ORDER BY id")]


class Calls:
    def __init__(self):
        self.machine = Sales()

    def insert(self, _, names):
        return self.machine.insert(names)

    def rows(self, _):
        return self.machine.rows()


if __name__ == "__main__":
    sales.main(Calls())
