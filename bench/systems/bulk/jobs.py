"""Ordinary code of SQLAlchemy and Django. Each job checks its result, and returns the number of rows that it has added.

Django must be configured before this module is imported.
"""

# pyright: basic, reportAttributeAccessIssue=false

import subprocess
from collections.abc import Sequence
from contextlib import closing
from itertools import count
from typing import Any

from django.db import connection, models
from sqlalchemy import ForeignKey, create_engine, func, insert, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

from bench.systems.bulk.sizes import LINES


class Base(DeclarativeBase):
    pass


class Part(Base):
    __tablename__ = "parts"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    price: Mapped[float]
    stock: Mapped[int]


class Line(Base):
    __tablename__ = "lines"
    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int] = mapped_column(ForeignKey("orders.id"))
    amount: Mapped[int]


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    customer: Mapped[str]
    lines: Mapped[list[Line]] = relationship()


class Item(models.Model):  # type: ignore[misc]
    name = models.CharField(max_length=50)
    price = models.FloatField()
    stock = models.IntegerField()

    class Meta:
        app_label = "bulk"


def _values(size: int) -> list[dict[str, Any]]:
    return [{"name": f"part {number}", "price": number * 0.25, "stock": number} for number in range(size)]


def _require(found: int, expected: int) -> None:
    if found != expected:
        raise RuntimeError(f"a job has found {found} rows, and not {expected}")


class Jobs:
    """shell: the command that executes its input as one transaction, if `frame` stands around that."""

    def __init__(self, url: str, shell: Sequence[str], frame: str) -> None:
        self._engine = create_engine(url)
        self._shell, self._frame = shell, frame
        self._numbers = count()

    def fill(self, size: int) -> int:
        """Create the tables, with the items that the jobs read and update."""
        Base.metadata.create_all(self._engine)
        with connection.schema_editor() as editor:
            editor.create_model(Item)
        added = self.run_bulk_create(size)
        connection.cursor().execute("ANALYZE")
        return added

    def count_rows(self) -> int:
        with Session(self._engine) as session:
            counts = [session.scalar(select(func.count(each.id))) or 0 for each in (Part, Line, Order)]
        return sum(counts) + int(Item.objects.count())

    def run_add_all(self, size: int) -> int:
        with Session(self._engine) as session, session.begin():
            session.add_all(Part(**each) for each in _values(size))
        return size

    def run_orders(self, size: int) -> int:
        for number in range(size):
            with Session(self._engine) as session, session.begin():
                session.add(Order(customer=str(number), lines=[Line(amount=n) for n in range(LINES)]))
        return size * (1 + LINES)

    def run_returning(self, size: int) -> int:
        with Session(self._engine) as session, session.begin():
            _require(len(set(session.scalars(insert(Part).returning(Part.id), _values(size)))), size)
        return size

    def run_bulk_create(self, size: int) -> int:
        Item.objects.bulk_create(Item(**each) for each in _values(size))
        return size

    def run_bulk_update(self, size: int) -> int:
        stock = next(self._numbers)
        items = [Item(id=id, price=id * 0.5, stock=stock) for id in range(1, size + 1)]
        _require(Item.objects.bulk_update(items, ["price", "stock"]), size)
        return 0

    def run_in(self, size: int) -> int:
        # As in a real program, the length of the list varies, and with it the statement. Keys begin with 1.
        keys = range(-(next(self._numbers) % 20), size + 1)
        _require(len(Item.objects.filter(id__in=keys).values_list("id")), size)
        return 0

    def run_executemany(self, size: int) -> int:
        marks = ", ".join(["?" if self._engine.dialect.paramstyle == "qmark" else "%s"] * 3)
        rows = [(f"part {number}", number * 0.25, number) for number in range(size)]
        with closing(self._engine.raw_connection()) as driver:
            driver.cursor().executemany(f"INSERT INTO parts (name, price, stock) VALUES ({marks})", rows)
            driver.commit()
        return size

    def run_select(self, size: int) -> int:
        with closing(self._engine.raw_connection()) as driver:
            cursor = driver.cursor()
            cursor.execute(f"SELECT * FROM bulk_item WHERE id <= {size}")
            _require(len(cursor.fetchall()), size)
        return 0

    def run_script(self, size: int) -> int:
        template = "INSERT INTO parts (name, price, stock) VALUES ('{name}', {price}, {stock});\n"
        script = self._frame.format("".join(map(template.format_map, _values(size))))
        subprocess.run(self._shell, input=script, text=True, stdout=subprocess.DEVNULL, check=True)
        return size
