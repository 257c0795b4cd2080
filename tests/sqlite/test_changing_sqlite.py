"""Random runs in which hosts change their SQLite, amid kills, power cuts, priorities, learners and writes.

No caller may ever see two values of one row. Once an original is back, the cluster serves, and its leadership settles.
"""

import asyncio
import os
import random
from contextlib import suppress
from typing import NamedTuple

import pytest

from tests.machinery.sqlite_versions import NEW, OLD, versioned_start
from totora import RaftError, Settings, SqliteMachine, command, query
from totora.sim import World

pytestmark = pytest.mark.slow

SEEDS = range(int(os.environ.get("SQLITE_CHANGE_SEEDS", "6")))


class Engine(NamedTuple):
    """A SQLite in which `minor()` returns `value`."""

    value: int
    version: str
    has_other_build: bool = False


ENGINES = Engine(OLD, "3.40.0"), Engine(NEW, "3.54.0"), Engine(NEW + 1, "3.54.0", has_other_build=True)


class Amounts(SqliteMachine):
    tables = "CREATE TABLE amounts (id INTEGER PRIMARY KEY, amount INTEGER)"

    @command
    def add(self, id: int) -> int:
        return self.db.execute("INSERT INTO amounts VALUES (?, minor()) RETURNING amount", (id,)).fetchone()[
            0
        ]

    @query
    def all(self) -> dict[int, int]:
        return dict(self.db.execute("SELECT * FROM amounts").fetchall())


