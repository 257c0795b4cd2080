"""A ledger in each way of execution, its releases, and a cluster that runs them."""

from contextlib import asynccontextmanager
from dataclasses import replace

from tests.classes.upgrades.deployment import SETTINGS, Deployment
from totora import Client
from totora.monitoring.health import Readiness
from totora.raft.client.diagnosis import diagnose

SOURCE = """
from dataclasses import dataclass
from totora import Replicated, Table, Transactional, command, evolved, migration, query

@dataclass
class Account:
    cents: int
    fax: str = ""

class Ledger({base}):
    accounts: {table}[str, Account]
    spare: int

    @command
    def pay(self, cents: int) -> None:
        self.accounts.setdefault("ann", Account(0)).cents += cents

    @query
    def view(self) -> int:
        return self.accounts["ann"].cents
    # more

def objects():
    return [Ledger()]
"""
WAYS = {
    "plain": (SOURCE.format(base="Replicated", table="dict"), None),
    "all": (SOURCE.format(base="Transactional", table="Table"), "all"),
    "leader": (SOURCE.format(base="Transactional", table="Table"), None),
}
EVERY_NODE = ["plain", "all"]

RELEASES = {
    "command": lambda text: text.replace("# more", "@command(since=2)\n    def close(self) -> None: ..."),
    "migration": lambda text: text.replace(
        "# more", "@migration(2)\n    def fill(self) -> None: self.spare = 1"
    ),
    "removed field": lambda text: text.replace('    fax: str = ""\n', "").replace(
        "@dataclass", "@evolved(removed={'fax': 2})\n@dataclass"
    ),
    "removed attribute": lambda text: text.replace("    spare: int\n", "").replace(
        "):\n    accounts", ", removed={'spare': 2}):\n    accounts"
    ),
}


def unmarked(source, more=1):
    return source.replace("+= cents", f"+= cents + {more}")


class Site(Deployment):
    def __init__(self, way):
        self.first, execute_on = WAYS[way]
        super().__init__(settings=replace(SETTINGS, execute_on=execute_on))

    def run(self, scenario):
        async def main(world):
            await self.roll(self.first, 1, 2, 3, hold=True)
            await self.pay(100)
            await scenario()

        self.world.run(main)

    async def roll(self, source, *ids, hold=True):
        await self.start(source, *ids, hold=hold)
        await self.world.elected()
        await self.world.sleep(3)

    async def pay(self, cents, through=1):
        await self.objects[through][0].pay(cents)
        await self.world.sleep(1)

    @asynccontextmanager
    async def client(self):
        ports = self.world.client_ports(self.world.fork())
        async with Client(self.world.addresses, ports=lambda: ports) as client:
            yield client

    async def finalize(self, timeout_s=30):
        async with self.client() as client:
            return await client.finalize(timeout_s=timeout_s)

    async def acknowledge(self, id):
        async with self.client() as client:
            return await client.acknowledge(id)

    def problems(self):
        return "\n".join(diagnose({status.id: status for status in self.statuses()}))

    def in_force(self):
        return {status.upgrade.version_in_force for status in self.statuses()}

    async def unready(self):
        return [id for id, host in self.hosts.items() if await Readiness(host.running).check() is not None]
