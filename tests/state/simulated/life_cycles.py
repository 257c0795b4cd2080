"""`LifeCycle`: a simulated cluster with the steps of an operator, for the random runs in `test_life_cycles.py`.

All machines keep named rows. A command adds one, and may read how many there are, so that its outcome shows a damage.
"""

import asyncio
import json
import re
import sqlite3
from contextlib import suppress
from dataclasses import dataclass, field

from tests.machinery import probe
from tests.machinery.sqlite_versions import OLD
from tests.sqlite.files import damage_rows
from totora import RaftError, ReplayMismatch, SqliteMachine, command
from totora.sim import Host

WILL = "will"
"""The row that a damaged state lacks."""


class _Release:
    """is_edited: each release gives the commands of earlier ones another effect."""

    release = 0
    is_edited = False

    def value_for(self, release):
        return self.release if self.is_edited and release < self.release else -1


class InMemory(_Release):
    def __init__(self):
        self.values = {}

    def apply(self, row: tuple[str, bool, int]) -> int:
        name, reads, release = row
        self.values[name] = self.value_for(release)
        return 100 * reads * len(self.values) + self.values[name]

    def query(self, _: None) -> None:
        pass

    def snapshot(self):
        return iter([json.dumps(self.values).encode()])

    def restore(self, parts) -> None:
        self.values = json.loads(b"".join(parts))


class _OnDisk(_Release, SqliteMachine):
    tables = "CREATE TABLE rows (name TEXT PRIMARY KEY, value INTEGER)"

    def insert(self, name, reads, expression):
        count = self.db.execute("UPDATE rows SET value = value").rowcount if reads else 0
        statement = f"INSERT INTO rows VALUES (?, {expression}) RETURNING value"
        ((value,),) = self.db.execute(statement, (name,)).fetchall()
        return 100 * count + value


class Applied(_OnDisk):
    def apply(self, row: tuple[str, bool, int]) -> int:
        name, reads, release = row
        return self.insert(name, reads, self.value_for(release))

    def query(self, _: None) -> None:
        pass


class Recorded(_OnDisk):
    """Its releases differ in the version of SQLite, because a record runs no code of the user."""

    @command
    def add(self, name: str, reads: bool) -> int:
        return self.insert(name, reads, "minor()" if self.is_edited else -1)


def _sql(host, statement):
    return damage_rows(host.machine, statement)


def rows_of(host):
    if isinstance(host.machine, InMemory):
        return dict(host.machine.values)
    with suppress(sqlite3.OperationalError):  # A new member may have no tables yet.
        return dict(_sql(host, "SELECT * FROM rows"))
    return {}


@dataclass(eq=False)
class Member:
    """releases: all that its state has been through. started_s: the time of its last start."""

    host: Host
    release: int = 0
    releases: set[int] = field(default_factory=set)
    started_s: float = 0.0
    is_slow: bool = False


