"""A replicated object with many kinds of attributes."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import ClassVar, Final

import msgspec

from totora.classes.declaring.replicated import Replicated
from totora.state.machine.buckets import Buckets
from totora.state.methods.method import command, query


class Colour(enum.Enum):
    RED = "red"


class Label(msgspec.Struct):
    words: set[str]


@dataclass
class Shelf:
    labels: list[Label]


class Store(Replicated):
    LIMIT: ClassVar[int] = 3
    ROOM: Final = 4
    stock: dict[str, int]
    seen: set[str]
    last: str | None
    shelf: Shelf = Shelf([])
    colour: Colour = Colour.RED
    prices: Buckets[float]
    rounds: int = 7
    weight: float = 0

    @command
    def add(self, sku: str, count: int = 1, *, price: float, colour: Colour = Colour.RED) -> int:
        """Put some in."""
        self.stock[sku] = self.stock.get(sku, 0) + count
        self.prices[sku] = price
        self.colour, self.last = colour, sku
        self.seen.add(sku)
        return self.stock[sku]

    @command
    def all(self) -> dict[str, int]:
        return self.stock

    @query
    def left(self, sku: str) -> int:
        return self.stock.get(sku, 0)
