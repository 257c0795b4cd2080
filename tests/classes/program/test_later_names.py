"""Annotations may name classes that are defined later. Since Python 3.14 that needs no quotes."""

import sys
from types import ModuleType

from tests.classes.holders import restart

SOURCE = """
import inspect
from dataclasses import dataclass
from totora import Replicated, command, evolved, migration, query

class Shop(Replicated):
    items: list[Item]

    @command(added={"price": 2})
    def add(self, item: Item, *, price: Price | None = None) -> Item:
        self.items.append(item)
        return item

    @query
    def first(self) -> Item | None:
        return self.items[0]

    @migration(2)
    def convert(self: Shop) -> None: ...

class Prices(Replicated):
    @query
    def of(self, item: Item) -> Price: ...

parameters = list(inspect.signature(Prices().of).parameters)

@evolved(renamed={"price": "cost"})
@dataclass
class Item:
    price: Price

@dataclass
class Price:
    cents: int
"""


def test_annotations_name_later_classes(monkeypatch):
    program = ModuleType("later_names")
    monkeypatch.setitem(sys.modules, program.__name__, program)
    exec(SOURCE, vars(program))  # noqa: S102 - the source above
    shop, item = program.Shop(), program.Item(program.Price(5))
    shop.add.direct(item)
    restored, losses = restart(shop)
    assert (restored.first.direct(), losses) == (item, [])
    assert program.parameters == ["item"]
