"""Clusters whose commands have run once under rules 7, so that their log has agreed types but no catalog yet."""

import ast
import asyncio

import pytest

from tests.classes.upgrades.shop import ADDITIONS, ATTRIBUTE, GOLD, LINES, NOTE, OLD, Shops, using
from tests.classes.upgrades.transactional_edits import changed
from tests.machinery.simulated.releases import logged
from tests.released.logs.stored_log import StoredLog
from totora import ConfigurationError
from totora.sim import Host

pytestmark = pytest.mark.release

ROWS = 500
SECOND = {"@command\n    def drop": "@command(changed=2)\n    def drop"}
STALE = {"@dataclass\nclass Row": "@evolved(removed={'note': 2})\n@dataclass\nclass Row"}
EDITS = {
    "false value": (ADDITIONS["an attribute"], OLD, "Shop.limit"),
    "empty table": (changed(ADDITIONS["a table"], {"self.notes[1] = 'x'": "pass"}), OLD, "Shop.notes"),
    "narrower type": (changed(OLD, {"cents: int": "cents: int | None"}), OLD, "cents"),
    "unused enum member": (changed(OLD, GOLD), OLD, "tier"),
    "stale mark": (changed(OLD, NOTE, SECOND), changed(OLD, SECOND, STALE), "note"),
}


def run(name, write, scenario, first=OLD):
    """The scenario begins with the stopped nodes of a stored log, in which `first` has sold row 1 before `write` ran."""
    cluster = Shops()

    async def main(world):
        if log.is_recording:
            await cluster.start(first, 1, 2, 3)
            await world.elected()
            await cluster.shop().sell(1)
            await write(cluster)
            await world.stop_all()
        log.load(world, name)
        await scenario(cluster)

    with StoredLog("LOGGED_CATALOG") as log:
        cluster.world.run(main)


async def use(cluster):
    await cluster.shop(3).use()
    await cluster.agreed()


async def upgrade(cluster, source):
    await cluster.start(source, 1, 2, 3)
    await cluster.world.until(lambda: logged(cluster.world, "catalog_stored"))


async def add_host(cluster, source):
    world = cluster.world
    world.addresses[4] = "host-4", world.addresses[1][1]
    world.hosts[4] = host = Host(world, 4)
    host.joins = True
    await cluster.start(source, 4)
    await world.hosts[1].running.members.add(4, host.address, voter=False)


@pytest.mark.parametrize("name", EDITS)
def test_edit_that_comes_with_the_upgrade_is_checked_against_the_types(name):
    first, edited, why = EDITS[name]

    async def scenario(cluster):
        with pytest.raises(ConfigurationError, match=why):
            await cluster.start(edited, 3)
        await cluster.start(first, 3)

    run(name, use, scenario, first)


def test_lagging_node_answers_nothing_if_it_would_change_a_first_default():
    async def write(cluster):
        await cluster.start(changed(OLD, NOTE), 3)
        await cluster.start(changed(OLD, NOTE), 1)
        await cluster.lead(1)
        await cluster.hosts[3].stop()
        await cluster.start(changed(OLD, NOTE), 2)
        await cluster.lead(1)

    async def scenario(cluster):
        await cluster.start(changed(OLD, NOTE), 1, 2)
        await cluster.lead(1)
        await cluster.start(changed(OLD, {LINES: LINES + "    note: int = 0\n"}), 3)
        await cluster.world.sleep(5)
        assert "`note` had the default" in cluster.hosts[3].running.status().unusable

    run("lagging node", write, scenario)


def test_upgrade_completes_an_index_of_a_field_that_decoding_fills():
    edit = {
        LINES: LINES + "    euros: int = 0\n    def __post_init__(self): self.euros = self.cents // 100\n",
        "Table[int, Row]\n": "Table[int, Row] = Table()\n    by_euros = rows.index(lambda row: row.euros)\n",
    }
    indexed = using("pass", "self.by_euros.where(1).keys()", edit)

    async def write(cluster):
        await cluster.start(indexed, 1, 2, 3)
        assert not await cluster.shop().is_used()

    async def scenario(cluster):
        await upgrade(cluster, indexed)
        await cluster.agreed()
        assert [await cluster.shop(id).is_used() for id in cluster.hosts] == [True] * 3

    run("incomplete index", write, scenario)


@pytest.mark.parametrize(("edit", "is_usable"), [({"lines": "parts"}, False), (NOTE, True)])
def test_new_host_is_checked_against_the_types(edit, is_usable):
    async def scenario(cluster):
        await cluster.start(OLD, 1, 2, 3)
        await cluster.world.elected()
        await add_host(cluster, changed(OLD, edit))
        for _ in "before a restart", "after it":
            await cluster.world.sleep(3)
            assert [not each.unusable for each in cluster.statuses()] == [True, True, True, is_usable]
            await cluster.start(changed(OLD, edit), 4)

    run("one row", use, scenario)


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
        monkeypatch.setenv("MOST", "200")
        await cluster.start(source, 1, 2, 3)
        await cluster.agreed()
        assert logged(cluster.world, "catalog_stored")
        monkeypatch.setenv("MOST", "999")
        assert await cluster.shop().is_used()

    run("unreadable attribute", use, scenario, source)


def test_new_host_takes_an_initial_value_from_the_first_catalog():
    source = using("pass", "self.limit == 5", {ATTRIBUTE: ATTRIBUTE + "    limit: int = 5\n"})

    async def scenario(cluster):
        await upgrade(cluster, source)
        await add_host(cluster, changed(source, {"int = 5": "int = 6"}))
        await cluster.world.sleep(3)
        assert await cluster.shop(4).is_used()
        assert not logged(cluster.world, "diverged")

    run("initial value", use, scenario, source)


@pytest.mark.parametrize("delay_s", [0, 0.002, 0.004])
@pytest.mark.parametrize("crashed", ["leader", "all"])
def test_crash_before_the_first_catalog_is_stored_loses_no_row(crashed, delay_s):
    """The leader copies the rows for that catalog, and the next leader must complete its work."""

    async def write(cluster):
        await asyncio.gather(*map(cluster.shop().sell, range(2, ROWS + 1)))

    async def scenario(cluster):
        world = cluster.world
        await cluster.start(OLD, 1, 2, 3)
        leader = await world.until(world.leader, step_s=0.001)
        await world.sleep(delay_s)
        assert not logged(world, "catalog_stored")
        ids = [leader.id] if crashed == "leader" else list(cluster.hosts)
        for id in ids:
            cluster.hosts[id].kill()
        await cluster.start(OLD, *ids)
        await world.elected()
        await cluster.shop().double(ROWS)
        await world.until(lambda: logged(world, "catalog_stored"))
        rows, total = ast.literal_eval(await cluster.agreed())
        assert (rows, total) == (dict.fromkeys(range(1, ROWS), 100) | {ROWS: 200}, 10 + ROWS)

    run("many rows", write, scenario)