class Run:
    """The hosts of one run, and what their callers have seen.

    seen: the first value of each row that a command or a query has returned.
    story: the steps, for the report of a failure.
    """

    def __init__(self, world, start):
        self.world, self._start, self.rng = world, start, random.Random(world.seed)
        self.hosts = [world.hosts[id] for id in world.nodes]
        self.engines, self.seen, self.story = {}, {}, []
        self.count, self.is_writing = 0, True

    def tell(self, step):
        self.story.append(f"{self.world.loop.now_ns / 1e9:.2f} s: {step}")

    def describe(self):
        statuses = (f"node {host.id}: {host.running.status().why}" for host in self.hosts if host.up)
        return "\n".join([*self.story, *statuses])

    def note(self, host, rows):
        changed = {
            id: (self.seen[id], each) for id, each in rows.items() if self.seen.setdefault(id, each) != each
        }
        assert not changed, f"node {host.id} has changed {changed}\n{self.describe()}"

    async def write(self, host):
        """Return whether a write through this host is acknowledged."""
        self.count = id = self.count + 1
        with suppress(RaftError, TimeoutError):
            self.note(host, {id: await asyncio.wait_for(host.machine.add.using(timeout_s=2)(id), 3)})
            return True
        return False

    async def read(self, host):
        """Return whether this host answers a query."""
        earlier = set(self.seen)
        with suppress(RaftError, TimeoutError):
            rows = await asyncio.wait_for(host.machine.all.using(timeout_s=2)(), 3)
            assert earlier <= rows.keys(), f"node {host.id} lacks rows\n{self.describe()}"
            self.note(host, rows)
            return True
        return False

    async def keep_calling(self, call, pause_s):
        while True:
            host = self.rng.choice(self.hosts)
            if host.up and (self.is_writing or call == self.read):
                await call(host)
            await self.world.sleep(self.rng.uniform(0, pause_s))

    async def start(self, host, engine):
        self.tell(f"start {host.id} with {engine}")
        self.engines[host] = engine
        await self._start(host, engine.value, engine.version, has_other_build=engine.has_other_build)

    async def end(self, hosts, how):
        hosts = [host for host in hosts if host.up]
        self.tell(f"{how} {[host.id for host in hosts]}")
        endings = [getattr(host, how)() for host in hosts]
        await asyncio.gather(*filter(None, endings))

    async def restart(self, hosts, engine, how="stop", pause_s=0):
        """engine: the new SQLite of all these hosts, or None if each keeps its own."""
        await self.end(hosts, how)
        await self.world.sleep(pause_s)
        for host in hosts:
            await self.start(host, engine or self.engines[host])

    async def ask_leader(self, step, request):
        if (leader := self.world.leader()) is not None:
            self.tell(step)
            with suppress(RaftError, TimeoutError):
                await asyncio.wait_for(request(leader.running), 5)

    async def take_step(self):
        rng, host = self.rng, self.rng.choice(self.hosts)
        step = rng.choice(
            ["one", "one", "leader", "some", "all", "transfer", "snapshot", "writers", "learner"]
        )
        if step == "transfer":
            await self.ask_leader(f"transfer to {host.id}", lambda node: node.transfer(host.id))
        elif step == "snapshot":
            await self.ask_leader("snapshot", lambda node: node.snapshot())
        elif step == "writers":
            self.is_writing = not self.is_writing
            self.tell(f"writing: {self.is_writing}")
        elif step == "learner" and len(self.hosts) < len(self.world.hosts):
            await self.add_learner(self.world.hosts[len(self.hosts) + 1])
        else:
            some = rng.sample(self.hosts, rng.randint(1, len(self.hosts)))
            hosts = {"leader": [self.world.leader() or host], "some": some, "all": self.hosts}.get(
                step, [host]
            )
            how = rng.choice(["stop", "kill", "lose_power"])
            await self.restart(hosts, rng.choice([None, *ENGINES]), how, rng.choice([0, 1, 4]))
        await self.world.sleep(rng.choice([0.05, 0.5, 2, 5]) + rng.random() / 10)

    async def add_learner(self, host):
        await self.start(host, self.rng.choice(ENGINES))
        await self.ask_leader(
            f"add {host.id}", lambda node: node.members.add(host.id, host.address, voter=False)
        )
        await self.world.sleep(3)
        if host.is_member:
            self.hosts.append(host)
        else:
            await host.stop()

    async def serves(self, within_s):
        """Return whether each host passes a write on within this time."""
        until_ns = self.world.loop.now_ns + within_s * 10**9
        for host in self.hosts:
            while not await self.write(host):
                if self.world.loop.now_ns >= until_ns:
                    return False
                await self.world.sleep(0.5)
        return True

    async def bring_back_an_original(self):
        """Try the former versions of SQLite in turn. A wrong guess must not cost the last original."""
        for engine in ENGINES * 3:
            if await self.serves(10):
                return
            await self.restart(self.hosts, engine)
        pytest.fail(f"no former SQLite ends the refusal\n{self.describe()}")

    async def run(self):
        first = self.rng.choice(ENGINES)
        for host in self.world.hosts.values():
            host.priority = self.rng.choice([0, 0, 1])
            host.machine_delay_ns = 5_000_000, self.rng.choice([10_000_000, 60_000_000])
        for host in self.hosts:
            await self.start(host, first)
        await self.world.elected()
        calls = (self.write, 0.3), (self.write, 0.3), (self.read, 0.6)
        callers = [self.world.task(self.keep_calling(*each)) for each in calls]
        await self.world.sleep(1)
        for _ in range(8):
            await self.take_step()
        self.is_writing = True
        await self.bring_back_an_original()
        await self.world.sleep(15)
        term = (await self.world.elected()).raft.current_term
        await self.world.sleep(12)
        assert (await self.world.elected()).raft.current_term == term, f"no leader stays\n{self.describe()}"
        assert await self.serves(5), self.describe()
        self.is_writing = False
        await self.world.sleep(20)
        assert all([await self.read(host) for host in self.hosts]), self.describe()
        for each in callers:
            each.cancel()


@pytest.mark.parametrize("seed", SEEDS)
def test_no_value_changes_and_the_cluster_serves_once_an_original_is_back(seed, monkeypatch):
    monkeypatch.setattr("totora.sqlite.methods.auditor.PAUSE_MIN_NS", 3_000_000_000)
    monkeypatch.setattr("totora.sqlite.methods.auditor.PAUSE_MAX_NS", 6_000_000_000)
    monkeypatch.setattr("totora.state.replica.repairing.replaced.FILES_MAX", 100)
    start, settings = versioned_start(monkeypatch), Settings(heartbeat_s=0.4, segment_bytes=1 << 13)
    size = (3, 3, 1, 3, 3, 5)[seed % 6]
    world = World(seed, size=size, joiners=1, machine=Amounts, settings=settings, limit_s=900)
    world.run(lambda world: Run(world, start).run())
