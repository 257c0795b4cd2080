"""Once all replicas have the leader's bytes, checksums cover those, and no row is decoded for them."""

from collections import Counter
from contextlib import nullcontext
from dataclasses import dataclass, field, make_dataclass, replace
from random import Random

import pytest

from tests.machinery import probe
from tests.machinery.marks import marked
from tests.machinery.simulated.releases import back_up_and_restore, logged
from totora import ConfigurationError, Replicated, Settings, Table, Transactional, command, query
from totora.classes.declaring.tables.store import stores_of
from totora.classes.effects import row_ranges
from totora.classes.saving.footer import check_restored, footer_of
from totora.classes.store.equal_rows import ALL
from totora.machines import Objects
from totora.sim import World

pytestmark = pytest.mark.slow

DECODED = Counter()


@dataclass
class Item:
    tags: set[int]
    note: str = ""

    def __post_init__(self):
        DECODED["items"] += 1


class Shop(Transactional):
    """tags: equal sets get other bytes if their members are added in another order."""

    items: Table[int, Item]
    first: set[int]

    def __init__(self, tags, count):
        super().__init__("Shop")
        self.tags = tags
        self.first = set(tags)
        self.items.update({-key: Item(set(tags)) for key in range(1, count + 1)})

    @command
    def put(self, keys: list[int], note: str = "") -> None:
        self.items.update({key: Item(set(self.tags), note) for key in keys})

    @command
    def remove(self, key: int) -> None:
        self.items.pop(key, None)

    @query
    def count(self) -> int:
        return len(self.items)


class LaterShop(Shop):
    added: Table[str, Item]
    limit: int

    @command
    def put(self, keys: list[int], note: str = "") -> None:
        self.items.update({key: Item({1}, note.upper()) for key in keys})


class Shops:
    def __init__(self, seed=1, size=3, count=0, **settings):
        self.world = World(
            seed, size=size, limit_s=200, settings=Settings(**{"segment_bytes": 4 << 20} | settings)
        )
        self.hosts, self.shops, self.count = self.world.hosts, {}, count

    def run(self, scenario):
        async def whole(_):
            await self.start(*self.hosts)
            await self.world.elected()
            await scenario(self)

        self.world.run(whole)

    async def start(self, *ids, kind=Shop):
        for id in ids:
            self.shops[id] = kind((0, 8) if id % 2 else (8, 0), self.count)
            machine = Objects([self.shops[id]])
            self.world.machine = lambda machine=machine: machine
            machine.bind(await self.hosts[id].start())

    async def restart(self, **settings):
        await self.world.stop_all()
        self.world.settings = replace(self.world.settings, **settings)
        await self.start(*self.hosts)
        await self.world.elected()

    def rows(self, id, name="items"):
        return stores_of(self.shops[id])[name].rows

    def extents(self, id):
        return self.shops[id].__totora__.group.database.equal_rows.extents

    def checksums(self, id):
        return probe.objects(self.shops[id].caller).capture().verify_all().checksums

    @property
    def versions(self):
        """The number of different states, byte for byte."""
        return len(
            {
                repr(
                    [
                        item
                        for name in ("items", "first")
                        for span in self.rows(id, name).spans()
                        for item in zip(*span, strict=True)
                    ]
                )
                for id in self.hosts
            }
        )

    @property
    def are_equal(self):
        names = ("Shop", "items"), ("Shop", "first")
        return all(self.extents(id).get(name) == ALL for id in self.hosts for name in names)

    @property
    def quarantined(self):
        return {id for id, host in self.hosts.items() if probe.replica(host.running).auditor.quarantine}

    async def compare(self):
        """Change the state, and wait until all nodes have found it equal to the leader's."""
        await self.shops[1].remove(1_000_000)
        index = (await self.world.elected()).raft.log.last_index
        comparers = [probe.replica(host.running).auditor.comparer for host in self.hosts.values()]
        while any(each.confirmed_index < index for each in comparers):
            await self.world.sleep(6)
            await self.shops[1].remove(1_000_000)  # A node that is taking a snapshot skips a mark.
        assert not logged(self.world, "diverged")