class LifeCycle:
    """The members of one run, and what has happened to them.

    acknowledged: the rows. acknowledging: the releases that have led a write. story: the steps, for the report of a failure.
    """

    def __init__(self, world, rng, machine, start_with_sqlite, *, is_edited):
        self.world, self.rng = world, rng
        self._machine, self._start_with_sqlite, self.is_edited = machine, start_with_sqlite, is_edited
        self.members = [Member(world.hosts[id]) for id in world.nodes]
        self.acknowledged, self.acknowledging, self.story = {}, set(), []
        self.spares_new_commands = True
        """False: an edit also changes the commands that an earlier release acknowledges while it runs."""
        self.named_ns = {}
        """Since when an operator is naming the source of a member."""

    @property
    def now_s(self):
        return self.world.loop.now_ns / 1e9

    @property
    def running(self):
        return [member for member in self.members if member.host.up]

    @property
    def leader(self):
        return next((member for member in self.members if member.host is self.world.leader()), None)

    @property
    def newest_release(self):
        return max(member.release for member in self.members)

    def tell(self, step, *members):
        self.story.append(f"{self.now_s:.1f} s: {step} {[member.host.id for member in members]}")

    async def begin(self):
        for member in self.members:
            await self.start(member)
        await self.world.elected()
        assert await self.write(WILL)

    async def start(self, member):
        self.tell(f"start release {member.release} on", member)
        attributes = {"__module__": "edited_release", "release": member.release, "is_edited": self.is_edited}
        self.world.machine = type("Rows", (self._machine,), attributes)
        member.releases.add(member.release)
        member.started_s = self.now_s
        # A new release is refused if its replay is contradicted and it may take no state. That may also stop it later.
        with suppress(ReplayMismatch):
            await self._start_with_sqlite(member.host, OLD + member.release * (self._machine is Recorded))
            member.host._may_fail = member.release > 0

    async def write(self, name=None, *, reads=True):
        """Returns whether the row was acknowledged."""
        if (leader := self.leader) is None:
            return False
        name, host = name or f"row {len(self.story)}", leader.host
        self.tell("read and write at" if reads else "write at", leader)
        self.acknowledging.add(leader.release)
        if self._machine is Recorded:
            call = host.machine.add(name, reads)
        else:
            release = self.newest_release if self.spares_new_commands else leader.release
            call = host.running.apply((name, reads, release))
        with suppress(RaftError, TimeoutError):
            self.acknowledged[name] = (await asyncio.wait_for(call, 4) + 1) % 100 - 1
        return name in self.acknowledged

    def damage(self, member):
        self.tell("damage", member)
        if self._machine is InMemory:
            del member.host.machine.values[WILL]
        else:
            _sql(member.host, f"DELETE FROM rows WHERE name = '{WILL}'")

    def slow_down(self, member):
        """It votes and stores entries, but applies none."""
        if member.host.up and not member.is_slow:
            self.tell("slow down", member)
            member.is_slow = True
            probe.replica(member.host.running).context.applier.pause()

    async def bring_back(self):
        """Let the slow members catch up, and start the stopped ones."""
        for member in self.members:
            was_slow, member.is_slow = member.is_slow, False
            if not member.host.up:
                await self.start(member)
            elif was_slow:
                self.tell("speed up", member)
                probe.replica(member.host.running).context.applier.resume()

    async def stop(self, member):
        if not member.host.up:
            return
        kills = member.is_slow or self.rng.random() < 0.4
        self.tell("kill" if kills else "stop", member)
        member.is_slow = False
        if kills:
            member.host.kill()
        else:
            await member.host.stop()

    async def restart(self, members, releases=None, *, absent=()):
        """These members miss a command, so that they replay it. releases: those that change. The absent stay stopped."""
        for member in members:
            if member is not self.leader:
                self.slow_down(member)
        await self.write()
        await self.world.sleep(self.rng.choice([0.1, 0.1, 1]))
        for member in (*members, *absent):
            await self.stop(member)
        for member in members:
            member.release = (releases or {}).get(member, member.release)
            await self.start(member)

    async def join(self, release):
        """Returns whether a member was added."""
        host = self.world.hosts.get(len(self.members) + 1)
        if host is None or self.leader is None:
            return False
        self.members.append(member := Member(host, release))
        await self.start(member)
        return await self._ask(
            "add", member, self.leader, lambda node: node.members.add(host.id, host.address)
        )

    async def transfer(self, member):
        await self._ask("transfer to", member, self.leader, lambda node: node.transfer(member.host.id))

    async def copy(self, member, source):
        """An operator names the source, and may be wrong."""
        self.named_ns[member] = self.world.loop.now_ns
        await self._ask(f"copy {source.host.id} to", member, member, lambda node: node.repair(source.host.id))
        await self.world.sleep(0.2)
        del self.named_ns[member]

    async def follow_advice(self):
        """Run the repairs that a status advises, unless they name a source."""
        for member in self.running:
            why = member.host.up and member.host.running.status().why
            if found := re.search(r"`totora repair(?: --id (\d))?`", why or ""):
                advised = self.members[int(found[1] or member.host.id) - 1]
                await self._ask("repair", advised, advised, lambda node: node.repair())

    async def _ask(self, step, subject, member, request):
        if member is None or not member.host.up:
            return False
        self.tell(step, subject)
        with suppress(RaftError, TimeoutError):
            await asyncio.wait_for(request(member.host.running), 15)
            return True
        return False
