"""The SQL of the shop for SQLite, and what the clients of all systems that use it have in common."""

import json
from abc import ABC, abstractmethod
from datetime import UTC, datetime
from typing import Any, Final, Protocol

from bench.systems.shop.records import TABLES, Customer, Layout, Order, Serial, Summary, summary_of
from bench.systems.shop.workload import REPORT, TELLERS_PER_BRANCH, first_counts, first_row

type Rows = list[tuple[Any, ...]]

LOADED_AT_ONCE: Final = 2_000

PAGE: Final = "SELECT * FROM orders WHERE customer = ? ORDER BY placed DESC LIMIT ?"
ROW: Final = "SELECT name, mail, street, city, discount, since FROM customers WHERE id = ?"

_TYPES: Final = {int: "INTEGER", Serial: "INTEGER", str: "TEXT", datetime: "REAL"}
_PRICE: Final = "SELECT cents * ?, shelf FROM items JOIN stock USING (id) WHERE id = ?"
_TAKE_STOCK: Final = """
    UPDATE stock SET quantity = quantity - ? + 91 * (quantity < ? + 10), sold = sold + ?, orders = orders + 1
    WHERE id = ?"""
_TERMS: Final = """
    SELECT mail, discount, next_order, tax FROM customers, districts WHERE customers.id = ? AND districts.id = ?"""


def _definition(table: str, layout: Layout) -> str:
    columns = ", ".join(
        f"{name} {_TYPES.get(kind, 'BLOB')} NOT NULL" for name, kind in layout.columns.items()
    )
    is_key_the_rowid = len(layout.key) == 1 and issubclass(layout.key_type, int)
    option = "" if is_key_the_rowid else " WITHOUT ROWID"
    return f"CREATE TABLE {table} ({columns}, PRIMARY KEY ({', '.join(layout.key)})){option}"


DEFINITIONS: Final = (
    *(_definition(table, layout) for table, layout in TABLES.items()),
    "CREATE INDEX by_customer ON orders (customer, placed)",
)


class Connection(Protocol):
    def execute(self, sql: str, parameters: tuple[Any, ...] = (), /) -> Any:
        """Return an iterator of the rows."""


class Writes:
    """The statements of each write. The caller provides the transaction."""

    def __init__(self, db: Connection) -> None:
        self._db = db

    def insert(self, table: str, rows: str) -> None:
        """rows: as JSON, because dqlite takes only 255 parameters."""
        columns = ", ".join(f"json_extract(value, '$[{n}]')" for n in range(len(TABLES[table].columns)))
        self._db.execute(f"INSERT INTO {table} SELECT {columns} FROM json_each(?)", (rows,))

    def order(self, district: int, customer: int, basket: dict[int, int], at: float) -> int:
        run = self._db.execute
        mail, discount, number, tax = next(run(_TERMS, (customer, district)))
        run("UPDATE districts SET next_order = next_order + 1 WHERE id = ?", (district,))
        total: int = self._add_lines(district, number, basket) * (100 + tax - discount) // 100
        order = district, number, customer, at, len(basket), total
        run("INSERT INTO orders VALUES (?, ?, ?, ?, ?, ?, 'new')", order)
        run("INSERT INTO outbox VALUES (NULL, ?, ?, ?)", (mail, number, total))
        return total

    def _add_lines(self, district: int, number: int, basket: dict[int, int]) -> int:
        """Take the items from the stock, and return their price."""
        run = self._db.execute
        total = 0
        for position, (item, count) in enumerate(basket.items()):
            found = next(run(_PRICE, (count, item)), None)
            if found is None:
                raise KeyError(item)
            run(_TAKE_STOCK, (count, count, count, item))
            run(
                "INSERT INTO lines VALUES (?, ?, ?, ?, ?, ?, ?)",
                (district, number, position, item, count, *found),
            )
            total += found[0]
        return total

    def transfer(self, id: bytes, source: int, target: int, teller: int, cents: int, at: float) -> int:
        run = self._db.execute
        for change in (-cents, source), (cents, target):
            run("UPDATE accounts SET cents = cents + ? WHERE id = ?", change)
        run("INSERT INTO history VALUES (?, ?, ?, ?, ?, ?)", (id, source, target, teller, cents, at))
        run("UPDATE tellers SET cents = cents + ? WHERE id = ?", (cents, teller))
        run("UPDATE branches SET cents = cents + ? WHERE id = ?", (cents, teller // TELLERS_PER_BRANCH))
        return int(next(run("SELECT cents FROM accounts WHERE id = ?", (source,)))[0])


class SqliteClient(ABC):
    """The loading and the reads of a `workload.Client`. As with psycopg, the worker turns rows into records."""

    @abstractmethod
    def _insert(self, table: str, rows: str) -> None: ...

    @abstractmethod
    def _select(self, sql: str, *parameters: int) -> Rows: ...

    def load(self, customers: int) -> None:
        for table, count in first_counts(customers).items():
            for start in range(0, count, LOADED_AT_ONCE):
                numbers = range(start, min(count, start + LOADED_AT_ONCE))
                rows = [list(first_row(table, number, customers).values()) for number in numbers]
                self._insert(table, json.dumps(rows, default=datetime.timestamp))

    def total(self, table: str, field: str) -> int:
        table = "orders INDEXED BY by_customer" if table == "by_customer" else table
        return int(self._select(f"SELECT coalesce(sum({field or 1}), 0) FROM {table}")[0][0])

    def page(self, customer: int, limit: int) -> list[Order]:
        return [
            Order(district, number, buyer, datetime.fromtimestamp(placed, UTC), lines, cents, status)
            for district, number, buyer, placed, lines, cents, status in self._select(PAGE, customer, limit)
        ]

    def summaries(self, customer: int, limit: int) -> list[Summary]:
        return [summary_of(order) for order in self.page(customer, limit)]

    def row(self, customer: int) -> Customer:
        name, mail, street, city, discount, since = self._select(ROW, customer)[0]
        return Customer(name, mail, street, city, discount, datetime.fromtimestamp(since, UTC))

    def report(self, items: int) -> int:
        return int(self._select(REPORT.format(items=items))[0][0])
