"""Different versions of SQLite cause no outage. Here a newer version is one that has the function `recent`."""

from __future__ import annotations

import sqlite3
from itertools import product

import pytest

from totora import RaftError, SqliteMachine, Unavailable, command, query
from totora.errors import RepairFailed
from totora.sim import World

OLD, NEW = 40, 54


class Words(SqliteMachine):
    tables = "CREATE TABLE words (word)"

    @command
    def add(self, expression: str) -> None:
        self.db.execute(f"INSERT INTO words VALUES ({expression})")

    @query
    def all(self) -> list[str]:
        return [word for (word,) in self.db.execute("SELECT word FROM words")]


def add(host, expression):
    return host.machine.add(expression)


def words(host):
    return host.machine.all()


@pytest.fixture
def start(monkeypatch):
    """Starts a host with a minor version of SQLite."""
    connect = sqlite3.connect

    def connect_newer(*arguments, **options):
        connection = connect(*arguments, **options)
        connection.create_function("recent", 0, lambda: "new", deterministic=True)
        return connection

    async def start(host, minor):
        with monkeypatch.context() as patch:
            patch.setattr(sqlite3, "sqlite_version", f"3.{minor}.0")
            patch.setattr(sqlite3, "connect", connect_newer if minor == NEW else connect)
            await host.start()

    return start


async def start_all(world, start, minors):
    for host, minor in zip(world.hosts.values(), minors, strict=True):
        await start(host, minor)
    return world.hosts.values()


async def lasting_leader(world):
    await world.sleep(3)
    term = (await world.elected()).raft.current_term
    await world.sleep(6)
    assert world.leader().raft.current_term == term, "the leadership comes to rest"
    return world.leader()


@pytest.mark.ci
@pytest.mark.parametrize(("oldest", "preferred"), list(product((1, 2, 3), (None, 1))))
def test_oldest_sqlite_leads_whatever_the_priorities(start, oldest, preferred):
    async def scenario(world):
        for id, host in world.hosts.items():
            host.priority = int(id == preferred)
            await start(host, (OLD, NEW, 45)[id - oldest])
        assert (await lasting_leader(world)).id == oldest

    World(1, machine=Words).run(scenario)


def test_newer_leader_executes_nothing_before_it_hands_over(start):
    async def scenario(world):
        new, old, _ = await start_all(world, start, (NEW, OLD, OLD))
        await add(old, "'a'")
        await old.running.transfer(new.id)
        with pytest.raises(Exception, match="no such function"):
            await add(new, "recent()")
        assert await words(old) == ["a"]

    World(1, machine=Words).run(scenario)


@pytest.mark.ci
def test_older_member_that_cannot_win_does_not_stop_calls(start, monkeypatch):
    async def scenario(world):
        first, second, old = world.hosts.values()
        await start(first, NEW)
        await start(second, NEW)
        await add(first, "'a'")
        monkeypatch.setattr("totora.raft.core.election.on_timeout_now", lambda *_: None)
        await start(old, OLD)
        await world.sleep(1)
        await add(first, "'b'")
        assert world.leader() is not old

    World(1, machine=Words).run(scenario)


async def halt_followers(world, start):
    """Two members get an older SQLite, and lack a statement that it does not know."""
    await start_all(world, start, (NEW, NEW, NEW))
    leader = await world.elected()
    followers = [host for host in world.hosts.values() if host is not leader]
    await add(leader, "'a'")
    for host in followers:
        await words(host)
        host._machine_thread.stall()
    await add(leader, "recent()")
    for host in followers:
        host.kill()
        await start(host, OLD)
    await world.until(lambda: all(host.running.status().unusable for host in followers))
    return leader, *followers


@pytest.mark.ci
def test_nodes_that_cannot_repeat_a_record_vote_until_they_are_repaired(start):
    async def scenario(world):
        leader, old, _ = await halt_followers(world, start)
        for part in "recent()", "3.40", "3.54":
            assert part in old.running.status().why
        with pytest.raises(Unavailable, match="cannot repeat"):
            await words(old)
        await add(leader, "'b'")
        assert await lasting_leader(world) is leader
        await old.running.repair()
        assert await words(old) == ["a", "new", "b"]
        assert await lasting_leader(world) is old

    World(1, machine=Words).run(scenario)


@pytest.mark.ci
@pytest.mark.parametrize("remedy", ["upgrade", "return of the leader"])
def test_two_old_followers_keep_the_log_after_they_lose_their_leader(start, remedy):
    async def scenario(world):
        leader, first, second = await halt_followers(world, start)
        await add(leader, "'b'")
        leader.kill()
        await first.stop()
        await start(first, OLD)
        await world.elected_among(first.id, second.id)
        await lasting_leader(world)
        for host in first, second:
            with pytest.raises(RaftError, match="cannot repeat"):
                await add(host, "'refused'")
            with pytest.raises(RepairFailed, match="no leader has applied"):
                await host.running.repair()
        if remedy == "upgrade":
            await first.stop()
            leader = first
        await start(leader, NEW)
        await add(leader, "'c'")
        assert await words(leader) == ["a", "new", "b", "c"]

    World(1, machine=Words).run(scenario)
