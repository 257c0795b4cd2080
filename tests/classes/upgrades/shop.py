"""A program whose commands run once, the additions of its next release, and a simulated cluster that runs both."""

from contextlib import suppress
from dataclasses import replace

from tests.classes.upgrades.deployment import SETTINGS, WINDOW_S, Deployment
from tests.classes.upgrades.transactional_edits import changed
from totora import Client, RaftError
from totora.sim import Host

OLD = """
import enum
from dataclasses import dataclass, field
import msgspec
from totora import Context, Events, Replicated, Since, Table, Transactional, command, evolved, query
from totora.objects import Locks, Queue

class Tier(enum.IntEnum):
    BASIC = 1

@dataclass(frozen=True)
class Line:
    count: int = 1

@dataclass
class Sold:
    id: int

@dataclass
class Mail:
    id: int

@dataclass
class Row:
    cents: int
    tier: Tier = Tier.BASIC
    lines: list[Line] = field(default_factory=list)

mails = Queue(Mail, "mails")

class Shop(Transactional):
    rows: Table[int, Row]
    tiers: dict[Tier, int]
    total: int = 10
    sold = Events(Sold)

    @command
    def sell(self, id: int) -> int:
        self.rows[id] = Row(cents=100, lines=[Line()])
        self.total += 1
        self.sold.emit(Sold(id))
        mails.put.direct(Mail(id))
        return self.total

    @command
    def double(self, id: int) -> None:
        self.rows[id].cents *= 2

    @command
    def drop(self, id: int) -> None:
        del self.rows[id]

    @command
    def use(self) -> None:
        "USE"

    @command
    def use_later(self) -> None:
        Context(self).after(1, self.use)

    @query
    def view(self) -> str:
        return repr(({id: int(row.cents) for id, row in self.rows.items()}, self.total))

    @query
    def is_used(self) -> bool:
        return bool("USED")

def objects():
    return [Shop(), Queue(Mail, "mails"), Locks()]
"""

LINES = "    lines: list[Line] = field(default_factory=list)\n"
NOTE = {LINES: LINES + '    note: str = ""\n'}
ATTRIBUTE = "    total: int = 10\n"
GOLD = {"    BASIC = 1\n": "    BASIC = 1\n    GOLD = 2\n"}


def marked(kind, name):
    head = "@dataclass\n" * (kind != "Tier") + f"class {kind}"
    return {head: f"@evolved(added={{{name!r}: 2}})\n{head}"}


def using(statement, condition, *edits):
    """The release whose command `use` stores an addition, and whose query `is_used` finds it."""
    return changed(OLD, *edits, {'"USE"': statement, '"USED"': condition})


def with_items(kind, fields):
    item = f"@dataclass(frozen=True)\nclass Item: {fields}\nShop.new = staticmethod(lambda *values: Item(*values))\n"
    return changed(
        OLD,
        {
            "import Locks": "import Dict, Set, Locks",
            "def objects": f"{item}def objects",
            "Locks()]": f"Locks(), {kind}(Item, 'items')]",
        },
    )


STRUCTS = {
    "@dataclass\nclass Row:": "class Row(msgspec.Struct, omit_defaults=True):",
    "field(default_factory=list)": "[]",
}
CLOSED = STRUCTS | {"@dataclass\nclass Row:": "class Row(msgspec.Struct, forbid_unknown_fields=True):"}
"""A new field of such a record waits for all members, and is not declared until a command stores it."""

ADDITIONS = {
    "a field": using("self.rows[1].note = 'x'", "self.rows[1].note", NOTE),
    "a field with `added=`": using(
        "self.rows[1].note = 'x'", "self.rows[1].note", NOTE, marked("Row", "note")
    ),
    "a field of a frozen record in a list": using(
        "self.rows[1].lines = [Line(1, 2)]",
        "self.rows[1].lines[0].off",
        {"    count: int = 1\n": "    count: int = 1\n    off: int = 0\n"},
    ),
    "an enum member": using("self.rows[1].tier = Tier.GOLD", "self.rows[1].tier == 2", GOLD),
    "an enum member with `added=`": using(
        "self.rows[1].tier = Tier.GOLD", "self.rows[1].tier == 2", GOLD, marked("Tier", "GOLD")
    ),
    "an enum member as a key": using("self.tiers[Tier.GOLD] = 1", "self.tiers", GOLD),
    "`None` in a union": using(
        "self.rows[1].tier = None", "self.rows[1].tier is None", {"tier: Tier =": "tier: Tier | None ="}
    ),
    "a fraction, after `int` became `float`": using(
        "self.rows[1].cents += 0.5", "self.rows[1].cents % 1", {"    cents: int": "    cents: float"}
    ),
    "an attribute": using(
        "self.limit = 0", "not self.limit", {ATTRIBUTE: ATTRIBUTE + "    limit: int = 5\n"}
    ),
    "a table": using(
        "self.notes[1] = 'x'", "self.notes", {ATTRIBUTE: ATTRIBUTE + "    notes: Table[int, str]\n"}
    ),
    "`Events`": using(
        "self.noted.emit('x')",
        "Shop.noted.position(self)",
        {ATTRIBUTE: ATTRIBUTE + "    noted = Events(str)\n"},
    ),
    "a field of an event": using(
        "self.sold.emit(Sold(1, 'x'))",
        "any(each.note for each in Shop.sold.events(self))",
        {"class Sold:\n    id: int\n": "class Sold:\n    id: int\n    note: str = ''\n"},
    ),
    "a field of a job with `added=`": using(
        "mails.put.direct(Mail(1, 'x')); self.tiers[Tier.BASIC] = 1",
        "self.tiers",
        {"class Mail:\n    id: int\n": "class Mail:\n    id: int\n    note: str = ''\n"},
        marked("Mail", "note"),
    ),
}


class Shops(Deployment):
    def shop(self, id=1):
        return self.objects[id][0]

    async def lead(self, id):
        await self.world.elected()
        await self.world.sleep(2)
        await self.hosts[id].running.transfer(id)
        await self.world.sleep(2)

    async def switch(self, execute_on, source, *ids):
        self.world.settings = replace(self.world.settings, execute_on=execute_on)
        await self.start(source, *ids)

    async def finalize(self, **options):
        ports = self.world.client_ports(self.world.fork())
        async with Client(self.world.addresses, ports=lambda: ports) as client:
            return await client.finalize(timeout_s=30, **options)

    async def kill(self):
        for host in self.hosts.values():
            host.kill()

    async def agreed(self):
        """The view of all nodes, which have compared their states and found no difference."""
        await self.world.sleep(WINDOW_S)
        assert [status.diverged for status in self.statuses()] == [None] * 3
        (view,) = {await self.shop(id).view() for id in self.hosts}
        return view


async def join(cluster, source):
    world = cluster.world
    world.addresses[4] = "host-4", world.addresses[1][1]
    host = world.hosts[4] = Host(world, 4)
    host.fail_next("no operation")  # Otherwise the run would end when this node stops.
    await cluster.start(source, 4)
    with suppress(RaftError):
        await cluster.hosts[1].running.members.add(4, host.address, voter=False)
    return host


def run(scenario, first=OLD, execute_on=None):
    """The scenario begins when the first release has sold row 1."""
    cluster = Shops(settings=replace(SETTINGS, execute_on=execute_on))

    async def main(world):
        await cluster.start(first, 1, 2, 3)
        await world.elected()
        await cluster.shop().sell(1)
        await scenario(cluster)

    cluster.world.run(main)
