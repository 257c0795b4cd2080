"""A default that a caller sends replaces the value of a row, also if the leader lacks that field."""

import pytest

from tests.upgrades.edits import objects_of
from tests.upgrades.shop import Shops
from totora import Client

pytestmark = pytest.mark.ci

PROGRAM = """
import msgspec
from msgspec.structs import replace
from totora import Context, Table, Transactional, command, evolved, query

{mark}
class Card(msgspec.Struct, {options}):
    n: int
    {field}

class Box(msgspec.Struct):
    card: Card
    by_name: dict[str, Card]

class Shop(Transactional):
    rows: Table[str, Box]

    @command
    def fill(self, way: str, card: Card) -> None:
        self.rows[way] = Box(card, dict(a=card))

    @command
    def save(self, way: str, boxes: list[Box], delay_s: int) -> None:
        if delay_s:
            Context(self).after(delay_s, self.save, way, boxes, 0)
            return
        sent = boxes[0]
        if "read" in way:
            row = self.rows[way]
        if way.endswith("argument"):
            self.rows[way] = sent
        elif way.endswith("parts"):
            row.card = sent.card
            row.by_name["a"] = sent.by_name["a"]
        else:
            source = row if way.endswith("its copy") else sent
            self.rows[way] = Box(replace(source.card, n=2), dict(a=replace(source.by_name["a"], n=2)))

    @query
    def get(self, way: str) -> Box:
        return self.rows[way]

def objects():
    return [Shop()]

Shop.Card = Card
Shop.Box = Box
"""

NOTES = {
    "store the argument": "",
    "store a copy of the argument's records": "",
    "read the row, and store the argument": "",
    "read the row, and store the argument's parts": "",
    "read the row, and store its copy": "stored",
}
"""What each way leaves in the field. The caller's release would do the same."""


def program(options, mark="", field=""):
    return PROGRAM.format(options=options, mark=mark, field=field)


def box_of(shop, n, note):
    return shop.Box(shop.Card(n, note), {"a": shop.Card(n, note)})


async def fill(shop, ways):
    for way in ways:
        await shop.fill(way, shop.Card(1, "stored"))


async def require_notes(shop, notes):
    found = {way: await shop.get(way) for way in notes}
    assert found == {way: box_of(shop, 2, note) for way, note in notes.items()}


@pytest.mark.parametrize("options", ["", "array_like=True", "omit_defaults=True"])
@pytest.mark.parametrize(
    ("lacking", "sender"), [("removed", "client"), ("removed", "timer"), ("added", "timer")]
)
def test_row_gets_the_default_that_was_sent(lacking, sender, options):
    """An old leader executes no call of a client with an added field that rows may have."""
    with_field = program(options, field="note: str = ''")
    without = program(options, mark="@evolved(removed={'note': 2})" if lacking == "removed" else "")
    cluster = Shops()
    (client_shop,) = objects_of(with_field)

    async def main(world):
        for source in [without, with_field] if lacking == "added" else [with_field]:
            await cluster.start(source, 1, 2, 3)
            await cluster.lead(1)
        await fill(cluster.shop(1), NOTES)
        if sender == "timer":
            for way in NOTES:
                await cluster.shop(1).save(way, [box_of(cluster.shop(1), 2, "")], 30)
        await cluster.start(without, 1, 2, 3, hold=True)
        await cluster.lead(1)
        ports = world.client_ports(world.fork())
        async with Client(world.addresses, objects=[client_shop], ports=lambda: ports):
            for way in NOTES if sender == "client" else ():
                await client_shop.save(way, [box_of(client_shop, 2, "")], 0)
        await world.sleep(35)
        reports = cluster.hosts[1].running.status().possible_copies
        await cluster.start(with_field, 1, 2, 3)
        await cluster.lead(1)
        await require_notes(cluster.shop(1), NOTES)
        (report,) = reports  # The copy of the row could also have been one of the argument.
        assert "Shop.save" in report
        assert "Card.note" in report

    cluster.world.run(main)


def test_timer_waits_if_rows_have_another_default():
    first = program("", field="note: str = 'first'")
    with_field = program("", field="note: str = ''")
    cluster = Shops()

    async def main(world):
        await cluster.start(program(""), 1, 2, 3)
        await cluster.lead(1)
        for source in first, with_field:
            await cluster.start(source, 1, 2, 3)
            await cluster.lead(1)
            await fill(cluster.shop(1), ["store the argument"])
        await cluster.shop(1).save("store the argument", [box_of(cluster.shop(1), 2, "")], 30)
        for source in program(""), with_field:
            await cluster.start(source, 1, 2, 3)
            await cluster.lead(1)
            await world.sleep(35)
        await require_notes(cluster.shop(1), {"store the argument": ""})

    cluster.world.run(main)
