"""One command changes very many rows on three real nodes. There is no election, and each pause is a small part of the work."""

import pytest

from support.waiting import eventually, run
from tests.effects.processes import LONG_S, Nodes
from tests.effects.shop import ROWS, Shop, shop
from tests.levels import level
from totora import Client

PAUSE_SHARE_MAX = 1 / 25
"""The longest pause is a garbage collection of the leader, or the release of its draft. It takes 2 to 3 %."""


@pytest.mark.ci
@pytest.mark.alone
def test_many_changed_rows_commit_without_an_election(tmp_path):
    """LEVEL=all uses the default election timeout, so it needs a machine that does not stall the nodes."""

    async def scenario(nodes):
        await nodes.start_nodes(shop, 1, 2, 3)
        term = nodes.status(await nodes.leader()).term
        handle = Shop()
        async with Client(nodes.addresses, objects=[handle]):
            await handle.fill.using(timeout_s=LONG_S)(ROWS)
            assert await handle.raise_prices.using(timeout_s=LONG_S)() == ROWS
            assert await handle.price.using(timeout_s=LONG_S)(ROWS - 1) == ROWS
        index = max(nodes.status(id).commit_index for id in nodes.running)
        await eventually(
            "all is applied",
            lambda: all(nodes.status(id).applied_index >= index for id in nodes.running),
            LONG_S,
        )
        for id in nodes.running:
            assert nodes.status(id).term == term
            assert nodes.longest_pause_share(id) < PAUSE_SHARE_MAX
            assert "could not take" not in nodes.stderr(id)

    with Nodes(tmp_path, long_timeouts=True, default_elections=level() == "all") as nodes:
        run(scenario(nodes), LONG_S)
