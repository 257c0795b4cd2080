"""Each value of a `Dict` or `Set` fits the agreed type in the log, and each release must read that type."""

import asyncio
from contextlib import suppress
from itertools import product

import pytest
from msgspec.msgpack import encode

from tests.classes.upgrades.callers import Cluster
from tests.machinery import probe
from totora import ConfigurationError, InvalidRequest, RaftError
from totora.classes.store.changes import RecordChange
from totora.sim import Host

pytestmark = pytest.mark.release

PROGRAM = """
from typing import Annotated, Any, Literal
from msgspec import Meta, Struct
from totora import Replicated, Transactional, command, evolved, migration, query
from totora.objects import Dict, Set

{mark}
class Item(Struct, frozen=True): {fields}

class Shop(Transactional):
    new = staticmethod(lambda *values: Item(*values))

    @command
    def save(self, id: int, order: int) -> None: ...

    @query
    def count(self) -> int: return 0

    {more}

Shop.Order = int

def objects(): return [Shop(), {kind}({value}, "items")]
"""
MIGRATION = "@migration(2)\n    def migrate(self) -> None: ..."
COUNT, PAID = "count: int", "count: int; paid: int = 0"

# The fields before and after an edit, and a value that needs it.
WIDER = {
    "None": (COUNT, "count: int | None", (None,)),
    "float": (COUNT, "count: int | float", (1.5,)),
    "literal": ("count: Literal[1]", "count: Literal[1, 2]", (2,)),
    "limit": ("count: Annotated[int, Meta(ge=0)]", COUNT, (-1,)),
}
EDITS = {**WIDER, "field": (COUNT, PAID, (1, 70))}


def release(fields, kind="Dict", *, more="", mark="", value="Item"):
    return PROGRAM.format(fields=fields, kind=kind, more=more, mark=mark, value=value)


def put(objects, *values):
    shop, items = objects
    return items.add(shop.new(*values)) if hasattr(items, "add") else items.put("key", shop.new(*values))


async def stored(objects):
    return [repr(each[1] if type(each) is tuple else each) async for each in objects[1].items()]


async def deploy(cluster, source, *ids, **options):
    await cluster.start(source, *ids, **options)
    await cluster.world.elected()
    await cluster.world.sleep(2)


async def client(cluster, fields, kind):
    return await cluster.client(release(fields, kind), 2)


async def held(cluster, fields, kind):
    await deploy(cluster, release(fields, kind, more=MIGRATION), 1, 2, 3, hold=True)
    return cluster.objects[2]


async def learner(cluster, fields, kind):
    world = cluster.world
    world.addresses[4] = "host-4", world.addresses[1][1]
    host = world.hosts[4] = Host(world, 4)
    host.joins = True
    await cluster.start(release(fields, kind), 4)
    await world.hosts[1].running.members.add(4, host.address, voter=False)
    await world.sleep(3)
    return cluster.objects[4]


def combinations(*columns):
    """A set allows no field without a mark."""
    return [each for each in product(*columns) if each[:2] != ("Set", "field")]


@pytest.mark.parametrize(
    ("kind", "edit", "writer"), combinations(["Dict", "Set"], EDITS, [client, held, learner])
)
def test_value_outside_the_agreed_type_is_refused(kind, edit, writer):
    old, new, values = EDITS[edit]

    async def scenario(cluster):
        objects = await writer(cluster, new, kind)
        await put(objects, 1)
        with pytest.raises(InvalidRequest, match=r"items\.(count|paid) cannot be stored"):
            await put(objects, *values)
        await deploy(cluster, release(old, kind), 1, 2, 3)
        assert await stored(cluster.objects[1]) == ["Item(count=1)"]

    Cluster().run(scenario, release(old, kind))


@pytest.mark.parametrize(("kind", "edit"), combinations(["Dict", "Set"], WIDER))
def test_first_wider_value_ends_the_way_back(kind, edit):
    old, new, values = EDITS[edit]

    async def scenario(cluster):
        await deploy(cluster, release(new, kind), 1, 2, 3)
        await put(cluster.objects[3], 1)
        await deploy(cluster, release(old, kind), 3)
        await deploy(cluster, release(new, kind), 3)
        await put(cluster.objects[3], *values)
        await stored(cluster.objects[3])
        with pytest.raises(ConfigurationError, match=r"values of 'items'.*count"):
            await cluster.start(release(old, kind), 3)
        await deploy(cluster, release(new, kind), 3)
        await learner(cluster, old, kind)
        assert "values of 'items'" in cluster.hosts[4].running.status().why

    Cluster().run(scenario, release(old, kind))


@pytest.mark.parametrize("kind", ["Dict", "Set"])
def test_marked_field_waits_for_its_version(kind):
    new = release(PAID, kind, mark="@evolved(added={'paid': 2})")

    async def scenario(cluster):
        await deploy(cluster, new, 1, 2, 3, hold=True)
        await put(cluster.objects[1], 1)
        with pytest.raises(InvalidRequest, match=r"items\.paid cannot be stored"):
            await put(cluster.objects[1], 1, 70)
        await deploy(cluster, new, 1, 2, 3)
        await cluster.world.sleep(10)
        await put(cluster.objects[1], 1, 70)

    Cluster().run(scenario, release(COUNT, kind))