def flip(rows, key):
    rows.put(key, rows.get(key).replace(b"right", b"wrong"))


@pytest.mark.parametrize("snapshot_bytes", [1 << 30, 1_000])
def test_new_cluster_decodes_no_row_for_checksums_also_after_a_restart(snapshot_bytes):
    async def scenario(cluster):
        await cluster.shops[1].put(list(range(100)))
        assert cluster.extents(1) == {("Shop", "items"): ALL, ("Shop", "first"): ALL}
        DECODED.clear()
        await cluster.compare()
        assert (cluster.versions, DECODED["items"]) == (1, 0)
        await cluster.restart()
        DECODED["items"] -= 3 * 2 * cluster.count  # Each constructor has created its rows, and checked them.
        await cluster.compare()
        assert (cluster.versions, cluster.are_equal) == (1, True)
        assert DECODED["items"] == 0

    Shops(count=5, snapshot_bytes=snapshot_bytes).run(scenario)


@pytest.mark.parametrize("seed", marked(range(2), release_from=1))
@pytest.mark.parametrize("ending", ["kill", "stop"])
def test_rows_that_every_node_wrote_become_equal_beside_commands_and_crashes(seed, ending, monkeypatch):
    monkeypatch.setattr(row_ranges, "ROWS_MAX", 2)
    chance = Random(seed)

    async def scenario(cluster):
        expected = set(range(120))
        await cluster.shops[1].put(sorted(expected))
        await cluster.compare()
        assert (cluster.versions, cluster.extents(1)) == (2, {})
        await cluster.restart(execute_on="leader")
        await cluster.world.until(lambda: cluster.extents(1), step_s=0.001)
        for step in range(12):
            key, id = chance.randrange(130), chance.randint(1, 3)
            await (cluster.shops[id].put([key]) if step % 2 else cluster.shops[id].remove(key))
            (expected.add if step % 2 else expected.discard)(key)
            if step == 0:
                assert not cluster.are_equal
                host = await cluster.world.elected()
                await host.stop() if ending == "stop" else host.kill()
                await cluster.start(host.id)
        await cluster.world.until(lambda: cluster.are_equal)
        DECODED.clear()
        await cluster.compare()
        assert (cluster.versions, DECODED["items"]) == (1, 0)
        assert set(cluster.shops[1].items) == expected

    Shops(seed, execute_on="all").run(scenario)


def test_command_that_every_node_executes_ends_it_and_large_rows_are_copied_in_pieces():
    async def scenario(cluster):
        await cluster.shops[1].put([1])
        await cluster.restart(execute_on="all")
        assert cluster.are_equal
        await cluster.shops[1].put([2, 3], "x" * 600_000)
        await cluster.compare()
        assert (cluster.versions, [cluster.extents(id) for id in cluster.hosts]) == (2, [{}] * 3)
        await cluster.restart(execute_on="leader")
        await cluster.world.until(lambda: cluster.are_equal)
        await cluster.compare()
        assert cluster.versions == 1

    Shops().run(scenario)


@pytest.mark.parametrize("leads", [False, True])
def test_flipped_row_is_quarantined_and_repaired(leads):
    async def scenario(cluster):
        await cluster.shops[1].put([1, 2], "right")
        await cluster.compare()
        leader = (await cluster.world.elected()).id
        id = leader if leads else leader % 3 + 1
        flip(cluster.rows(id), 2)
        await cluster.shops[id].remove(1)
        assert await cluster.world.until(lambda: cluster.quarantined) == {id}
        assert "other values in Shop.items:" in cluster.hosts[id].running.status().diverged
        await cluster.hosts[id].running.repair()
        cluster.world.log.clear()
        await cluster.compare()
        assert (cluster.versions, cluster.are_equal, cluster.shops[id].items[2].note) == (1, True, "right")

    Shops().run(scenario)


