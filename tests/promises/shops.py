"""A program that counts sales of `PRICE` cents, for each kind of state. Simulated hosts can run different ones."""

from functools import partial

from totora import SqliteMachine, Transactional, command, query
from totora.machines import Objects

PRICE = 100
TABLES = f"CREATE TABLE sales (note, cents INTEGER DEFAULT {PRICE})"
EDITED_TABLES = TABLES.replace(str(PRICE), "5")
INDEX = "CREATE INDEX by_note ON sales (note)"
DISCOUNT = "CREATE TRIGGER discount AFTER INSERT ON sales BEGIN UPDATE sales SET cents = 5; END"
SELL = "INSERT INTO sales (note) VALUES ('')"
TOTAL = "SELECT coalesce(sum(cents), 0) FROM sales"
NOTE = "x" * 1_000
"""Each command carries this, so that a few of them make a snapshot due."""


def no_machine():
    return None


class InMemory:
    cents = 0

    def apply(self, note: str) -> None:
        self.cents += PRICE

    def query(self, _: None) -> int:
        return self.cents

    def snapshot(self):
        return iter([b"%d" % self.cents])

    def restore(self, parts):
        self.cents = int(b"".join(parts))


class WithApply(SqliteMachine):
    tables = TABLES

    def apply(self, note: str) -> None:
        self.db.execute(SELL)

    def query(self, _: None) -> int:
        return self.db.execute(TOTAL).fetchone()[0]


def with_methods(first=TABLES, later=None):
    class Shop(SqliteMachine):
        tables = first
        migrations = later or {}

        @command
        def sell(self, note: str) -> None:
            self.db.execute(SELL)

        @query
        def total(self) -> int:
            return self.db.execute(TOTAL).fetchone()[0]

    return Shop


class Shop(Transactional):
    cents: int = 0

    @command
    def sell(self, note: str) -> None:
        self.cents += PRICE

    @query
    def total(self) -> int:
        return self.cents


KINDS = {
    "log": no_machine,
    "memory": InMemory,
    "sqlite": WithApply,
    "methods": with_methods(),
    "classes": Shop,
}


class Till:
    """Starts the node of one host with a program, and calls it in the way of that program."""

    def __init__(self, host, program):
        self.host = host
        self.program = program
        self._shop = None

    async def start(self, program=None):
        self.program = program or self.program
        made = self.program()
        machine = Objects([made]) if isinstance(made, Transactional) else made
        self._shop = made if hasattr(made, "sell") else None
        self.host.world.machine = partial(lambda made: made, machine)
        node = await self.host.start()
        if machine is not made:
            machine.bind(node)

    async def sell(self):
        if self._shop is not None:
            await self._shop.sell.using(timeout_s=20)(NOTE)
        elif self.program is no_machine:
            await self.host.running.propose(NOTE, timeout_s=20)
        else:
            await self.host.running.apply(NOTE, timeout_s=20)

    async def total(self, **options):
        if self._shop is not None:
            return await self._shop.total.using(**options)()
        if self.program is no_machine:
            return PRICE * len(await self.host.running.index_range(1, **options))
        return await self.host.running.query(None, **options)

    def complaints(self):
        """Return what the node has logged and what its status says, as one text."""
        log = [fields for _, _, _, fields in self.host.world.log if fields.get("node") == self.host.id]
        return repr((log, self.host.running.status()))
