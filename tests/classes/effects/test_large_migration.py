"""A migration changes very many rows on three real nodes. None of them pauses for long enough to cause an election."""

import pytest

from support.waiting import eventually, run
from tests.classes.effects.processes import LONG_S, Nodes
from tests.classes.effects.shop import PAUSE_S_MAX, ROWS, Item, Shop, shop
from totora import Client, migration

pytestmark = pytest.mark.slow


class LaterShop(Shop):
    @migration(2, table="items")
    def double(self, key: str, item: Item) -> None:
        item.cents *= 2


def later_shop():
    return [LaterShop("Shop")]


@pytest.mark.alone
def test_many_migrated_rows_commit_without_an_election(tmp_path):
    async def scenario(nodes):
        await nodes.start_nodes(shop, 1, 2, 3)
        async with Client(nodes.addresses, objects=[handle := Shop()]):
            await handle.fill.using(timeout_s=LONG_S)(ROWS)
        leader = await nodes.leader()
        for id in sorted(nodes.running, key=lambda id: id != leader):
            nodes.kill(id)
            await nodes.start_nodes(later_shop, id)
            leader = await nodes.leader()
        term, known = nodes.status(leader).term, len(nodes.reports(leader))
        async with Client(nodes.addresses, objects=(objects := later_shop())):
            for id in nodes.running:
                await eventually(
                    "version 2", lambda id=id: nodes.status(id).upgrade.version_in_force == 2, LONG_S
                )
            assert await objects[0].price.using(timeout_s=LONG_S)(ROWS - 1) == 2 * (ROWS - 1)
        assert {nodes.status(id).term for id in nodes.running} == {term}
        assert max(report.pause_s for report in nodes.reports(leader)[known:]) < PAUSE_S_MAX

    with Nodes(tmp_path, long_timeouts=True) as nodes:
        run(scenario(nodes), LONG_S)
