"""The shop on PostgreSQL through psycopg: with prepared statements, or with a stored procedure for each write."""

from collections import defaultdict
from datetime import datetime
from importlib import import_module
from pathlib import Path
from typing import Any, Final
from uuid import UUID

from bench.systems.shop.records import TABLES, Customer, Order, Serial, Summary, summary_of
from bench.systems.shop.workload import REPORT, TELLERS_PER_BRANCH, first_counts, first_row
from support.ports import HOST

_TYPES: Final = {int: "bigint", str: "text", datetime: "timestamptz", UUID: "uuid", Serial: "bigserial"}

_LOCK_STOCK: Final = """
    select id, cents, shelf from stock join items using (id) where id = any(%b) order by id for update of stock"""
_TAKE_STOCK: Final = """
    update stock
    set quantity = quantity - q + case when quantity < q + 10 then 91 else 0 end, sold = sold + q, orders = orders + 1
    from unnest(%b, %b) as wanted(i, q) where id = i"""
_TAKE_NUMBER: Final = """
    update districts set next_order = next_order + 1 where id = %s returning next_order - 1, tax"""
_ADD_LINES: Final = """
    insert into lines select %s, %s, o - 1, i, q, p, s
    from unnest(%b, %b, %b, %b) with ordinality as wanted(i, q, p, s, o)"""
_ADD_ORDER: Final = "insert into orders values (%s, %s, %s, now(), %s, %s, 'new')"
_PAY: Final = "update accounts set cents = cents + %s where id = %s returning cents"
_PAGE: Final = "select * from orders where customer = %s order by placed desc limit %s"
_ROW: Final = "select name, mail, street, city, discount, since from customers where id = %s"


def connect(port: int, database: str) -> Any:
    return import_module("psycopg").connect(
        host=HOST, port=port, user="postgres", dbname=database, autocommit=True, options="-c timezone=UTC"
    )


class Statements:
    """A `workload.Client` with prepared statements, each of which handles all lines of an order."""

    def __init__(self, port: int, database: str) -> None:
        self._db = connect(port, database)
        # A cursor keeps the adapters of its last statement.
        self._cursors = defaultdict[str, Any](lambda: self._db.cursor(binary=True))

    def _run(self, statement: str, *values: object) -> Any:
        return self._cursors[statement].execute(statement, values, prepare=True)

    def load(self, customers: int) -> None:
        for table, layout in TABLES.items():
            columns = ", ".join(f"{name} {_TYPES[kind]} not null" for name, kind in layout.columns.items())
            self._db.execute(f"create table {table} ({columns}, primary key ({', '.join(layout.key)}))")
        for table, count in first_counts(customers).items():
            with self._db.cursor().copy(f"copy {table} from stdin") as copy:
                for number in range(count):
                    copy.write_row(list(first_row(table, number, customers).values()))
        self._db.execute("create index on orders (customer, placed)")
        self._db.execute(Path(__file__).with_name("procedures.sql").read_text())
        self._db.execute("vacuum analyze")

    def total(self, table: str, field: str) -> int:
        table = "orders" if table == "by_customer" else table
        return int(self._run(f"select coalesce(sum({field or 1}), 0) from {table}").fetchone()[0])

    def order(self, district: int, customer: int, basket: dict[int, int]) -> int:
        run, ids, counts = self._run, list(basket), list(basket.values())
        with self._db.transaction():
            mail, discount = run("select mail, discount from customers where id = %s", customer).fetchone()
            found = {id: rest for id, *rest in run(_LOCK_STOCK, ids).fetchall()}
            prices = [found[id][0] * count for id, count in basket.items()]
            run(_TAKE_STOCK, ids, counts)
            number, tax = run(_TAKE_NUMBER, district).fetchone()
            total: int = sum(prices) * (100 + tax - discount) // 100
            run(_ADD_LINES, district, number, ids, counts, prices, [found[id][1] for id in ids])
            run(_ADD_ORDER, district, number, customer, len(ids), total)
            run("insert into outbox values (default, %s, %s, %s)", mail, number, total)
        return total

    def transfer(self, id: UUID, source: int, target: int, teller: int, cents: int) -> int:
        run, changes = self._run, sorted([(source, -cents), (target, cents)])
        with self._db.transaction():
            rest = {account: run(_PAY, change, account).fetchone()[0] for account, change in changes}
            run("insert into history values (%s, %s, %s, %s, %s, now())", id, source, target, teller, cents)
            run("update tellers set cents = cents + %s where id = %s", cents, teller)
            run("update branches set cents = cents + %s where id = %s", cents, teller // TELLERS_PER_BRANCH)
        return int(rest[source])

    def page(self, customer: int, limit: int) -> list[Order]:
        return [Order(*row) for row in self._run(_PAGE, customer, limit).fetchall()]

    def summaries(self, customer: int, limit: int) -> list[Summary]:
        return [summary_of(order) for order in self.page(customer, limit)]

    def row(self, customer: int) -> Customer:
        return Customer(*self._run(_ROW, customer).fetchone())

    def report(self, items: int) -> int:
        return int(self._db.execute(REPORT.format(items=items)).fetchone()[0])


class Procedures(Statements):
    """Each write is one call of `procedures.sql`. A read is a single statement already."""

    def order(self, district: int, customer: int, basket: dict[int, int]) -> int:
        values = district, customer, list(basket), list(basket.values())
        try:
            return int(self._run("select new_order(%s, %s, %b, %b)", *values).fetchone()[0])
        except import_module("psycopg.errors").NoDataFound as error:
            raise KeyError("an item is unknown") from error

    def transfer(self, id: UUID, source: int, target: int, teller: int, cents: int) -> int:
        values = id, source, target, teller, teller // TELLERS_PER_BRANCH, cents
        return int(self._run("select transfer(%s, %s, %s, %s, %s, %s)", *values).fetchone()[0])