def test_default_of_an_unknown_field_is_left_out():
    async def scenario(cluster):
        shop, items = await client(cluster, PAID, "Dict")
        await items.put.using(key="once")("key", shop.new(1))
        assert await items.swap("key", shop.new(1), shop.new(2))
        await items.put.using(key="once")("key", shop.new(1))
        await deploy(cluster, release("count: int; paid: str = ''"), 1, 2, 3)
        assert await stored(cluster.objects[1]) == ["Item(count=2, paid='')"]

    Cluster().run(scenario, release(COUNT))


@pytest.mark.parametrize(("nodes", "caller"), [("dict[str, int]", "Item"), ("Item", "Any")])
def test_client_may_describe_the_same_value_with_another_type(nodes, caller):
    async def scenario(cluster):
        shop, items = await cluster.client(release("count: int | None", value=caller))
        new = shop.new if caller == "Item" else lambda count: {"count": count}
        await items.put("key", new(1))
        with pytest.raises(InvalidRequest, match="cannot be stored"):
            await items.put("key", new(None))

    Cluster().run(scenario, release(COUNT, value=nodes))


@pytest.mark.parametrize("base", ["Transactional", "Replicated"])
def test_field_is_kept_until_its_removal_is_in_force(base):
    removing = release(COUNT, mark="@evolved(removed={'paid': 2})").replace("(Transactional)", f"({base})")

    async def scenario(cluster):
        await put(cluster.objects[1], 1, 70)
        await deploy(cluster, removing, 1, 2, 3, hold=True)
        world = cluster.world
        world.addresses[4] = "host-4", world.addresses[1][1]
        new_host = world.hosts[4] = Host(world, 4)
        new_host.joins = True
        await cluster.start(removing, 4, hold=True)
        await world.hosts[1].running.members.add(4, new_host.address)
        for leader in 1, 4:
            await new_host.running.transfer(leader)
            with pytest.raises(InvalidRequest, match=r"could reset.*paid"):
                await put(cluster.objects[1], 2)
            await cluster.objects[1][1].put("other", cluster.objects[1][0].new(leader))
        await deploy(cluster, removing, 1, 2, 3, 4)
        await cluster.world.sleep(10)
        await put(cluster.objects[1], 2)
        await put(await client(cluster, PAID, "Dict"), 3, 70)

    Cluster(base).run(scenario, release(PAID))


def test_required_field_stays_until_its_removal_is_in_force():
    async def scenario(cluster):
        await deploy(cluster, release(COUNT, mark="@evolved(removed={'paid': 2})"), 3)
        with pytest.raises(InvalidRequest, match=r"items\.paid cannot be stored"):
            await put(cluster.objects[3], 2)

    Cluster().run(scenario, release("count: int; paid: int"))


def test_old_caller_does_not_reset_a_field_that_is_being_written():
    async def scenario(cluster):
        old, new = [await cluster.client(release(each), 1) for each in (COUNT, PAID)]
        for delay_s in [0, 0.0001, 0.0003, 0.001, 0.003] * 2:
            await put(new, 1)
            first = asyncio.ensure_future(put(new, 1, 70))
            await cluster.world.sleep(delay_s)
            with suppress(InvalidRequest):
                await put(old, 2)
            await first
            assert await stored(new) == ["Item(count=1, paid=70)"]

    Cluster().run(scenario, release(PAID))


def imported(cluster, id, **fields):
    change = RecordChange(0, encode("key"), encode(fields), 0, None)
    records = probe.objects(cluster.hosts[id].running).program.records
    return records.write(1, [("items", "")], [change], True)


def test_import_follows_the_agreed_type():
    wider = release("count: int | None")

    async def scenario(cluster):
        await deploy(cluster, wider, 3)
        for leader in 1, 3:
            await cluster.lead(leader)
            with pytest.raises(RaftError, match=r"all (members )?run"):
                await imported(cluster, 3, count=None)
        await deploy(cluster, wider, 1, 2)
        await imported(cluster, 3, count=None)
        assert await stored(cluster.objects[2]) == ["Item(count=None)"]
        with pytest.raises(ConfigurationError, match="values of 'items'"):
            await cluster.start(release(COUNT), 2)

    Cluster().run(scenario, release(COUNT))


def test_import_resets_no_field_after_going_back():
    async def scenario(cluster):
        await deploy(cluster, release(PAID), 3)
        await put(cluster.objects[3], 1, 70)
        await deploy(cluster, release(COUNT), 3)
        with pytest.raises(InvalidRequest, match=r"could reset.*paid"):
            await imported(cluster, 1, count=2)

    Cluster().run(scenario, release(COUNT))
