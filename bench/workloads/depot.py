"""Two releases of a service whose state keeps its size, however many calls it gets."""

from __future__ import annotations

import gc
import sys
from collections import Counter
from dataclasses import dataclass
from typing import Final

from totora import Context, Events, Service, Table, Transactional, command, query

__all__ = ["Depot", "NextDepot"]

ROWS: Final = 1_000


@dataclass
class Item:
    count: int
    note: str


class Depot(Transactional):
    items: Table[int, Item]
    changes = Events(int, history=100)

    @command
    def store(self, number: int) -> int:
        self.items[number % ROWS] = Item(number, f"call {number:012}")
        if number % 10 == 0:
            self.changes.emit(number)
            Context(self).after(0.05, self.check, number % ROWS)
        return number

    @command
    def check(self, key: int) -> None:
        self.items[key].count += 1

    @query
    def item(self, number: int) -> Item | None:
        return self.items.get(number % ROWS)

    @query
    def census(self) -> dict[str, int]:
        """The number of objects in the process that answers, by type, and of all its blocks of memory."""
        gc.collect()
        counts = Counter(type(each).__name__ for each in gc.get_objects())
        return {"blocks": sys.getallocatedblocks(), **counts}


class NextDepot(Depot):
    """It adds an attribute and a command."""

    audits: int

    @command
    def audit(self) -> None:
        self.audits += 1


def __getattr__(name: str) -> Service:
    """Only the nodes create `first` or `second`."""
    if name not in ("first", "second"):
        raise AttributeError(name)
    return Service((Depot if name == "first" else NextDepot)("Depot"))
