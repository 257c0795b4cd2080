"""A program with very many rows, for real nodes."""

from dataclasses import dataclass

from tests.machinery.sizes import sized
from totora import Settings, Table, Transactional, command, query

ROWS = sized(small=200_000, large=1_000_000)

PAUSE_S_MAX = Settings().election_min_s - Settings().heartbeat_s
"""A node that never pauses for longer causes no election with the default timeouts, unless its machine stalls it.

In processor time. The longest pause is a garbage collection, or the release of the draft.
"""


@dataclass
class Item:
    name: str
    cents: int


class Shop(Transactional):
    items: Table[str, Item]

    @command
    def fill(self, count: int) -> None:
        for number in range(count):
            self.items[f"item {number}"] = Item(f"the name of item {number}", number)

    @command
    def raise_prices(self) -> int:
        for item in self.items.values():
            item.cents += 1
        return len(self.items)

    @query
    def price(self, number: int) -> int:
        return self.items[f"item {number}"].cents


def shop():
    return [Shop()]
