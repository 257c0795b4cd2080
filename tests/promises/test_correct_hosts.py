"""The comparison of the scripts admits every correct host, and a version waits while the members' scripts differ."""

import pytest

from tests.machinery.marks import marked
from tests.promises.shops import PRICE, TABLES, Shop, Till, with_methods
from totora import Settings, migration
from totora.sim import World

RESTYLED = (
    "-- Prices are in cents.\ncreate table sales(\n\tnote,\r\n  cents integer default 100 /* net */\n)\n"
)
ONE, TWO, THREE = (f"CREATE INDEX index_{number} ON sales (note)" for number in (1, 2, 3))
NEW_MEMBERS = {
    "the next release": ({}, None, {2: ONE}),
    "the same migrations": ({2: ONE, 3: TWO, 4: THREE}, None, {2: ONE, 3: TWO, 4: THREE}),
    "the next release after a migration": ({2: ONE}, None, {2: ONE, 3: TWO}),
    "two releases ahead": ({}, None, {2: ONE, 3: TWO}),
    "a gap in the versions": ({3: ONE}, None, {3: ONE, 5: TWO}),
    "the next release during a hold": ({}, {2: ONE}, {2: ONE}),
    "the former release during a hold": ({}, {2: ONE, 3: TWO}, {}),
    "a corrected migration during a hold": ({}, {2: ONE}, {2: TWO}),
}
"""The migrations of the founders, those of their next release under a hold, and those of the new member."""

transports = pytest.mark.parametrize("transport", marked(["udp", "tcp"], slow_from=1))


@transports
@pytest.mark.parametrize("name", marked(NEW_MEMBERS, slow_from=1))
def test_correct_new_member_is_admitted(name, transport):
    """Its script also has other comments, spaces and capitals."""
    founded, held, own = NEW_MEMBERS[name]

    async def scenario(world):
        *founders, new = (Till(host, with_methods(TABLES, founded)) for host in world.hosts.values())
        for till in founders:
            await till.start()
        await founders[0].sell()
        for till in founders if held else ():
            await till.host.stop()
            await till.start(with_methods(TABLES, held))
        await new.start(with_methods(RESTYLED, own))
        await founders[0].host.running.members.add(new.host.id, new.host.address)
        assert await new.total() == PRICE

    World(1, size=2, joiners=1, settings=Settings(transport=transport, hold=True)).run(scenario)


@pytest.mark.slow
@transports
@pytest.mark.parametrize("first", [1, 3])
def test_founder_with_the_next_release_is_admitted(first, transport):
    async def scenario(world):
        tills = [
            Till(host, with_methods(TABLES, {2: ONE} if id == 3 else {})) for id, host in world.hosts.items()
        ]
        for till in tills if first == 1 else reversed(tills):
            await till.start()
        await tills[0].sell()
        assert [await till.total() for till in tills] == [PRICE] * 3

    World(1, settings=Settings(transport=transport)).run(scenario)


def methods_that_multiply(factor):
    return with_methods(TABLES, {2: f"UPDATE sales SET cents = cents * {factor}"})


def class_that_multiplies(factor):
    """The releases differ in what they declare, because the migration has another name."""

    def multiply(self) -> None:
        self.cents *= factor

    multiply.__name__ = f"multiply_by_{factor}"
    return type("Shop", (Shop,), {multiply.__name__: migration(2)(multiply)})


@transports
@pytest.mark.parametrize(
    ("former", "later"),
    [
        pytest.param(with_methods(), methods_that_multiply, id="methods"),
        pytest.param(Shop, class_that_multiplies, id="classes", marks=pytest.mark.slow),
    ],
)
def test_version_waits_while_the_declarations_differ(former, later, transport):
    async def scenario(world):
        async def deploy(till, factor):
            await till.host.stop()
            await till.start(later(factor))
            await world.sleep(3)

        tills = [Till(host, former) for host in world.hosts.values()]
        for till in tills:
            await till.start()
        await tills[0].sell()
        for till, factor in zip(tills, (2, 2, 3), strict=True):
            await deploy(till, factor)
        assert [await till.total() for till in tills] == [PRICE] * 3
        assert [peer.disputed_version for peer in tills[0].host.running.status().peers] == [0, 2]
        await deploy(tills[2], 2)
        assert [await till.total() for till in tills] == [2 * PRICE] * 3

    World(1, settings=Settings(transport=transport)).run(scenario)
