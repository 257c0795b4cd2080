"""A release applies entries of the catalog that were written for another one."""

from contextlib import suppress

import pytest
from msgspec.msgpack import encode

from tests.classes.upgrades.shop import ATTRIBUTE, LINES, OLD, join, run
from tests.classes.upgrades.transactional_edits import changed
from tests.machinery import probe
from totora import ConfigurationError, RaftError
from totora.classes.store.changes import CatalogAgreed
from totora.classes.store.database import Database
from totora.classes.store.effects import RowRange
from totora.classes.store.equal_rows import ALL
from totora.state.machine.steps import finish
from totora.state.replica.evidence.comparing import Comparer

pytestmark = pytest.mark.release

AS_DICT = changed(OLD, {"rows: Table": "rows: dict"})
SOLD = "({1: 100}, 11)"
EDITS = {
    "a plain class": {"(Transactional)": "(Replicated)"},
    "a rename": {ATTRIBUTE: "    sum: int = 10\n"},
    "another type": {ATTRIBUTE: "    total: str = ''\n"},
    "a table": {"rows: dict": "rows: Table"},
    "a removal": {ATTRIBUTE: "", "(Transactional)": "(Transactional, removed={'total': 2})"},
}


async def convert(cluster, execute_on):
    def is_done(host):
        return (probe.objects(host.running).database.catalog is None) == (execute_on == "all")

    await cluster.switch(execute_on, AS_DICT, 1, 2, 3)
    await cluster.world.until(lambda: all(map(is_done, cluster.hosts.values())))
    await cluster.world.sleep(1)


@pytest.mark.parametrize("edit", ["a plain class", "a rename", "another type"])
def test_release_that_would_lose_data_in_a_conversion_is_refused(edit):
    new = changed(AS_DICT, EDITS[edit])

    async def scenario(cluster):
        await convert(cluster, "all")
        await cluster.kill()
        with pytest.raises(ConfigurationError, match="run the previous release"):
            await cluster.start(new, 1)
        await cluster.start(AS_DICT, 1, 2)
        await cluster.world.elected_among(1, 2)
        assert await cluster.shop().view() == SOLD
        if edit == "a plain class":
            await cluster.start(new, 1)
            await cluster.world.elected_among(1, 2)
            assert await cluster.shop().view() == SOLD

    run(scenario, AS_DICT)


@pytest.mark.parametrize("edit", ["a table", "a removal"])
def test_later_release_replays_the_copy_for_the_first_catalog(edit):
    async def scenario(cluster):
        await convert(cluster, None)
        before = probe.objects(cluster.hosts[1].running).database.checksums()
        await cluster.kill()
        await cluster.start(changed(AS_DICT, EDITS[edit]), 1)
        await cluster.start(AS_DICT, 2)
        await cluster.world.elected_among(1, 2)
        await cluster.world.sleep(1)
        assert probe.objects(cluster.hosts[1].running).database.checksums() == before
        await cluster.start(AS_DICT, 1)
        await cluster.world.elected_among(1, 2)
        assert await cluster.shop().view() == SOLD

    run(scenario, AS_DICT, "all")


def test_copy_without_its_first_range_is_refused():
    async def scenario(cluster):
        source, database = probe.objects(cluster.hosts[1].running).database, Database({})
        name = "Shop", "rows"
        database.agreed = {name: source.agreed[name]}
        database.replace(RowRange(*name, True, encode([2]), ALL, encode([]), encode([])))
        with pytest.raises(ConfigurationError, match="run the previous release"):
            finish(database.change(CatalogAgreed(source.catalog.encode())))

    run(scenario)


def test_new_member_stops_before_it_loses_data_in_a_conversion():
    async def scenario(cluster):
        await convert(cluster, "all")
        host = await join(cluster, changed(AS_DICT, EDITS["a plain class"]))
        await cluster.world.until(lambda: not host.up)
        assert "would lose Shop.rows" in str(cluster.world.log)

    run(scenario, AS_DICT)


