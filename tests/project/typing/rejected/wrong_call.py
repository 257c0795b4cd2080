"""Methods of replicated objects, called with what they do not take, or taken for what they do not return."""

from __future__ import annotations

from totora import Replicated, command, query
from totora.objects import Dict


class Inventory(Replicated):
    stock: dict[str, int]

    @command
    def take(self, sku: str, count: int = 1, *, forced: bool = False) -> int:
        return self.stock[sku]

    @query
    def left(self, sku: str) -> int:
        return self.stock[sku]


async def calls(inventory: Inventory) -> str:
    await inventory.take()  # E: of what?
    await inventory.take(5)  # E: that is no text
    await inventory.take("pear", 1, True)  # E: `forced` has to be named
    await inventory.left("pear", count=1)  # E: it does not know that
    await inventory.take.using(timeout_s=1)("pear", "two")  # E: that is no number
    return await inventory.left("pear")  # E: it returns a number


def threads(inventory: Inventory) -> str:
    inventory.take.wait("pear", "two")  # E: that is no number
    inventory.take.direct(5)  # E: that is no text
    return inventory.left.wait("pear")  # E: it returns a number


async def builtin_objects(prices: Dict[float]) -> str:
    await prices.put("pear", "cheap")  # E: that is no price
    prices.put.wait("pear", "cheap")  # E: that is no price
    return await prices.get("pear")  # E: it may not be there


class Renamed(Replicated, renamed=["stock"]):  # E: by which name?
    items: dict[str, int]


class Removed(Replicated, removed={"stock": "2"}):  # E: versions are numbers
    items: dict[str, int]


class Misspelt(Replicated, rename={"items": "stock"}):  # E: there is no such word
    items: dict[str, int]
