"""A version rises only after a fresh comparison, and no difference goes unseen (docs/design/divergence.md)."""

import pytest

from tests.classes.upgrades.deployment import WINDOW_S
from tests.classes.upgrades.ledger import EVERY_NODE, RELEASES, WAYS, Site, unmarked
from tests.machinery import probe
from totora import ConfigurationError, RepairFailed, Unavailable, VersionTooNew
from totora.monitoring.health import Readiness
from totora.state.node.upgrader import SLOW_NS
from totora.state.replica.evidence import checksum_writer
from totora.state.replica.saving import checkpoints

pytestmark = pytest.mark.release


@pytest.fixture
def large_state(monkeypatch):
    """The next regular comparison is far away."""
    monkeypatch.setattr(checkpoints, "INTERVAL_NS", 500_000_000_000)
    monkeypatch.setattr(checksum_writer, "QUIET_NS", 500_000_000_000)


@pytest.mark.usefixtures("large_state")
@pytest.mark.parametrize("ending", ["finalize", "no hold"])
@pytest.mark.parametrize("wrong", [1, 2, 3])
@pytest.mark.parametrize("release", list(RELEASES))
@pytest.mark.parametrize("way", EVERY_NODE)
def test_difference_that_nobody_has_noticed_keeps_the_version(way, release, wrong, ending):
    site = Site(way)
    second = unmarked(RELEASES[release](site.first))
    others = sorted({1, 2, 3} - {wrong})

    async def scenario():
        await site.roll(second, wrong)
        await site.pay(10)
        await site.roll(second, *others)
        if ending == "finalize":
            with pytest.raises(ConfigurationError, match=r"Ledger\.accounts"):
                await site.finalize()
        else:
            await site.roll(second, 1, 2, 3, hold=False)
            await site.world.sleep(WINDOW_S)
            assert "version 1 stays in force, because node" in site.problems()
            await site.pay(1, through=others[0])
        assert site.in_force() == {1}
        assert "Ledger.accounts" in site.problems()

    site.run(scenario)


@pytest.mark.usefixtures("large_state")
@pytest.mark.parametrize("ending", ["finalize", "no hold"])
@pytest.mark.parametrize("release", list(RELEASES))
@pytest.mark.parametrize("way", WAYS)
def test_equal_replicas_need_not_wait_for_a_regular_comparison(way, release, ending):
    site = Site(way)
    second = RELEASES[release](site.first)

    async def scenario():
        for id in 1, 2, 3:
            await site.roll(second, id, hold=ending == "finalize")
            await site.pay(10)
        if ending == "finalize":
            await site.finalize(timeout_s=8)
        await site.world.sleep(2)
        assert (site.in_force(), site.problems(), await site.unready()) == ({2}, "", [])

    site.run(scenario)


@pytest.mark.parametrize("way", WAYS)
def test_first_call_after_a_restart_of_all_nodes_gets_the_new_version(way):
    site = Site(way)

    async def scenario():
        await site.world.stop_all()
        await site.start(RELEASES["command"](site.first), 1, 2, 3)
        await site.world.elected()
        await site.objects[1][0].close()

    site.run(scenario)


@pytest.mark.parametrize("hold", [True, False])
@pytest.mark.parametrize("way", WAYS)
def test_silent_member_has_not_confirmed(way, hold):
    site = Site(way)

    async def scenario():
        await site.world.stop_all()
        await site.start(RELEASES["command"](site.first), 1, 2, 3, hold=hold)
        comparers = {id: probe.replica(site.hosts[id].running).auditor.comparer for id in site.hosts}
        silent = min({1, 2, 3} - {(await site.world.elected()).id})
        comparers[silent].compare = lambda *_: None
        await site.pay(1)
        if hold:
            with pytest.raises(Unavailable, match=f"node {silent} has not confirmed"):
                await site.finalize(timeout_s=8)
        else:
            await site.world.sleep(SLOW_NS / 1e9)
            assert f"node {silent} has not confirmed" in site.problems()
            with pytest.raises(VersionTooNew, match="not confirmed"):
                await site.objects[1][0].close()
        assert site.in_force() == {1}
        del comparers[silent].compare
        await site.world.sleep(2 * WINDOW_S)
        assert site.in_force() == {1 if hold else 2}, "the operator has been told that nothing has changed"

    site.run(scenario)


def test_version_can_correct_a_state_that_no_member_can_encode():
    site = Site("plain")
    site.first = site.first.replace("+= cents", "+= cents; self.spare = 'text'")

    async def scenario():
        await site.roll(RELEASES["migration"](site.first), 1, 2, 3)
        assert (await site.finalize()).version_in_force == 2

    site.run(scenario)


