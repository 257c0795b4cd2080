"""All members have repeated records of another processor, so none is known to have all acknowledged values.

Here the function `minor()` has another result on each kind of processor. `test_originals.py` is about another SQLite.
"""

import platform
import sqlite3
from contextlib import closing
from functools import partial

import pytest

from tests.cli.in_process import invoke
from tests.machinery import probe
from tests.machinery.sqlite_versions import NEW, OLD, versioned_start
from tests.sqlite.words import Words, add, lasting_leader, start_all, words
from totora import Settings
from totora.errors import RepairFailed
from totora.offline.backup import BackupWriter
from totora.offline.download import back_up
from totora.raft.client.diagnosis import diagnose
from totora.raft.session.differences import CHOOSE_A_STATE
from totora.raft.storage.segment import opened
from totora.sim import World
from totora.sim.env.disk import MemoryDisk

pytestmark = pytest.mark.slow

VERSION = "minor() || ''"
THIRD = 45


@pytest.fixture
def start(monkeypatch):
    """Starts a host on the kind of processor with this result of `minor()`. The kind `OLD` prefers to lead."""
    start_host = versioned_start(monkeypatch)

    async def start(host, minor):
        host.priority = int(minor == OLD)
        with monkeypatch.context() as patch:
            patch.setattr(platform, "machine", lambda: f"kind {minor}")
            await start_host(host, minor, "3.54.0")

    return start


def run(scenario, size=3):
    World(1, size=size, machine=Words, settings=Settings(heartbeat_s=0.4), limit_s=300).run(scenario)


def auditor_of(host):
    return probe.replica(host.running).auditor


def problems(world):
    """What makes `totora status --check` fail."""
    return diagnose({id: host.running.status() for id, host in world.hosts.items()})


def copy_count(world):
    return sum(event == "repaired" for _, _, event, _ in world.log)


def is_unflagged(world):
    return not any(auditor_of(host).comparer.is_replayed for host in world.hosts.values())


async def write_backup(world, host, path):
    folder, ports = MemoryDisk(), world.client_ports(world.fork())
    await back_up([host.address], ports, partial(BackupWriter, folder, "backup"), 30)
    with opened(folder, "backup") as file:
        path.write_bytes(file.pread(file.size(), 0))


async def lose_last_original(world, start, minor, expression, *, is_contradicted=False):
    """The last old node is stopped while a flagged one acknowledges a record. Returns the number of copies before."""
    old, *new = await start_all(world, start, (OLD, NEW, NEW))
    assert await lasting_leader(world) is old
    await add(old, expression)
    if is_contradicted:  # After a copy, the new nodes pause before the next.
        await world.until(lambda: copy_count(world) == 2)
        await add(old, expression)
        await world.sleep(10)
        assert all(host.running.status().diverged for host in new)
    await old.stop()
    await add(new[0], expression)
    await start(old, minor)
    return copy_count(world)


async def upgrade_rest(world, start):
    await world.hosts[1].stop()
    await start(world.hosts[1], NEW)


@pytest.mark.parametrize(
    ("minor", "is_contradicted", "chosen", "restarts"),
    [(OLD, False, 1, False), (THIRD, False, 2, True), (THIRD, True, 2, False), (OLD, True, 1, True)],
)
def test_operator_chooses_if_the_members_differ(start, tmp_path, minor, is_contradicted, chosen, restarts):
    async def scenario(world):
        hosts = world.hosts.values()
        count = await lose_last_original(world, start, minor, VERSION, is_contradicted=is_contradicted)
        await world.sleep(15)
        if restarts:
            for host in hosts:
                host.kill()
            await start_all(world, start, (minor, NEW, NEW))
            await world.sleep(15)
        old_rows = 1 + is_contradicted
        states.update({host.id: await words(host) for host in hosts})
        assert states[1] == [str(OLD)] * old_rows + [str(minor)]
        assert states[2] == states[3] == [str(OLD)] * is_contradicted + [str(NEW)] * 2
        assert copy_count(world) == count
        assert CHOOSE_A_STATE in problems(world)
        with pytest.raises(RepairFailed, match="name the member"):
            await world.hosts[1].running.repair()

        for host in hosts:
            await write_backup(world, host, tmp_path / f"{host.id}.backup")
        for host in hosts:
            if host.id != chosen:
                await host.running.repair(chosen)
                await world.sleep(7 * restarts)
        await world.sleep(15)
        assert is_unflagged(world)
        await upgrade_rest(world, start)
        await add(world.hosts[1], VERSION)
        await world.sleep(10)
        assert [await words(host) for host in hosts] == [[*states[chosen], str(NEW)]] * 3
        assert is_unflagged(world)
        assert not problems(world)

    states = {}
    run(scenario)
    for id, rows in states.items():
        plain = tmp_path / f"{id}.db"
        assert invoke("export", f"--data={tmp_path / f'{id}.backup'}", f"--sqlite={plain}").exit_code == 0
        with closing(sqlite3.connect(plain)) as db:
            assert [word for (word,) in db.execute("SELECT word FROM words")] == rows


