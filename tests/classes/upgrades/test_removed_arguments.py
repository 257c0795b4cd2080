"""Until its version is in force, a field with `removed=` loses no value by way of a record in a call, result or timer."""

import asyncio

import pytest

from tests.classes.upgrades.edits import objects_of
from tests.classes.upgrades.shop import Shops
from totora import Client, InvalidRequest

pytestmark = pytest.mark.release

PROGRAM = """
import msgspec
from totora import Context, Table, Transactional, command, evolved, query

{mark}
class Card(msgspec.Struct, {options}):
    n: int
    {field}

class Shop(Transactional):
    rows: Table[int, Card]

    @command
    def save(self, id: int, cards: list[Card], delay_s: int = 0) -> None:
        if delay_s:
            Context(self).after(delay_s, self.save, id, cards)
        else:
            self.rows[id] = cards[0]

    @command
    def take(self, id: int) -> Card:
        return self.rows[id]

    @query
    def get(self, id: int) -> Card | None:
        return self.rows.get(id)

def objects():
    return [Shop()]

Shop.Card = Card
"""


@pytest.fixture(params=["", "array_like=True", "omit_defaults=True"])
def releases(request):
    edits = ("", "note: str = ''"), ("@evolved(removed={'note': 2})", "")
    return [PROGRAM.format(mark=mark, field=field, options=request.param) for mark, field in edits]


def test_previous_release_executes_what_uses_the_field(releases):
    cluster = Shops()

    async def main(world):
        await cluster.start(releases[0], 1, 2, 3)
        await cluster.lead(1)
        await cluster.start(releases[1], 3)
        old, new = cluster.shop(1), cluster.shop(3)
        await old.save(1, [old.Card(1, "timer")], 10)
        await cluster.lead(3)
        await world.sleep(15)
        await cluster.lead(3)
        await old.save(2, [old.Card(1, "call")])
        await new.save(2, [new.Card(2)])
        assert [await old.get(1), await old.get(2)] == [old.Card(1, "timer"), old.Card(2, "call")]

    cluster.world.run(main)


def test_value_waits_for_the_version_if_no_node_has_the_field(releases):
    cluster = Shops()

    async def main(world):
        await cluster.start(releases[0], 1, 2, 3)
        await cluster.lead(1)
        old = cluster.shop(1)
        await old.save(1, [old.Card(1, "timer")], 20)
        await old.save(2, [old.Card(2)], 20)
        await cluster.start(releases[1], 1, 2, 3, hold=True)
        await world.sleep(30)
        new, (old,) = cluster.shop(1), objects_of(releases[0])
        ports = world.client_ports(world.fork())
        async with Client(world.addresses, objects=[old], ports=lambda: ports):
            with pytest.raises(InvalidRequest, match=r"Card\.note.*version 2"):
                await old.save(3, [old.Card(3, "call")])
            await old.save(4, [old.Card(4)])
            assert [id for id in range(5) if await new.get(id)] == [2, 4]
            await cluster.finalize()
            await world.sleep(2)
            assert await new.get(1) == new.Card(1)
            await old.save(3, [old.Card(3, "call")])
            assert await new.get(3) == new.Card(3)

    cluster.world.run(main)


@pytest.mark.parametrize("releases", [""], indirect=True)
def test_changed_default_is_a_value(releases):
    cluster = Shops()

    async def main(_):
        await cluster.start(releases[0].replace("''", "'first'"), 1, 2, 3)
        await cluster.lead(1)
        await cluster.start(releases[0], 1, 2, 3)
        await cluster.lead(1)
        await cluster.start(releases[1], 3)
        await cluster.lead(3)
        old = cluster.shop(1)
        await old.save(1, [old.Card(1)])
        assert await old.get(1) == old.Card(1)

    cluster.world.run(main)


@pytest.mark.parametrize("read", ["get", "take"])
@pytest.mark.parametrize("ending", ["no hold", "finalize", "go back"])
def test_old_worker_gets_no_default_while_the_value_is_stored(releases, read, ending):
    cluster, (old,) = Shops(), objects_of(releases[0])
    read, stored = getattr(old, read), old.Card(1, "stored")

    async def main(world):
        await cluster.start(releases[0], 1, 2, 3)
        await cluster.lead(1)
        await cluster.shop(1).save(1, [cluster.shop(1).Card(1, "stored")])
        await cluster.start(releases[1], 1, 2, hold=ending != "no hold")
        await cluster.lead(1)
        ports = world.client_ports(world.fork())
        async with Client(world.addresses, objects=[old], ports=lambda: ports):
            assert await read(1) == stored
            if ending == "no hold":
                await asyncio.gather(cluster.start(releases[1], 3), read_until_removed(world))
                return
            await cluster.start(releases[1], 3)
            with pytest.raises(InvalidRequest, match=r"Card\.note.*version 2"):
                await read(1)
            await (cluster.finalize() if ending == "finalize" else cluster.start(releases[0], 3))
            await world.sleep(2)
            assert await read(1) == (old.Card(1) if ending == "finalize" else stored)

    async def read_until_removed(world):
        while await read(1) == stored:
            await world.sleep(0.001)

    cluster.world.run(main)


@pytest.mark.parametrize("releases", [""], indirect=True)
@pytest.mark.parametrize("note", ["", "stored"])
def test_class_may_have_had_another_name(releases, note):
    cluster = Shops()

    async def main(_):
        await cluster.start(releases[0].replace("Card", "Ticket").replace("''", "'first'"), 1, 2, 3)
        await cluster.lead(1)
        await cluster.start(releases[0], 1, 2, 3)
        await cluster.start(releases[1], 3)
        await cluster.lead(3)
        old = cluster.shop(1)
        await old.save(1, [old.Card(1, note)])
        await cluster.lead(3)
        assert await old.take(1) == await old.get(1) == old.Card(1, note)

    cluster.world.run(main)


@pytest.mark.parametrize("releases", [""], indirect=True)
def test_node_that_has_missed_the_field_returns_no_default(releases):
    cluster, (old,) = Shops(), objects_of(releases[0])

    async def main(world):
        await cluster.start(releases[0].replace("note: str = ''", ""), 1, 2, 3)
        await cluster.lead(1)
        await cluster.shop(1).save(1, [cluster.shop(1).Card(1)])
        await cluster.hosts[3].stop()
        await cluster.start(releases[0], 1, 2)
        await cluster.lead(1)
        await cluster.shop(1).save(1, [cluster.shop(1).Card(1, "stored")])
        await world.stop_all()
        await cluster.start(releases[1], 3)
        ports = world.client_ports(world.fork())
        async with Client(world.addresses, objects=[old], ports=lambda: ports):
            read = asyncio.ensure_future(old.get(1))
            await world.sleep(0.5)
            await cluster.start(releases[0], 1, 2)
            assert await read == old.Card(1, "stored")

    cluster.world.run(main)
