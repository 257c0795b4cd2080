"""A program with large tables, the ways in which a node can get their rows, and a counter for decoded rows."""

from __future__ import annotations

from base64 import b64encode
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from hashlib import shake_128
from uuid import UUID

from support.ports import free_addresses
from support.waiting import HANG_S
from totora import Context, Node, Replicated, Settings, Table, Transactional, command, migration, query
from totora.classes.declaring.tables.store import stores_of


def note_of(number: int, length: int) -> str:
    return b64encode(shake_128(b"%d" % number).digest(length * 3 // 4)).decode()


@dataclass
class Order:
    note: str


@dataclass
class CheckedOrder:
    note: str

    def __post_init__(self) -> None:
        if not self.note:
            raise ValueError("the note is empty")


class Stock(Transactional):
    orders: Table[int, Order]
    names: Table[str, int]
    owners: Table[tuple[UUID, int], int]
    total: int

    def order(self, note: str):
        return Order(note)

    @command
    def fill(self, first: int, count: int, length: int) -> None:
        for number in range(first, first + count):
            self.orders[number] = self.order(note_of(number, length))

    @command
    def name(self, first: int, count: int, length: int = 0) -> None:
        for number in range(first, first + count):
            self.names[str(number).ljust(length, "x")] = self.owners[UUID(int=number), number] = number

    @command
    def remove(self, number: int) -> None:
        del self.orders[number]

    @command
    def expire(self, count: int) -> None:
        for number in range(count):
            Context(self).after(1_000_000, self.remove, number)

    @command
    def pad(self, text: str) -> None:
        """Only fills the log."""

    @command
    def clear(self) -> None:
        self.orders.clear()

    @command
    def copy(self, source: int, target: int) -> None:
        """It hides a missing row, as code of users may."""
        try:
            self.orders[target] = self.order(self.orders[source].note)
        except BaseException:
            self.orders[target] = self.order("missing")

    @query
    def count(self) -> int:
        return len(self.orders)


class CheckedStock(Stock):
    orders: Table[int, CheckedOrder]

    def order(self, note: str):
        return CheckedOrder(note)


class MigratedStock(Stock):
    @migration(2, table="orders")
    def count_orders(self, _: int, order: Order) -> None:
        self.total += 1
        order.note = str(self.total)


class Counts(Replicated):
    """A plain class. Its `prepare()` makes a start execute the log again."""

    counts: dict[int, int]

    def __init__(self, stock: Stock) -> None:
        super().__init__()
        self.stock = stock

    def prepare(self) -> None:
        self.is_prepared = True

    @command
    def note(self, key: int) -> None:
        self.counts[key] = self.stock.count.direct()


def program(name: str) -> list:
    """The objects of a program. The first is its `Stock`."""
    stock = (CheckedStock if name.endswith("checked") else Stock)("Stock")
    return [stock, Counts(stock)] if name.startswith("mixed") else [stock]


def once():
    return program("once")


def migrated():
    return [MigratedStock("Stock")]


def mixed():
    return program("mixed")


def node(name: str, objects: list, data, nodes=None, id: int = 1, **options) -> Node:
    """A node with small files, so that its buffers are small beside the state."""
    settings = Settings(
        segment_bytes=256 << 10,
        request_timeout_s=HANG_S,
        **({"execute_on": "all"} if name.startswith("all") else {}),
    )
    return Node(id, nodes or free_addresses(1), objects=objects, data_dir=data, settings=settings, **options)


@contextmanager
def decoded_rows(replica):
    """Count the decoded rows of each attribute."""
    counts, codecs = Counter(), {name: store.codec for name, store in stores_of(replica).items()}
    former = {name: codec.decode for name, codec in codecs.items()}
    for name, codec in codecs.items():
        codec.decode = lambda row, name=name: counts.update([name]) or former[name](row)
    try:
        yield counts
    finally:
        for name, codec in codecs.items():
            codec.decode = former[name]
