"""A running node that builds its file from a snapshot without stored generated columns serves no unconfirmed values.

Every snapshot here is like those of release 0.18.0, also the one that follows a change of SQLite.
"""

import re
from dataclasses import replace

import pytest

from tests.machinery import probe
from tests.machinery.sqlite_versions import NEW, OLD, versioned_start
from tests.sqlite.machines import without_stored_values
from tests.sqlite.words import start_all
from totora import Settings, SqliteMachine, Unavailable, command, query
from totora.raft.client.diagnosis import diagnose
from totora.sim import World
from totora.state.stored.failures import FileChanged
from totora.state.stored.rebuilding import Rebuilder

pytestmark = pytest.mark.slow

TABLES = "CREATE TABLE words (word, computed_by AS (minor()) STORED)"
INSERT = "INSERT INTO words VALUES ('a')"
SELECT = "SELECT computed_by FROM words"


class WithMethods(SqliteMachine):
    tables = TABLES

    @command
    def add(self) -> None:
        self.db.execute(INSERT)

    @query
    def minors(self) -> list[int]:
        return [minor for (minor,) in self.db.execute(SELECT)]


class WithApply(SqliteMachine):
    tables = TABLES

    def apply(self, command: None, index: int) -> None:
        self.db.execute(INSERT)

    def query(self, _: None) -> list[int]:
        return [minor for (minor,) in self.db.execute(SELECT)]


def add(host):
    return host.machine.add() if isinstance(host.machine, WithMethods) else host.running.apply(None)


def minors(host):
    return host.machine.minors() if isinstance(host.machine, WithMethods) else host.running.query(None)


@pytest.fixture(params=[WithMethods, WithApply])
def machine(request, monkeypatch):
    snapshot = request.param.snapshot
    monkeypatch.setattr(request.param, "snapshot", lambda self: without_stored_values(snapshot(self)))
    return request.param


@pytest.fixture
def start(monkeypatch):
    return versioned_start(monkeypatch)


def run(scenario, machine, size=1):
    World(1, size=size, machine=machine, settings=Settings(heartbeat_s=0.3), limit_s=300).run(scenario)


async def begin(world, start, minor):
    """Write a row with the old SQLite, take snapshots, and restart all nodes with this SQLite. Return node 1."""
    hosts = await start_all(world, start, [OLD] * len(world.hosts))
    await add(await world.elected())
    await world.sleep(2)
    for host in hosts:
        await host.running.snapshot()
    await restart(world, start, minor)
    return world.hosts[1]


async def restart(world, start, minor, *, accept_replay=0, without_files=False):
    world.settings = replace(world.settings, accept_replay=accept_replay)
    for host in world.hosts.values():
        if host.up:
            await host.stop()
        if without_files:
            host.machine_files.replace({})
    await start_all(world, start, [minor] * len(world.hosts))
    await world.sleep(8)


def lose_file(host):
    probe.replica(host.running).context.local.on_file_changed(FileChanged("a program has removed the file"))


async def require_refusal(host):
    """Check that callers and the status name the cause, and return the index for `--accept-replay`."""
    pattern = r"from a snapshot of totora 0\.18\.0.*`--accept-replay (\d+)`"
    for call in minors, add:
        with pytest.raises(Unavailable, match=pattern) as refusal:
            await call(host)
        assert "statements of another SQLite" not in str(refusal.value)
    return int(re.search(pattern, str(diagnose({host.id: host.running.status()})))[1])


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("minor", [OLD, NEW], ids=["same SQLite", "another SQLite"])
def test_nodes_without_an_original_refuse_until_their_remedy(machine, start, minor, size):
    async def scenario(world):
        host = await begin(world, start, minor)
        if minor == OLD:  # Otherwise the checksums that the restart has logged would confirm the values.
            for each in world.hosts.values():
                await each.running.snapshot()
        for each in world.hosts.values():
            lose_file(each)
        await world.sleep(8)
        index = await require_refusal(host)
        await restart(world, start, minor)
        assert await require_refusal(host) == index, "a supervisor's restart does not end the refusal"
        await restart(world, start, OLD, accept_replay=index, without_files=minor != OLD)
        assert await minors(host) == [OLD]
        await add(host)
        await restart(world, start, OLD)
        assert [await minors(each) for each in world.hosts.values()] == [[OLD, OLD]] * size

    run(scenario, machine, size)


def test_flag_survives_a_kill_right_after_the_new_file(machine, start, monkeypatch):
    async def scenario(world):
        host, ends = await begin(world, start, NEW), []
        with monkeypatch.context() as patch:
            patch.setattr(Rebuilder, "_end", lambda _, index, error: ends.append(error))
            lose_file(host)
            await world.until(lambda: ends)
        assert ends == [None]
        host.kill()
        await restart(world, start, NEW)
        await require_refusal(host)

    run(scenario, machine)


@pytest.mark.parametrize("minor", [OLD, NEW], ids=["same SQLite", "another SQLite"])
def test_member_answers_only_with_the_values_of_an_original(machine, start, minor, monkeypatch):
    async def scenario(world):
        host = await begin(world, start, minor)
        monkeypatch.delattr(machine, "snapshot")  # The copies of the other members have the values.
        lose_file(host)
        answers = []
        for _ in range(100):
            try:
                answers.append(await minors(host))
            except Unavailable:
                answers.append(None)
            await world.sleep(0.2)
        assert [each for each in answers if each not in (None, [OLD])] == []
        assert answers[-1] == [OLD]

    run(scenario, machine, 3)