def test_copy_ends_if_its_source_repeats_a_record_of_another_processor(start):
    async def scenario(world):
        count = await lose_last_original(world, start, OLD, VERSION, is_contradicted=True)
        applier = probe.replica(world.hosts[1].running).context.applier
        applier.pause()
        await world.until(lambda: any(auditor_of(host).repair.is_running for host in world.hosts.values()))
        applier.resume()
        await world.sleep(15)
        assert copy_count(world) == count
        assert CHOOSE_A_STATE in problems(world)

    run(scenario)


@pytest.mark.parametrize("minor", [OLD, THIRD])
def test_flags_end_by_themselves_if_the_members_agree(start, minor):
    async def scenario(world):
        await lose_last_original(world, start, minor, "'same'")
        await world.sleep(15)
        assert is_unflagged(world)
        assert not [event for _, _, event, _ in world.log if event in ("diverged", "repaired")]

    run(scenario)


@pytest.mark.parametrize("size", [1, 3])
def test_members_that_repeat_the_same_records_on_one_processor_confirm_themselves(start, size):
    async def scenario(world):
        hosts = await start_all(world, start, [OLD] * size)
        await add(await lasting_leader(world), VERSION)
        for host in hosts:
            host.kill()
            host.machine_files.replace({})
        await start_all(world, start, [NEW] * size)
        await world.sleep(15)
        assert [await words(host) for host in hosts] == [[str(NEW)]] * size
        assert is_unflagged(world)
        assert not problems(world)

    run(scenario, size)


def test_node_that_cannot_repeat_a_record_takes_no_flagged_data(start):
    async def scenario(world):
        old, new, _ = await start_all(world, start, (OLD, NEW, NEW))
        assert await lasting_leader(world) is old
        await add(old, VERSION)
        await old.stop()
        await add(new, "'same'")
        await world.sleep(7)  # A comparison point ends the transaction in which the records are repeated.
        await add(new, "recent()")
        await start(old, OLD)
        await world.sleep(15)
        assert not copy_count(world)
        assert "cannot repeat" in old.running.status().why
        await upgrade_rest(world, start)
        await world.sleep(15)
        assert await words(old) == [str(OLD), "same", "new"]
        assert CHOOSE_A_STATE in problems(world)

    run(scenario)


@pytest.mark.parametrize("is_node_by_node", [False, True])
def test_each_node_gives_a_backup_for_the_choice_if_the_last_original_halts(is_node_by_node, start, tmp_path):
    async def scenario(world):
        old, new, third = hosts = await start_all(world, start, (OLD, OLD if is_node_by_node else NEW, NEW))
        await lasting_leader(world)
        await add(old, VERSION)
        if is_node_by_node:  # Then one flagged node has better data than the other.
            await world.until(lambda: copy_count(world) == 1)
            await add(old, VERSION)
            await world.sleep(1)
            await new.stop()
            await start(new, NEW)
            await world.sleep(3)
            await add(old, VERSION)
        await old.stop()
        await world.sleep(3)
        if (leader := await world.elected()) is not new:
            await leader.running.transfer(new.id)
        await new.machine.remove_if(f"word = '{NEW}'")
        await start(old, NEW)
        await world.sleep(15)
        assert problems(world)
        for host in hosts:
            await write_backup(world, host, tmp_path / f"{host.id}.backup")
        for host in old, third:
            await host.running.repair(new.id)
        await world.sleep(15)
        assert not problems(world)

    run(scenario)


def test_leader_gives_a_backup_if_the_only_better_member_is_flagged_and_halted(start, tmp_path):
    async def scenario(world):
        old, second, first = await start_all(world, start, (OLD, OLD, NEW))
        await lasting_leader(world)
        await add(old, VERSION)
        await world.until(lambda: copy_count(world) == 1)
        await add(old, VERSION)
        await world.sleep(1)
        await second.stop()
        await start(second, NEW)
        await world.sleep(3)
        await add(old, VERSION)
        await world.until(lambda: copy_count(world) == 2)
        await add(old, VERSION)
        await world.sleep(0.5)
        await old.stop()
        await world.sleep(3)
        if (leader := await world.elected()) is not first:
            await leader.running.transfer(first.id)
        await first.machine.remove_if(f"word = '{NEW}'")
        await world.sleep(4)
        assert "cannot repeat entry" in second.running.status().why
        await write_backup(world, first, tmp_path / "backup")

    run(scenario)
