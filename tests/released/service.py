"""A node or a client of the service that wrote the data of 55eaf35. It runs with the released and with the current package.

python -m tests.released.service node ID FOLDER PORT...     runs until its input ends
python -m tests.released.service client PORT...             adds to the stock until its input ends, prints the number of calls
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from typing import Final

import msgspec

from support.waiting import HANG_S
from tests.released.stock import Objects
from totora import Client, Node, Replicated, Settings, command

__all__ = ["CALLERS", "SKU", "Shop"]

SKU: Final = "under load"
CALLERS: Final = 4


class Order(msgspec.Struct):
    """What somebody orders."""

    sku: str
    count: int = 1


class Shop(Replicated):
    sold: dict[str, int]

    @command
    def order(self, order: Order) -> int:
        self.sold[order.sku] = self.sold.get(order.sku, 0) + order.count
        return self.sold[order.sku]


def say(word: object) -> None:
    sys.stdout.write(f"{word}\n")
    sys.stdout.flush()


async def serve(id: int, folder: Path, ports: list[int]) -> None:
    nodes = {id: ("127.0.0.1", port) for id, port in enumerate(ports, start=1)}
    async with Node(id, nodes, objects=[*Objects().all, Shop()], data_dir=folder / f"node-{id}"):
        say("runs")
        await asyncio.to_thread(sys.stdin.read)


async def call(ports: list[int]) -> None:
    """Run a client. Any error ends the program with a traceback."""
    nodes = {id: ("127.0.0.1", port) for id, port in enumerate(ports, start=1)}
    objects, shop, ended = Objects(), Shop(), asyncio.Event()

    async def add() -> int:
        count = 0
        while not ended.is_set():
            await objects.stock.add(SKU, 1, ["tag"])
            await shop.order(Order(SKU))
            count += 1
        return count

    async with (
        Client(nodes, objects=[*objects.all, shop], settings=Settings(request_timeout_s=HANG_S)),
        asyncio.TaskGroup() as tasks,
    ):
        await objects.stock.add(SKU, 0)
        say("runs")
        adding = [tasks.create_task(add()) for _ in range(CALLERS)]
        await asyncio.to_thread(sys.stdin.read)
        ended.set()
        say(sum(await asyncio.gather(*adding)))


if __name__ == "__main__":
    what, *words = sys.argv[1:]
    if what == "node":
        asyncio.run(serve(int(words[0]), Path(words[1]), list(map(int, words[2:]))))
    else:
        asyncio.run(call(list(map(int, words))))
