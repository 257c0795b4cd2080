"""What one node with a new release declares never keeps the other members from using the data, whatever came before."""

from contextlib import suppress

import pytest

from tests.classes.upgrades.callers import Cluster
from totora import ConfigurationError, InvalidRequest, VersionTooNew

pytestmark = pytest.mark.release

PROGRAM = """
from msgspec import Struct
from totora import Table, Transactional, command, evolved, migration, query
from totora.objects import Dict

{types}

class Shop(Transactional, {marks}):
    new = staticmethod(lambda text: eval(text))
    rows: Table[int, {row}]
    {more}

    @command
    def save(self, id: int, order: int) -> None: ...

    @command
    def store(self, text: str) -> None: self.rows[0] = eval(text)

    @query
    def count(self) -> str: return repr(self.rows.get(0))

Shop.Order = int

def objects(): return [Shop(), Dict({value}, "items")]
"""
A, AB, CLOSED = "a: int", "a: int; b: int = 0", "forbid_unknown_fields=True"


def record(fields, options="", name="Row"):
    return f"class {name}(Struct, frozen=True, {options}): {fields}\n"


def release(types, place="row", marks="", more=""):
    hints = {"row": "int", "value": "int", place: "Row"}
    return PROGRAM.format(types=types, marks=marks, more=more, **hints)


SMALL, LARGE = record(A, name="Small"), record(AB, name="Large")

# The releases, and a value that needs the last one.
CHAINS = {
    "two classes become one": (
        [SMALL + LARGE + record("x: Small; y: Large"), LARGE + record("x: Large; y: Large")],
        "Row(x=Large(a=1, b=2), y=Large(a=3, b=4))",
    ),
    "a class contains itself": (
        [SMALL + record("a: int; up: Small | None = None"), record("a: int; up: 'Row | None' = None")],
        "Row(a=1, up=Row(a=2, up=Row(a=3, up=None)))",
    ),
    "a class is also used in a set": (
        [SMALL + record("x: Small"), LARGE + record("x: Large; all: frozenset[Large] = frozenset()")],
        "Row(x=Large(a=1, b=2), all=frozenset())",
    ),
    "a split is undone": (
        [
            SMALL + record("x: Small; y: Small"),
            SMALL + LARGE + record("x: Small; y: Large"),
            LARGE + record("x: Large; y: Large"),
        ],
        "Row(x=Large(a=1, b=2), y=Large(a=3, b=4))",
    ),
    "unknown fields are forbidden": ([record(A), record(A, CLOSED), record(AB, CLOSED)], "Row(a=1, b=2)"),
    "unknown fields were forbidden": ([record(A), record(A, CLOSED), record(AB)], "Row(a=1, b=2)"),
}


async def deploy(cluster, source, *ids):
    await cluster.start(source, *ids)
    await cluster.lead(ids[0])
    await cluster.world.sleep(3)


@pytest.mark.parametrize("place", ["row", "value"])
@pytest.mark.parametrize("name", CHAINS)
def test_canary_leaves_the_other_members_usable(name, place):
    chain, value = CHAINS[name]
    first, *between, last = (release(each, place) for each in chain)

    async def write(shop, items):
        await (shop.store(value) if place == "row" else items.put("key", shop.new(value)))

    async def scenario(cluster):
        for each in between:
            await deploy(cluster, each, 1, 2, 3)
        await deploy(cluster, last, 3)
        if waits := "forbidden" in name:
            with pytest.raises((InvalidRequest, VersionTooNew), match="all members"):
                await write(*cluster.objects[3])
        else:
            await write(*cluster.objects[3])
        await cluster.lead(1)
        await deploy(cluster, last, 1, 2)
        shop, items = cluster.objects[1]
        if waits:
            await write(shop, items)
        assert (await shop.count() if place == "row" else repr(await items.get("key"))) == value

    Cluster().run(scenario, first)


REMOVING = "@evolved(removed={'b': 2})\n" + record(A)
MIGRATION = "\n    @migration({0})\n    def migrate_{0}(self) -> None: ...".format
SECOND = MIGRATION(2)

# The releases with the name, without it, with it again, and with the remedy.
REUSED = {
    r"added=\{'b': 3\}": (
        release(record(AB)),
        release(REMOVING, more=SECOND),
        release(record("a: int; b: str = ''"), more=SECOND),
        release("@evolved(added={'b': 3})\n" + record("a: int; b: str = ''"), more=SECOND),
    ),
    r"@migration\(3\)": (
        release(record(A), more="note: int = 0"),
        release(record(A), marks="removed={'note': 2}", more=SECOND),
        release(record(A), more="note: str = ''" + SECOND),
        release(record(A), more="note: str = ''" + SECOND + MIGRATION(3)),
    ),
}


@pytest.mark.parametrize("remedy", REUSED, ids=["field", "attribute"])
def test_removed_name_returns_only_with_a_version(remedy):
    first, removing, unmarked, marked = REUSED[remedy]

    async def scenario(cluster):
        await deploy(cluster, removing, 1, 2, 3)
        await cluster.world.sleep(10)
        with pytest.raises(ConfigurationError, match=f"was removed in version 2.*{remedy}"):
            await cluster.start(unmarked, 3)
        await deploy(cluster, marked, 3)
        await cluster.lead(1)
        await deploy(cluster, marked, 1, 2)
        await cluster.world.sleep(10)
        await cluster.objects[1][0].store("Row(1)")

    Cluster().run(scenario, first)


PUT = "@command\n    def put(self, row: Row) -> None: self.rows[0] = row"
RETURNED = release("@evolved(added={'b': 3})\n" + record(AB), more=PUT)


def test_caller_that_has_removed_a_name_does_not_reset_its_successor():
    async def scenario(cluster):
        await cluster.world.sleep(10)
        await cluster.objects[1][0].store("Row(1, 70)")
        shop, _ = await cluster.client(release(REMOVING, more=PUT))
        with suppress(InvalidRequest):
            await shop.put(shop.new("Row(1)"))
        assert await shop.count() == "Row(a=1, b=70)"

    Cluster().run(scenario, RETURNED)
