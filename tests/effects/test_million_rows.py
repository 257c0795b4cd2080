"""One command changes very many rows on three real nodes with default timeouts."""

from dataclasses import dataclass

import pytest

from support.waiting import HANG_S, eventually, run
from tests.effects.processes import Nodes
from tests.levels import by_level
from totora import Client, Settings, Table, Transactional, command, query

ROWS = by_level(quick=200_000, ci=1_000_000)

PAUSE_S_MAX = Settings().election_min_s / 2
"""In processor time. The longest pause is a garbage collection, or the release of the draft."""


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


@pytest.mark.ci
def test_many_changed_rows_commit_without_an_election(tmp_path):
    async def scenario(nodes):
        await nodes.start_nodes(shop, 1, 2, 3)
        term = nodes.status(await nodes.leader()).term
        handle = Shop()
        async with Client(nodes.addresses, objects=[handle]):
            await handle.fill.using(timeout_s=2 * HANG_S)(ROWS)
            assert await handle.raise_prices.using(timeout_s=2 * HANG_S)() == ROWS
            assert await handle.price(ROWS - 1) == ROWS
        index = max(nodes.status(id).commit_index for id in nodes.running)
        await eventually(
            "all is applied", lambda: all(nodes.status(id).applied_index >= index for id in nodes.running)
        )
        for id in nodes.running:
            assert nodes.status(id).term == term
            assert max(report.pause_s for report in nodes.reports(id)) < PAUSE_S_MAX
            assert "could not take" not in nodes.stderr(id)

    with Nodes(tmp_path) as nodes:
        run(scenario(nodes))
