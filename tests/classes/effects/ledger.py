"""A program whose commands are not deterministic, and a simulated cluster for it."""

from collections import Counter
from dataclasses import dataclass, replace
from uuid import UUID

from tests.machinery import probe
from totora import Context, Events, Settings, Table, Transactional, command, not_yet, query, wake
from totora.classes.declaring.tables.store import stores_of
from totora.machines import Objects
from totora.objects import Locks, Queue
from totora.sim import World

RUNS = Counter()
"""How often each command was executed, on all nodes together."""


@dataclass
class Receipt:
    id: UUID
    cents: int


class Overdrawn(Exception):
    pass


class Ledger(Transactional):
    receipts: Table[UUID, Receipt]
    numbers: Table[int, str]
    total: int
    paid = Events(UUID)

    @command
    def pay(self, cents: int) -> Receipt:
        RUNS["pay"] += 1
        receipt = Receipt(UUID(int=RUNS["pay"]), cents)  # Each execution gives another one.
        self.receipts[receipt.id] = receipt
        self.total += cents
        self.paid.emit(receipt.id)
        mails.put.direct(str(receipt.id))
        wake(self, "total")
        if cents < 0:
            raise Overdrawn(cents)
        return receipt

    @command
    def pay_later(self, cents: int, delay_s: float) -> int:
        mails.put.direct("reminder", delay_s=delay_s)
        return Context(self).after(delay_s, self.pay, cents)

    @command
    def cancel(self, timer: int) -> bool:
        return Context(self).cancel(timer)

    @command
    def fill(self, count: int, text: str) -> None:
        self.numbers.clear()
        self.numbers.update(dict.fromkeys(range(count), text))

    @command
    def thin(self) -> int:
        for key in self.numbers:
            if key % 2:
                del self.numbers[key]
        return len(self.numbers.range(0))

    @query
    def all_receipts(self) -> list[Receipt]:
        return list(self.receipts.values())

    @query
    def reached(self, total: int) -> int:
        if self.total < total:
            raise not_yet(self, "too little", key="total")
        return self.total


mails = Queue(str, "mails")


class Ledgers:
    """Three nodes. objects: those of each node, by its ID."""

    def __init__(self, seed=1, **settings):
        RUNS.clear()
        self.world = World(seed, settings=replace(Settings(segment_bytes=4 << 20), **settings))
        self.hosts, self.objects = self.world.hosts, {}

    def run(self, scenario):
        async def whole(_):
            await self.start(*self.hosts)
            await self.world.elected()
            await scenario(self)

        self.world.run(whole)

    async def start(self, *ids):
        for id in ids:
            self.objects[id] = Ledger(), Queue(str, "mails"), Locks()
            machine = Objects(self.objects[id])
            self.world.machine = lambda machine=machine: machine
            machine.bind(await self.hosts[id].start())

    @property
    def leader(self):
        return next(
            id for id, host in self.hosts.items() if host.up and host.running.status().role == "leader"
        )

    @property
    def follower(self):
        return next(id for id, host in self.hosts.items() if host.up and id != self.leader)

    def ledger(self, id):
        return self.objects[id][0]

    async def settled(self):
        """Wait until all nodes have applied everything. Returns their state, which must be equal byte for byte."""
        for id in self.hosts:
            await self.ledger(id).reached(0)
        states = {
            repr(
                (
                    [span for store in stores_of(ledger).values() for span in _flat(store.rows)],
                    Ledger.paid.events(ledger),
                    queue.machine.jobs,
                    ledger.__totora__.group.objects["(timers)"].dues,
                )
            )
            for ledger, queue, _ in self.objects.values()
        }
        assert len(states) == 1
        assert not any(host.running.status().diverged for host in self.hosts.values())
        return self.objects[1]


def kinds(host):
    log = probe.raft(host.running).log
    return [batch.kind for batch in log.batches_from(1, 1 << 30)]


def _flat(rows):
    return [item for span in rows.spans() for item in zip(*span, strict=True)]
