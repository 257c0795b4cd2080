"""Three releases of a program with migrations, and a simulated cluster that runs them."""

from tests.classes.upgrades.deployment import SETTINGS, WINDOW_S, Deployment
from totora import Client, Unavailable

FIRST = """
from dataclasses import dataclass
from totora import Removed, Replicated, Table, Transactional, command, migration, query
from totora.objects import Counter

@dataclass
class User:
    mail: str

class Users(Transactional):
    users: Table[int, User]
    migrations: int

    @command
    def add(self, mail: str) -> None:
        self.users[len(self.users)] = User(mail)

    @command
    def drop(self, id: int) -> None:
        del self.users[id]

    @query
    def view(self) -> str:
        return repr(([user.mail for user in self.users.values()], self.migrations))
    # users

class Audit(Replicated):
    lines: list[str]
    calls: int

    @command
    def write(self, line: str) -> None:
        self.lines.append(line)

    @query
    def view(self) -> str:
        return repr((self.lines, self.program_version))
    # audit

def objects():
    return [Users(), Audit(), Counter("visits")]
"""

BROKEN = (
    FIRST.replace(
        "# users",
        """
    @command(since=2)
    def clear(self) -> None:
        self.users.clear()

    @migration(2)
    def count(self) -> None:
        self.migrations += 1

    @migration(2, table="users")
    def lower(self, id: int, user: User) -> None:
        user.mail = user.mail.split("@")[0] + "@" + user.mail.split("@")[1].lower()
""",
    )
    .replace("# audit", "@migration(2)\n    def mark(self) -> None: self.lines.append('migrated')")
    .replace('Counter("visits")', 'Removed(2, Counter("visits"))')
)
CORRECTED = BROKEN.replace(
    'user.mail.split("@")[0] + "@" + user.mail.split("@")[1].lower()', "user.mail.lower()"
)

BEFORE = "(['a@A', 'b'], 0)", "(['first'], 1)"
AFTER = "(['a@a', 'b'], 1)", "(['first', 'migrated'], 2)"
FAILURE = "the migration Users.lower to version 2 raised IndexError"


class Site(Deployment):
    async def fill(self):
        await self.start(FIRST, 1, 2, 3)
        await self.world.elected()
        users, audit, visits = self.objects[1]
        await users.add("a@A")
        await users.add("b")
        await audit.write("first")
        await visits.add(3)

    async def roll(self, source, *ids, hold=False):
        for id in ids or (1, 2, 3):
            await self.start(source, id, hold=hold)
            await self.world.elected()
        await self.world.sleep(3)

    async def view(self, id):
        users, audit, *_ = self.objects[id]
        for _ in range(WINDOW_S):
            try:
                return await users.view(), await audit.view()
            except Unavailable:
                await self.world.sleep(1)
        raise AssertionError(f"node {id} does not answer: {self.hosts[id].running.status()}")

    async def expect(self, state):
        assert {await self.view(status.id) for status in self.statuses()} == {state}
        assert not any(status.diverged for status in self.statuses())

    async def finalize(self, **options):
        ports = self.world.client_ports(self.world.fork())
        async with Client(self.world.addresses, ports=lambda: ports) as client:
            return await client.finalize(**{"timeout_s": 30} | options)

    def upgrades(self):
        return [status.upgrade for status in self.statuses()]

    def failures(self):
        return [FAILURE in (each.failed_migration or "") for each in self.upgrades()]

    def events(self, name):
        return [fields for _, _, event, fields in self.world.log if event == name]


def run(scenario, seed=1, settings=SETTINGS):
    site = Site(seed=seed, settings=settings)

    async def main(world):
        await site.fill()
        await scenario(site)

    site.world.run(main)
