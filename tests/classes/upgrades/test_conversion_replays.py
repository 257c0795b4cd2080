"""A command that rows refuse during a conversion has the same outcome in a replay, whichever members are reachable."""

from unittest.mock import patch

import pytest

from tests.classes.upgrades.deployment import SETTINGS
from tests.classes.upgrades.shop import Shops
from tests.released.logs.stored_log import StoredLog
from totora import RaftError
from totora.raft.core import versions
from totora.rules import RULES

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


@pytest.fixture(params=["stored with rules 6", "new"])
def log(request):
    """The log of a cluster whose hold has kept rules 6, although the converted release knew later ones. None: a new log."""
    with StoredLog("EFFECTS") as log:
        yield None if request.param == "new" else log


def run(log, name, write, scenario):
    """`write` begins when all nodes run the converted class under a hold. The scenario begins after a crash of all nodes."""
    cluster = Shops(settings=SETTINGS)

    async def main(world):
        if log is None or log.is_recording:
            await cluster.start(PLAIN, 1, 2, 3, hold=True)
            await world.elected()
            await cluster.shop().add(HALF)
            with patch.object(versions, "RULES", RULES):
                await cluster.start(CONVERTED, 1, 2, 3, hold=True)
                await cluster.lead(1)
                await write(cluster)
            await cluster.kill()
        if log is not None:
            log.load(world, name)
        await scenario(cluster)

    cluster.world.run(main)


@pytest.mark.parametrize("is_lost_first", [False, True])
def test_refused_command_fails_again_without_the_third_member(log, is_lost_first):
    async def write(cluster):
        with pytest.raises(RaftError, match="cannot be stored"):
            await cluster.shop().add(HALF)
        if is_lost_first:
            cluster.hosts[3].kill()
            await cluster.world.sleep(1)

    async def scenario(cluster):
        for _ in range(2):
            await cluster.start(CONVERTED, 1, 2, hold=True)
            await cluster.world.elected()
            assert [await cluster.shop(id).left() for id in (1, 2)] == [HALF, HALF]
            await cluster.kill()

    run(log, "lost member" if is_lost_first else "refused command", write, scenario)


async def causes_after_crash(cluster, *ids, hold):
    """Why these nodes stop when they come back with the converted class."""
    start = len(cluster.world.log)
    for id in ids:
        await cluster.start(CONVERTED, id, hold=hold)
        cluster.hosts[id]._may_fail = True
    await cluster.world.sleep(10)
    return [fields["cause"] for _, _, event, fields in list(cluster.world.log)[start:] if event == "failed"]


@pytest.mark.parametrize(("ids", "hold"), RESTARTS)
@pytest.mark.parametrize("plain_ids", [(3,), (1, 2, 3)])
def test_replay_stops_at_a_command_that_a_plain_member_may_have_acknowledged(log, plain_ids, ids, hold):
    async def write(cluster):
        for id in plain_ids:
            cluster.hosts[id].kill()
        await cluster.start(PLAIN, *plain_ids, hold=True)
        await cluster.lead(3)
        for host in cluster.hosts.values():
            host._may_fail = True
        await cluster.shop(3).add(HALF)
        await cluster.world.sleep(0.1)

    async def scenario(cluster):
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

    run(log, f"{len(plain_ids)} plain", write, scenario)