def test_new_member_with_other_jobs_can_be_corrected():
    async def scenario(cluster):
        host = await join(cluster, changed(OLD, {"Mail:\n    id: int": "Mail:\n    id: str"}))
        await cluster.world.until(lambda: host.running.status().unusable)
        await cluster.start(OLD, 4)
        assert await cluster.shop(4).view() == SOLD

    run(scenario)


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("removed", ['Queue(Mail, "mails")', "Locks()", "Dict(int, 'd')", "Set(int, 's')"])
def test_new_member_with_a_stale_removal_is_refused_and_can_go_back(removed, has_snapshot):
    edits = {
        "import Locks": "import Dict, Set, Locks",
        "Since,": "Removed,",
        "Locks()]": "Locks(), Dict(int, 'd'), Set(int, 's')]",
        "@command\n    def drop": "@command(since=2)\n    def drop",
    }
    first = changed(OLD, edits)

    async def scenario(cluster):
        await cluster.world.sleep(5)
        for each in cluster.hosts.values() if has_snapshot else ():
            await each.running.snapshot()
        host = await join(cluster, changed(first, {f", {removed}": f", Removed(2, {removed})"}))
        await cluster.world.sleep(5)
        if not host.up:
            assert "declare its removal for version 3" in str(cluster.world.log)
        else:  # The handshake has refused it.
            assert host.running.status().applied_index == 0
        await cluster.start(first, 4)
        with suppress(RaftError):
            await cluster.hosts[1].running.members.add(4, host.address, voter=False)
        assert await cluster.shop(4).view() == SOLD
        assert await cluster.objects[4][1].count() == await cluster.objects[1][1].count()

    run(scenario, first)


def test_object_without_commands_cannot_be_renamed():
    stats = "class Stats(Transactional):\n    paid: int = 0\ndef objects"
    first = changed(OLD, {"def objects": stats, "Locks()]": "Locks(), Stats()]"})

    async def scenario(cluster):
        with pytest.raises(ConfigurationError, match="'Stats' is missing"):
            await cluster.start(first.replace("Stats", "Sums"), 1)

    run(scenario, first)


@pytest.mark.parametrize(
    "limit",
    [
        "from decimal import Decimal\nclass LIMIT: most = Decimal(999)",
        "@dataclass\nclass Limit: most: int\nLIMIT = Limit(999)",
        "class Limit(msgspec.Struct): most: int\nLIMIT = Limit(999)",
    ],
    ids=["amount", "object", "slots"],
)
def test_setting_that_changes_stored_rows_is_refused(limit):
    """These programs have no source file, so the edit is like one of an environment variable."""
    hook = "    def __post_init__(self): self.cents = min(self.cents, int(LIMIT.most))\n"
    first = changed(OLD, {LINES: f"{LINES}{hook}{limit}\n"})

    async def scenario(cluster):
        with pytest.raises(ConfigurationError, match="decoding changes it"):
            await cluster.start(first.replace("999", "9"), 1)

    run(scenario, first)


@pytest.mark.parametrize("has_migration", [False, True])
def test_counter_that_the_restoring_release_lacks_is_skipped_later(has_migration):
    hook = "    def skip_numbers(self, number): self.total = number\n"
    old = changed(OLD, {ATTRIBUTE: ATTRIBUTE + hook})
    counter = {ATTRIBUTE: ATTRIBUTE + "    last: int = 0\n", "= number": "= self.last = number"}
    new = changed(old, counter, {'"USE"': "self.last += 1", '"USED"': "self.last > 1"})
    migration = {
        ATTRIBUTE: ATTRIBUTE + "    @migration(2)\n    def fill(self): pass\n",
        "evolved,": "migration,",
    }

    async def scenario(cluster):
        await cluster.start(new, 1, 2, 3)
        await cluster.lead(1)
        await cluster.shop().use()
        disk = await cluster.restored_disk()
        await cluster.world.stop_all()
        cluster.hosts[1].disk = disk
        await cluster.start(old, 1)
        total = await cluster.shop().sell(2)
        await cluster.start(changed(new, migration) if has_migration else new, 1)
        await cluster.world.sleep(5)
        assert await cluster.shop().sell(3) == total + 1 > 1_000
        assert await cluster.shop().is_used()

    run(scenario, old)


def test_idle_cluster_gets_its_catalog_after_a_skipped_comparison(monkeypatch):
    reach, skipped = Comparer._reach_point, []

    def reach_unless_first(comparer, index):
        skipped.append(index)
        if index == skipped[0]:
            comparer.point_index = index
        else:
            reach(comparer, index)

    async def scenario(cluster):
        await cluster.switch(None, AS_DICT, 1, 2, 3)
        monkeypatch.setattr(Comparer, "_reach_point", reach_unless_first)
        await cluster.world.sleep(30)
        assert skipped
        assert probe.objects(cluster.hosts[1].running).database.catalog

    run(scenario, AS_DICT, "all")
