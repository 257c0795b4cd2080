"""A default that a caller sends replaces the value of a row, also if the leader lacks that field."""

import pytest

from tests.classes.upgrades.edits import objects_of
from tests.classes.upgrades.shop import Shops
from totora import Client

pytestmark = pytest.mark.release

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
            self.rows[way] = Box(sent.card, sent.by_name)

    @command
    def copy(self, way: str, boxes: list[Box], delay_s: int) -> None:
        if delay_s:
            Context(self).after(delay_s, self.copy, way, boxes, 0)
            return
        source = self.rows[way] if way == "copy the row" else boxes[0]
        self.rows[way] = Box(replace(source.card, n=2), dict(a=replace(source.by_name["a"], n=2)))

    @command
    def archive(self, way: str, box: Box) -> None:
        self.rows["archived"] = Box(replace(self.rows[way].card), dict())
        self.rows[way] = box

    @query
    def get(self, way: str) -> Box:
        return self.rows[way]

def objects():
    return [Shop()]

Shop.Card = Card
Shop.Box = Box
"""

REMOVAL = "@evolved(removed={'note': 2})"

STORING = (
    "store the argument",
    "store its records in a new row",
    "read the row, and store the argument",
    "read the row, and store the argument's parts",
)
COPYING = "copy the row", "copy the argument"
"""A leader without the field cannot tell these apart."""


def program(options, mark="", field=""):
    return PROGRAM.format(options=options, mark=mark, field=field)


def box_of(shop, n, note):
    return shop.Box(shop.Card(n, note), {"a": shop.Card(n, note)})


async def deploy(cluster, *sources, hold=False):
    for source in sources:
        await cluster.start(source, 1, 2, 3, hold=hold)
        await cluster.lead(1)


async def fill(shop, ways):
    for way in ways:
        await shop.fill(way, shop.Card(1, "stored"))


async def send(shop, ways, delay_s):
    for way in ways:
        command = shop.copy if way in COPYING else shop.save
        await command(way, [box_of(shop, 2, "")], delay_s)


def client_of(world, shop):
    ports = world.client_ports(world.fork())
    return Client(world.addresses, objects=[shop], ports=lambda: ports)


async def send_as_client(world, source, ways, delay_s):
    (shop,) = objects_of(source)
    async with client_of(world, shop):
        await send(shop, ways, delay_s)


async def require_note(shop, ways, note):
    assert {way: await shop.get(way) for way in ways} == dict.fromkeys(ways, box_of(shop, 2, note))


def require_report(cluster, command):
    (report,) = cluster.hosts[1].running.status().possible_copies
    assert report.startswith(command)
    assert report.endswith("Card.note")


@pytest.mark.parametrize("options", ["", "array_like=True", "omit_defaults=True"])
@pytest.mark.parametrize(
    ("lacking", "sender"), [("removed", "client"), ("removed", "timer"), ("added", "timer")]
)
def test_argument_has_its_default_and_a_copy_is_reported(lacking, sender, options):
    """An old leader executes no call of a client with an added field that rows may have."""
    with_field = program(options, field="note: str = ''")
    without = program(options, mark=REMOVAL if lacking == "removed" else "")
    ways = STORING + COPYING
    cluster = Shops()

    async def main(world):
        if lacking == "added":
            await deploy(cluster, without)
        await deploy(cluster, with_field)
        await fill(cluster.shop(1), ways)
        if sender == "timer":
            await send(cluster.shop(1), ways, 30)
        await deploy(cluster, without, hold=True)
        if sender == "client":
            await send_as_client(world, with_field, ways, 0)
        await world.sleep(35)
        require_report(cluster, "Shop.copy")
        await deploy(cluster, with_field)
        await require_note(cluster.shop(1), STORING, "")
        await require_note(cluster.shop(1), COPYING, "stored")

    cluster.world.run(main)


def test_argument_that_is_passed_to_a_timer_is_reported():
    with_field = program("", field="note: str = ''")
    cluster = Shops()

    async def main(world):
        await deploy(cluster, with_field)
        await deploy(cluster, program("", mark=REMOVAL), hold=True)
        await send_as_client(world, with_field, STORING[:1], 30)
        require_report(cluster, "Shop.save")

    cluster.world.run(main)


def test_copy_of_a_row_that_an_argument_replaces_is_reported():
    with_field = program("", field="note: str = ''")
    (shop,) = objects_of(with_field)
    cluster = Shops()

    async def main(world):
        await deploy(cluster, with_field)
        await fill(cluster.shop(1), ["row"])
        await deploy(cluster, program("", mark=REMOVAL), hold=True)
        async with client_of(world, shop):
            await shop.archive("row", box_of(shop, 2, ""))
        require_report(cluster, "Shop.archive")

    cluster.world.run(main)


SHARED_DEFAULT = """
import msgspec
from totora import Table, Transactional, command, evolved, query

{mark}
class Card(msgspec.Struct, frozen=True, omit_defaults=True):
    n: int = 0
    {field}

class Box(msgspec.Struct, omit_defaults=True):
    size: int
    card: Card = Card()

class Shop(Transactional):
    rows: Table[str, Box]

    @command
    def save(self, box: Box) -> None:
        self.rows["row"] = box

    @command
    def connect(self) -> None:
        pass

    @query
    def get(self) -> Box:
        return self.rows["row"]

def objects():
    return [Shop()]

Shop.Card = Card
Shop.Box = Box
"""


def test_shared_default_inside_an_argument_resets_the_field():
    """The call omits the card, so the leader gets the one object that all new boxes have."""
    with_field = SHARED_DEFAULT.format(mark="", field="note: str = ''")
    (caller,) = objects_of(with_field)
    cluster = Shops()

    async def main(world):
        await deploy(cluster, with_field)
        shop = cluster.shop(1)
        await shop.save(shop.Box(1, shop.Card(1, "stored")))
        await deploy(cluster, SHARED_DEFAULT.format(mark=REMOVAL, field=""), hold=True)
        async with client_of(world, caller):
            await caller.connect()  # The first call of a client would include the card.
            await caller.save(caller.Box(2))
        await deploy(cluster, with_field)
        shop = cluster.shop(1)
        assert await shop.get() == shop.Box(2)

    cluster.world.run(main)


@pytest.mark.parametrize("class_name", ["Card", "Ticket"])
def test_timer_waits_if_rows_have_another_default(class_name):
    without = program("")
    latest = (
        program("", field="note: str = ''").replace("Card", class_name).replace("Shop.Ticket", "Shop.Card")
    )
    ways = STORING[:1]
    cluster = Shops()

    async def main(world):
        await deploy(cluster, without, program("", field="note: str = 'first'"))
        await fill(cluster.shop(1), ways)
        await deploy(cluster, latest)
        await send(cluster.shop(1), ways, 30)
        for source in without, latest:
            await deploy(cluster, source)
            await world.sleep(35)
        await require_note(cluster.shop(1), ways, "")

    cluster.world.run(main)
