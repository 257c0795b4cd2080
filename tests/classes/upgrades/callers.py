"""A simulated cluster whose nodes and callers run different releases."""

from dataclasses import replace

from tests.classes.upgrades.deployment import SETTINGS, Deployment
from tests.classes.upgrades.edits import objects_of
from totora import Client

SHOP = """
import enum
from dataclasses import dataclass
from typing import NamedTuple
import msgspec
from totora import Context, Replicated, Table, Transactional, command, evolved, query
from totora.objects import Dict, Queue

class Order(msgspec.Struct, omit_defaults=True):
    cents: int = 0
    # fields

@dataclass
class Memo:
    note: str = ""

@dataclass
class Receipt:
    paid: int = 0

class Pair(NamedTuple):
    low: int; high: int

class Shop(Transactional):
    orders: dict[int, Order]
    memo: Memo = Memo()
    calls: int

    @command
    def pay(self, cents: int = 70, tip: int = 1) -> Receipt:
        self.calls += 1
        return Receipt(cents - tip)

    @command
    def save(self, id: int, order: Order) -> None:
        self.orders[id], self.memo = order, Memo("" if self.memo.note else "saved")

    @command
    def plan(self, id: int) -> None:
        Context(self).after(5, self.save, id, Order(5))

    @command
    def span(self) -> Pair:
        self.calls += 1
        return Pair(low=1, high=2)

    @query
    def find(self, text: str = "", *, owner: str = "all") -> str:
        return owner

    @query
    def get(self, id: int) -> Order | None:
        return self.orders.get(id)

    @query
    def count(self) -> int:
        return self.calls

    # methods

def objects():
    return [Shop(), Dict(Order, "cache"), Queue(Order, "jobs")]

Shop.Order = Order
"""


class Cluster(Deployment):
    def __init__(self, base="Transactional"):
        super().__init__(settings=replace(SETTINGS, request_timeout_s=20))
        self.base, self.clients = f"({base})", []

    async def deploy(self, source, *ids):
        await self.start(source.replace("(Transactional)", self.base), *ids)

    async def lead(self, id):
        await self.world.elected()
        await self.objects[id][0].count()
        await self.hosts[id].running.transfer(id)

    async def client(self, source, *ids):
        objects = objects_of(source.replace("(Transactional)", self.base))
        ports, nodes = self.world.client_ports(self.world.fork()), self.world.nodes
        nodes = {id: nodes[id] for id in ids or nodes}
        self.clients.append(Client(nodes, objects=objects, settings=self.world.settings, ports=lambda: ports))
        await self.clients[-1].start()
        return objects

    def run(self, scenario, source=SHOP):
        async def whole(_):
            await self.deploy(source, 1, 2, 3)
            await self.lead(1)
            await self.objects[1][0].save(0, self.objects[1][0].Order())
            try:
                await scenario(self)
            finally:
                for client in self.clients:
                    await client.stop()
            assert not any(each.diverged for each in self.statuses())

        self.world.run(whole)