@pytest.mark.parametrize("release", ["removed field", "removed attribute"])
@pytest.mark.parametrize("way", EVERY_NODE)
def test_removal_switches_no_comparison_off(way, release):
    site = Site(way)

    async def scenario():
        await site.roll(unmarked(RELEASES[release](site.first)), 3)
        await site.hosts[3].running.transfer(3)
        await site.pay(10)
        await site.world.sleep(WINDOW_S)
        assert [status.id for status in site.statuses() if status.quarantined] == [3]

    site.run(scenario)


@pytest.mark.parametrize("hold", [True, False])
@pytest.mark.parametrize("way", EVERY_NODE)
def test_difference_outlasts_an_automatic_repair_and_a_crash(way, hold):
    site = Site(way)
    second = unmarked(RELEASES["command"](site.first))

    async def scenario():
        await site.hosts[3].stop()
        await site.world.elected()
        await site.pay(10)
        await site.world.sleep(WINDOW_S)
        await site.roll(second, 1, 2, 3, hold=hold)
        for _ in range(2):
            await site.world.sleep(WINDOW_S)
            assert await site.objects[3][0].view() == 110
            assert "node 3 has found a difference" in site.problems()
            assert (await site.unready(), site.in_force()) == ([3], {1})
            with pytest.raises(ConfigurationError, match="totora acknowledge --id 3"):
                await site.finalize()
            site.hosts[3].lose_power()
            await site.roll(second, 3, hold=hold)

        await site.roll(second.replace("cents + 1", "cents + 0"), 3, hold=hold)
        assert await site.unready() == [], "this code is not known to disagree"
        (difference,) = await site.acknowledge(3)
        assert "Ledger.pay" in difference
        site.hosts[3].lose_power()
        await site.roll(second, 3, hold=hold)
        assert await site.acknowledge(3) == ()
        if hold:
            await site.finalize()
        await site.world.sleep(WINDOW_S)
        assert (site.in_force(), site.problems(), await site.unready()) == ({2}, "", [])

    site.run(scenario)


@pytest.mark.parametrize("step", ["restart", "crash", "acknowledge"])
@pytest.mark.parametrize("way", EVERY_NODE)
def test_node_with_the_newest_code_is_not_ready_during_a_dispute(way, step):
    site = Site(way)
    edited = unmarked(site.first)

    async def scenario():
        await site.hosts[2].stop()
        await site.roll(edited, 3)
        if step != "acknowledge":
            await site.world.sleep(WINDOW_S)
            if step == "crash":
                site.hosts[3].lose_power()
            await site.roll(edited, 3)
        await site.pay(10)
        await site.world.sleep(2 * WINDOW_S)
        if step == "acknowledge":
            with pytest.raises(ConfigurationError, match=r"still exists.*--from"):
                await site.acknowledge(3)
            await site.acknowledge(1)
        assert [await Readiness(site.hosts[id].running).check() is None for id in (1, 3)] == [True, False]
        await site.hosts[3].running.repair(source=1)
        assert await Readiness(site.hosts[3].running).check() is None

    site.run(scenario)


@pytest.mark.parametrize("is_noticed", [True, False])
@pytest.mark.parametrize("way", EVERY_NODE)
def test_repair_chooses_no_side(way, is_noticed):
    site = Site(way)

    async def scenario():
        await site.roll(unmarked(site.first), 1)
        await site.pay(10, through=3)
        await site.world.sleep(WINDOW_S)
        await site.roll(unmarked(site.first, 2), 2)
        await site.pay(10, through=3)
        if is_noticed:
            await site.world.sleep(2 * WINDOW_S)
            assert "--from" in site.problems()
            assert "totora repair --id 1`" not in site.problems()
            assert await site.unready() == [1, 2], "the node that was upgraded last stops the rollout"
        with pytest.raises(RepairFailed, match=r"no majority agrees.*--from"):
            await site.hosts[1].running.repair()
        await site.world.sleep(WINDOW_S)
        assert [status.id for status in site.statuses() if status.quarantined] == [1]

        for id in 2, 1:
            await site.hosts[id].running.repair(source=3)
        await site.world.sleep(WINDOW_S)
        assert (site.problems(), await site.unready()) == ("", [])

    site.run(scenario)


def test_no_node_is_blamed_if_the_order_of_the_programs_is_unknown():
    site = Site("plain")
    harmless = site.first.replace("return self.accounts", "return 0 + self.accounts")

    async def scenario():
        await site.roll(harmless, 1, 2, 3)
        await site.pay(1)
        await site.hosts[3].stop()
        async with site.client() as client:
            await client.members.remove(3)
            site.hosts[3].wipe()
            await site.start(harmless.replace("+= cents", "+= cents + (cents == 10)"), 3, hold=True)
            await client.members.add(3, site.world.addresses[3])
        await site.world.sleep(WINDOW_S)
        await site.hosts[2].stop()
        await site.world.sleep(WINDOW_S)
        await site.pay(10)
        await site.world.sleep(3 * WINDOW_S)
        assert "differ" in site.problems()
        assert not any(status.code_disagrees for status in site.statuses())

    site.run(scenario)
