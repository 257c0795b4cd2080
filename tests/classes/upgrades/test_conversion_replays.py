"""A command that rows refuse during a conversion has the same outcome in a replay, whichever members are reachable."""

from unittest.mock import patch

import pytest

from tests.classes.upgrades.deployment import SETTINGS
from tests.classes.upgrades.shop import Shops
from totora import RaftError
from totora.raft.core import versions
from totora.rules import RULES, Rule

pytestmark = pytest.mark.release

PLAIN = """
from totora import Replicated, Table, Transactional, command, query

class Stock(Replicated):
    counts: dict[str, int]

    @command
    def add(self, count: int) -> None:
        self.counts["pear"] = self.counts.get("pear", 0) + count

    @query
    def left(self) -> int:
        return self.counts["pear"]

def objects():
    return [Stock()]
"""
CONVERTED = PLAIN.replace("(Replicated)", "(Transactional, converted=2)").replace(
    "counts: dict", "counts: Table"
)
HALF = 2**63
RESTARTS = [((1, 2), True), ((1, 2, 3), True), ((1, 2, 3), False)]
"""The nodes that come back after a crash, and whether they hold the release."""


@pytest.fixture(params=[Rule.TRANSACTIONS, RULES])
def rules(request, monkeypatch):
    """The rules with which the cluster begins. The hold keeps them, although the converted release knows the latest."""
    monkeypatch.setattr(versions, "RULES", int(request.param))


def run(scenario):
    """The scenario begins when all nodes run the converted class under a hold."""
    cluster = Shops(settings=SETTINGS)

    async def main(world):
        await cluster.start(PLAIN, 1, 2, 3, hold=True)
        await world.elected()
        await cluster.shop().add(HALF)
        with patch.object(versions, "RULES", RULES):
            await cluster.start(CONVERTED, 1, 2, 3, hold=True)
            await cluster.lead(1)
            await scenario(cluster)

    cluster.world.run(main)


@pytest.mark.usefixtures("rules")
@pytest.mark.parametrize("is_lost_first", [False, True])
def test_refused_command_fails_again_without_the_third_member(is_lost_first):
    async def scenario(cluster):
        with pytest.raises(RaftError, match="cannot be stored"):
            await cluster.shop().add(HALF)
        if is_lost_first:
            cluster.hosts[3].kill()
            await cluster.world.sleep(1)
        for _ in range(2):
            await cluster.kill()
            await cluster.start(CONVERTED, 1, 2, hold=True)
            await cluster.world.elected()
            assert [await cluster.shop(id).left() for id in (1, 2)] == [HALF, HALF]

    run(scenario)


async def causes_after_crash(cluster, *ids, hold):
    """Why these nodes stop when they come back with the converted class."""
    await cluster.world.sleep(0.1)
    await cluster.kill()
    start = len(cluster.world.log)
    for id in ids:
        await cluster.start(CONVERTED, id, hold=hold)
        cluster.hosts[id]._may_fail = True
    await cluster.world.sleep(10)
    return [fields["cause"] for _, _, event, fields in list(cluster.world.log)[start:] if event == "failed"]


@pytest.mark.usefixtures("rules")
@pytest.mark.parametrize(("ids", "hold"), RESTARTS)
@pytest.mark.parametrize("plain_ids", [(3,), (1, 2, 3)])
def test_replay_stops_at_a_command_that_a_plain_member_may_have_acknowledged(plain_ids, ids, hold):
    async def scenario(cluster):
        for id in plain_ids:
            cluster.hosts[id].kill()
        await cluster.start(PLAIN, *plain_ids, hold=True)
        await cluster.lead(3)
        for host in cluster.hosts.values():
            host._may_fail = True
        await cluster.shop(3).add(HALF)
        causes = await causes_after_crash(cluster, *ids, hold=hold)
        assert causes
        assert all("cannot follow them" in each for each in causes)

        # The advice of that error leads to a converted cluster with the write.
        await cluster.kill()
        await cluster.start(PLAIN, 1, 2, 3, hold=True)
        await cluster.world.elected()
        assert await cluster.shop().left() == 2 * HALF
        await cluster.shop().add(-HALF // 2)
        for id, host in cluster.hosts.items():
            await cluster.shop(id).left()
            await host.running.snapshot()
        await cluster.start(CONVERTED, 1, 2, 3)
        await cluster.world.elected()
        assert [await cluster.shop(id).left() for id in cluster.hosts] == [HALF + HALF // 2] * 3

    run(scenario)