def test_leader_with_a_wrong_row_does_not_give_it_to_the_others():
    async def scenario(cluster):
        await cluster.shops[1].put([1, 2], "right")
        await cluster.compare()
        former = await cluster.world.elected()
        leader = former.id % 3 + 1
        await cluster.hosts[leader].stop()
        cluster.world.settings = replace(cluster.world.settings, execute_on="leader")
        await cluster.start(leader)
        await cluster.compare()
        flip(cluster.rows(leader), 2)
        await former.running.transfer(leader)
        assert await cluster.world.until(lambda: cluster.quarantined) == {leader}
        assert {shop.items[2].note for id, shop in cluster.shops.items() if id != leader} == {"right"}

    Shops(execute_on="all").run(scenario)


def test_releases_with_other_code_and_added_attributes_have_equal_checksums():
    async def scenario(cluster):
        await cluster.shops[1].put([1], "a")
        for id in cluster.hosts:
            await cluster.hosts[id].stop()
            DECODED.clear()
            await cluster.start(id, kind=LaterShop)
            assert DECODED["items"] == 0
            await cluster.shops[id].put([id + 1], "b")
            await cluster.compare()
            for name in "Shop.items@rows", "Shop.first@row":
                assert len({cluster.checksums(each)[name] for each in cluster.hosts}) == 1
        await cluster.world.until(
            lambda: all("Shop.added@rows" in cluster.checksums(id) for id in cluster.hosts)
        )
        await cluster.compare()

    Shops().run(scenario)


class AsTable(Transactional):
    prices: Table[str, int]

    @command
    def change(self) -> None:
        pass


class AsRow(Transactional):
    prices: dict[str, int]
    change = AsTable.change


class AsPlain(Replicated):
    prices: dict[str, int]
    change = AsTable.change


class Without(Transactional):
    change = AsTable.change


@pytest.mark.parametrize(
    ("kinds", "stays"),
    [
        ((AsRow, AsRow), True),
        ((AsTable, Without, AsTable), True),
        ((AsRow, Without, AsRow), False),
        ((AsRow, AsTable, AsRow), False),
        ((AsRow, AsPlain, AsRow), False),
        ((AsTable, AsPlain, AsTable), False),
    ],
)
def test_attribute_stays_equal_only_if_each_release_keeps_its_bytes(kinds, stays):
    before, *later = (Objects([kind("Prices")]) for kind in kinds)
    before.database.equal_rows.extend(("Prices", "prices"), ALL)
    for machine in later:
        machine.restore(before.capture().parts())
        before = machine
    assert bool(before.database.equal_rows.extents) == stays


@pytest.mark.parametrize("compares", [True, False])
def test_edit_that_merges_members_of_a_set_in_equal_rows_is_refused(compares):
    def release(compares):
        seat = make_dataclass("Seat", [("row", int), ("hall", int, field(compare=compares))], frozen=True)
        members = {"__annotations__": {"seats": Table[int, set[seat]]}, "change": AsTable.change}
        return seat, type("Halls", (Transactional,), members)()

    seat, halls = release(True)
    halls.seats[1] = {seat(1, 1), seat(1, 2)}
    before, after = Objects([halls]), Objects([release(compares)[1]])
    before.database.equal_rows.extend(("Halls", "seats"), ALL)
    capture = before.capture()
    after.restore(iter(parts := list(capture.parts())))
    (footer,) = footer_of(capture.verify_all(parts), 1)
    with (
        nullcontext() if compares else pytest.raises(ConfigurationError, match=r"values of Halls\.seats when")
    ):
        check_restored(after.objects, footer, 2)


def test_restored_backup_keeps_it():
    async def scenario(cluster):
        await cluster.shops[1].put([1, 2])
        await back_up_and_restore(cluster.world)
        DECODED.clear()
        await cluster.start(1)
        assert await cluster.shops[1].count() == 2
        assert (cluster.are_equal, cluster.shops[1].__totora__.group.database.equal_rows.end_count) == (
            True,
            0,
        )
        assert DECODED["items"] == 0

    Shops(size=1).run(scenario)
