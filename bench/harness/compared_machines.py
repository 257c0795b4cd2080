"""The state machines with which totora is compared with the libraries for Go, which have them in `machine.go`."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from itertools import count
from typing import Any, Final

import msgspec

from totora import Node

__all__ = ["COMMANDS", "MACHINES", "restocking"]

type StockNode = Node[Restock | RestockAll, Any, None, int]
type Answer = dict[str, Any]

SKUS: Final = [f"{number:016}" for number in range(1_000)]


class Counter:
    """A machine that only counts its commands. So it shows the cost of a state machine without any work of its own."""

    def __init__(self) -> None:
        self.count = 0

    def apply(self, command: bytes) -> None:
        self.count += 1

    def query(self, query: None) -> int:
        return self.count

    def snapshot(self) -> Iterator[bytes]:
        return iter([msgspec.msgpack.encode(self.count)])

    def restore(self, parts: Iterator[bytes]) -> None:
        self.count = msgspec.msgpack.decode(b"".join(parts), type=int)


class Restock(msgspec.Struct, frozen=True, tag=True):
    sku: str
    count: int


class RestockAll(msgspec.Struct, frozen=True, tag=True):
    items: list[Restock]


class Level(msgspec.Struct, frozen=True):
    """The stock of an item before and after an operation."""

    sku: str
    before: int
    after: int


class Stock:
    """A machine that changes a dictionary, and returns a record for each operation."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}

    def apply(self, command: Restock | RestockAll) -> Level | list[Level]:
        if isinstance(command, RestockAll):
            return [self._restock(item) for item in command.items]
        return self._restock(command)

    def _restock(self, item: Restock) -> Level:
        before = self.counts.get(item.sku, 0)
        self.counts[item.sku] = after = before + item.count
        return Level(item.sku, before, after)

    def query(self, query: None) -> int:
        return sum(self.counts.values())

    def snapshot(self) -> Iterator[bytes]:
        return iter([msgspec.msgpack.encode(self.counts)])

    def restore(self, parts: Iterator[bytes]) -> None:
        self.counts = msgspec.msgpack.decode(b"".join(parts), type=dict[str, int])


MACHINES: Final[dict[str, Callable[[], Any]]] = {"counter": Counter, "stock": Stock}


def restocking(node: StockNode, operations: int) -> Callable[[], Awaitable[None]]:
    """Return the request of a closed loop. It sends one command with this many operations, and checks the last record."""
    numbers = count()

    async def single() -> None:
        sku = SKUS[next(numbers) % len(SKUS)]
        level = await node.apply(Restock(sku, 1))
        if level.sku != sku or level.after != level.before + 1:
            raise RuntimeError(f"{sku} has the wrong record {level}")

    async def several() -> None:
        items = [Restock(SKUS[next(numbers) % len(SKUS)], 1) for _ in range(operations)]
        levels = await node.apply(RestockAll(items))
        level = levels[-1]
        if len(levels) != operations or level.sku != items[-1].sku or level.after != level.before + 1:
            raise RuntimeError(f"{items[-1].sku} has the wrong record {level}")

    return single if operations == 1 else several


async def restock(node: StockNode, command: dict[str, Any]) -> Answer:
    """Apply the number `commands` of single operations, with 1,024 in flight."""
    numbers, request = iter(range(command["commands"])), restocking(node, 1)

    async def caller() -> None:
        for _ in numbers:
            await request()

    await asyncio.gather(*(caller() for _ in range(1_024)))
    return {}


async def total_stock(node: StockNode, _: dict[str, Any]) -> Answer:
    """Return the stock of all items, and the time at which the node has answered that query (CLOCK_MONOTONIC)."""
    return {"total": await node.query(None), "at_ns": time.monotonic_ns()}


COMMANDS: Final = {"restock": restock, "total_stock": total_stock}
"""The commands of a node with a `Stock`, in addition to those in `worker.COMMANDS`."""
