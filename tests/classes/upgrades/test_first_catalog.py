"""Clusters whose commands have run once under rules 7, so that their log has agreed types but no catalog yet."""

import pytest

from tests.classes.upgrades.shop import ADDITIONS, ATTRIBUTE, GOLD, LINES, NOTE, OLD, run, using
from tests.classes.upgrades.transactional_edits import changed
from tests.machinery.simulated.releases import logged
from totora import ConfigurationError
from totora.raft.core import versions
from totora.sim import Host

pytestmark = pytest.mark.release

SECOND = {"@command\n    def drop": "@command(changed=2)\n    def drop"}
STALE = {"@dataclass\nclass Row": "@evolved(removed={'note': 2})\n@dataclass\nclass Row"}
EDITS = {
    "false value": (ADDITIONS["an attribute"], OLD, "Shop.limit"),
    "empty table": (changed(ADDITIONS["a table"], {"self.notes[1] = 'x'": "pass"}), OLD, "Shop.notes"),
    "narrower type": (changed(OLD, {"cents: int": "cents: int | None"}), OLD, "cents"),
    "unused enum member": (changed(OLD, GOLD), OLD, "tier"),
    "stale mark": (changed(OLD, NOTE, SECOND), changed(OLD, SECOND, STALE), "note"),
}


@pytest.fixture(autouse=True)
def _rules_7(monkeypatch):
    monkeypatch.setattr(versions, "RULES", 7)


@pytest.mark.parametrize(("first", "edited", "why"), EDITS.values(), ids=EDITS)
def test_edit_that_comes_with_the_upgrade_is_checked_against_the_types(first, edited, why, monkeypatch):
    async def scenario(cluster):
        await cluster.shop(3).use()
        monkeypatch.undo()
        with pytest.raises(ConfigurationError, match=why):
            await cluster.start(edited, 3)
        await cluster.start(first, 3)

    run(scenario, first)


def test_lagging_node_answers_nothing_if_it_would_change_a_first_default():
    async def scenario(cluster):
        await cluster.start(changed(OLD, NOTE), 3)
        await cluster.start(changed(OLD, NOTE), 1)
        await cluster.lead(1)
        await cluster.hosts[3].stop()
        await cluster.start(changed(OLD, NOTE), 2)
        await cluster.lead(1)
        await cluster.start(changed(OLD, {LINES: LINES + "    note: int = 0\n"}), 3)
        await cluster.world.sleep(5)
        assert "`note` had the default" in cluster.hosts[3].running.status().unusable

    run(scenario)


def test_upgrade_completes_an_index_of_a_field_that_decoding_fills(monkeypatch):
    edit = {
        LINES: LINES + "    euros: int = 0\n    def __post_init__(self): self.euros = self.cents // 100\n",
        "Table[int, Row]\n": "Table[int, Row] = Table()\n    by_euros = rows.index(lambda row: row.euros)\n",
    }
    indexed = using("pass", "self.by_euros.where(1).keys()", edit)

    async def scenario(cluster):
        await cluster.start(indexed, 1, 2, 3)
        assert not await cluster.shop().is_used()
        monkeypatch.undo()
        await cluster.start(indexed, 1, 2, 3)
        await cluster.world.until(lambda: logged(cluster.world, "catalog_stored"))
        await cluster.agreed()
        assert [await cluster.shop(id).is_used() for id in cluster.hosts] == [True] * 3

    run(scenario)


@pytest.mark.parametrize(("edit", "is_usable"), [({"lines": "parts"}, False), (NOTE, True)])
def test_new_host_is_checked_against_the_types(edit, is_usable, monkeypatch):
    async def scenario(cluster):
        monkeypatch.undo()
        world = cluster.world
        world.addresses[4] = "host-4", world.addresses[1][1]
        world.hosts[4] = host = Host(world, 4)
        host.joins = True
        await cluster.start(changed(OLD, edit), 4)
        await world.hosts[1].running.members.add(4, host.address, voter=False)
        for _ in "before a restart", "after it":
            await world.sleep(3)
            assert [not each.unusable for each in cluster.statuses()] == [True, True, True, is_usable]
            await cluster.start(changed(OLD, edit), 4)

    run(scenario)


def test_unreadable_attribute_does_not_prevent_the_catalog(monkeypatch):
    hook = "    def __post_init__(self): assert self.cents < int(os.environ['MOST'])\n"
    edit = {
        LINES: LINES + hook,
        ATTRIBUTE: ATTRIBUTE + "    recent: list[Row]\n",
        "import enum": "import enum, os",
    }
    source = using("self.recent.append(Row(500))", "self.recent == [Row(500)]", edit)
    monkeypatch.setenv("MOST", "999")

    async def scenario(cluster):
        await cluster.shop().use()
        await cluster.agreed()
        monkeypatch.undo()
        monkeypatch.setenv("MOST", "200")
        await cluster.start(source, 1, 2, 3)
        await cluster.agreed()
        assert logged(cluster.world, "catalog_stored")
        monkeypatch.setenv("MOST", "999")
        assert await cluster.shop().is_used()

    run(scenario, source)


@pytest.mark.parametrize("has_catalog", [True, False])
def test_other_initial_value_of_a_new_host_differs_only_without_the_catalog(has_catalog, monkeypatch):
    source = using("pass", "self.limit == 5", {ATTRIBUTE: ATTRIBUTE + "    limit: int = 5\n"})

    async def scenario(cluster):
        world = cluster.world
        if has_catalog:
            monkeypatch.undo()
            await cluster.start(source, 1, 2, 3)
            await world.until(lambda: logged(world, "catalog_stored"))
        else:
            await cluster.agreed()
        world.addresses[4] = "host-4", world.addresses[1][1]
        world.hosts[4] = host = Host(world, 4)
        host.joins = True
        await cluster.start(changed(source, {"int = 5": "int = 6"}), 4)
        await world.hosts[1].running.members.add(4, host.address, voter=False)
        await world.sleep(3)
        if has_catalog:
            assert await cluster.shop(4).is_used()
            assert not logged(world, "diverged")
        else:
            assert "Shop.limit" in host.running.status().diverged

    run(scenario, source)
