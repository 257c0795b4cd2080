"""The kinds of state. Each write stores an order with ten lines under one of a fixed number of keys."""

from collections.abc import Iterator
from itertools import chain
from random import Random
from typing import Final, NamedTuple

import msgspec

from totora import SqliteMachine, command, query
from totora.machines import Buckets


class Kind(NamedTuple):
    """rate: writes per second. snapshot_mib: the growth of the log between two snapshots."""

    title: str
    rate: float
    keys: int
    snapshot_mib: int


KINDS: Final = {
    "log": Kind("a log", 4_000, 0, 64),
    "memory": Kind("a machine in memory", 4_000, 50_000, 64),
    # This rate takes less than two thirds of two cores, so that writes seldom wait for a core.
    # With the default size, its slower log would be compacted only every few minutes.
    "sqlite": Kind("SQLite methods", 250, 20_000, 16),
}


# As the manual advises for a large state, the records are hidden from the garbage collector.
class Line(msgspec.Struct, frozen=True, gc=False):
    sku: str
    count: int
    cents: int


class Order(msgspec.Struct, frozen=True, gc=False):
    key: str
    customer: str
    lines: tuple[Line, ...]


def random_order(number: int, random: Random) -> Order:
    sku = random.randrange(100_000)
    lines = tuple(Line(f"sku-{sku + at}", 1 + at, 100 + sku % 9_900) for at in range(10))
    return Order(key_of(number), f"customer-{random.randrange(10_000)}", lines)


def key_of(number: int) -> str:
    return f"order-{number:010}"


class InMemory:
    def __init__(self) -> None:
        self.orders: Buckets[Order] = Buckets()
        self.writes = 0

    def apply(self, orders: list[Order]) -> None:
        for order in orders:
            self.orders[order.key] = order
        self.writes += len(orders)

    def query(self, _: None) -> int:
        return self.writes

    def snapshot(self) -> Iterator[bytes]:
        return map(msgspec.msgpack.encode, chain([self.writes], self.orders.frozen()))

    def restore(self, parts: Iterator[bytes]) -> None:
        self.writes = msgspec.msgpack.decode(next(parts), type=int)
        decode = msgspec.msgpack.Decoder(dict[str, Order]).decode
        self.orders = Buckets(pair for part in parts for pair in decode(part).items())


class InSqlite(SqliteMachine):
    tables = """
        CREATE TABLE orders (key TEXT PRIMARY KEY, customer TEXT, cents INTEGER, lines TEXT);
        CREATE INDEX by_customer ON orders (customer);
        CREATE TABLE total (writes INTEGER); INSERT INTO total VALUES (0)"""

    @command
    def store(self, orders: list[Order]) -> None:
        for order in orders:
            cents, lines = sum(line.cents for line in order.lines), msgspec.json.encode(order.lines).decode()
            self.db.execute(
                "INSERT INTO orders VALUES (?, ?, ?, ?) ON CONFLICT (key) DO UPDATE "
                "SET customer = excluded.customer, cents = excluded.cents, lines = excluded.lines",
                (order.key, order.customer, cents, lines),
            )
        self.db.execute("UPDATE total SET writes = writes + ?", (len(orders),))

    @query
    def writes(self) -> int:
        return int(next(iter(self.db.execute("SELECT writes FROM total")))[0])
