"""One command changes very many rows on three real nodes. None of them pauses for long enough to cause an election."""

import pytest

from support.waiting import eventually, run
from tests.classes.effects.processes import LONG_S, Nodes
from tests.classes.effects.shop import PAUSE_S_MAX, ROWS, Shop, shop
from tests.machinery.sizes import is_large
from totora import Client

pytestmark = pytest.mark.slow


@pytest.mark.alone
def test_many_changed_rows_commit_without_an_election(tmp_path, pytestconfig):
    """`make test-all` uses the default election timeout, so it needs a machine that does not stall the nodes."""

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
            assert max(report.pause_s for report in nodes.reports(id)) < PAUSE_S_MAX
            assert "could not take" not in nodes.stderr(id)

    is_alone = is_large() and not hasattr(pytestconfig, "workerinput")
    with Nodes(tmp_path, long_timeouts=True, default_elections=is_alone) as nodes:
        run(scenario(nodes), LONG_S)
