"""A node of a program whose commands call other commands. It runs with release 0.1.0 and with the current package.

With the current package, the program has renamed an attribute.

python -m tests.released.shelf ID FOLDER PORT...     prints "runs", then answers each line of its input with a line
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from typing import Any

from support.waiting import HANG_S
from totora import Node, Replicated, Settings, command, query

__all__ = ["Shelf"]


class Shelf(Replicated):
    """A class as 55eaf35 allowed it. The inner calls return futures, which are always true."""

    stock: dict[str, int]
    steps: list[str]

    @command
    def add(self, sku: str) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + 1
        return self.stock[sku]

    @query
    def is_empty(self) -> bool:
        return False

    @command
    def add_twice(self, sku: str) -> str:
        self.steps.append("begin")
        self.add(sku)  # type: ignore[unused-awaitable]
        if self.is_empty():  # type: ignore[truthy-bool]
            self.steps.append("it is empty")
        self.add(sku)  # type: ignore[unused-awaitable]
        self.steps.append("end")
        return "done"


def later() -> Replicated:
    """Return the object of the next version of the program, or the original one if the package does not support
    renamed attributes.
    """
    if not hasattr(Replicated, "__totora_changes__"):
        return Shelf()

    class Renamed(Replicated, renamed={"items": "stock"}):
        items: dict[str, int]
        steps: list[str]

        @command
        def add(self, sku: str) -> int:
            self.items[sku] = self.items.get(sku, 0) + 1
            return self.items[sku]

        is_empty = Shelf.is_empty
        add_twice = Shelf.add_twice

    return Renamed("Shelf")


async def answer(node: Node[Any], shelf: Any, line: str) -> object:
    what, *words = line.split()
    if what == "state":
        await shelf.is_empty()  # The node has then applied all acknowledged commands.
        return vars(shelf).get("items", vars(shelf).get("stock")), shelf.steps
    if what == "snapshot":
        return (await node.snapshot()).index > 0
    try:
        return await getattr(shelf, what)(*words)
    except Exception as error:
        return f"{type(error).__name__}: {error}"


async def serve(id: int, folder: Path, ports: list[int]) -> None:
    nodes = {id: ("127.0.0.1", port) for id, port in enumerate(ports, start=1)}
    shelf = later()
    async with Node(
        id,
        nodes,
        objects=[shelf],
        data_dir=folder / f"node-{id}",
        settings=Settings(request_timeout_s=HANG_S),
    ) as node:
        reply: object = "runs"
        while True:
            sys.stdout.write(f"{reply}\n")
            sys.stdout.flush()
            line = await asyncio.to_thread(sys.stdin.readline)
            if not line:
                return
            reply = await answer(node, shelf, line)


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1]), Path(sys.argv[2]), list(map(int, sys.argv[3:]))))
