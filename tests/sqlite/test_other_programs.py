"""A node notices what other programs do to its SQLite file, and builds the file again."""

import asyncio
import errno
import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, eventually_in_thread
from tests.machinery import probe
from tests.sqlite.checked_files import Applied, Items, Recorded, check_file, failing, run, set_aside, write
from tests.sqlite.connections.play import append, appending, numbers, play
from tests.sqlite.machines import UP_TO, Anything, add, names, run_all
from totora import Client, LocalFailure, Node, Settings
from totora.cli.commands.offline import verify
from totora.facade.client import check_file_of
from totora.raft.system.worker import ignore
from totora.sqlite.disk import files
from totora.sqlite.disk.copier import Copier
from totora.sqlite.methods.recording import TransactionLost
from totora.sqlite.running import damage
from totora.sqlite.running.migrations import try_with_rows
from totora.sqlite.saving.plain_file import saved_rows
from totora.state.stored.failures import FileChanged
from totora.state.stored.jobs import Jobs

PAGE_BYTES = 4_096


def execute(file, statement):
    with closing(sqlite3.connect(file)) as db, db:
        return db.execute(statement).fetchall()


def copy_of(file):
    with closing(sqlite3.connect(file)) as db, closing(sqlite3.connect(file.with_name("copy"))) as copy:
        db.backup(copy)
    return file.with_name("copy")


def emptied_copy(file):
    execute(copy := copy_of(file), "DELETE FROM items")
    return copy


def restore(file):
    with closing(sqlite3.connect(emptied_copy(file))) as copy, closing(sqlite3.connect(file)) as db:
        copy.backup(db)


def overwrite(file):
    written_ns = file.stat().st_mtime_ns
    shutil.copyfile(emptied_copy(file), file)
    os.utime(
        file, ns=(written_ns + 1_000, written_ns + 1_000)
    )  # The test may take less than a tick of that clock.


CHANGES = {
    "delete": lambda file: execute(file, "DELETE FROM items"),
    "drop": lambda file: execute(file, "DROP TABLE totora_state"),
    "restore": restore,
    "checkpoint": lambda file: execute(file, "PRAGMA wal_checkpoint(TRUNCATE)"),
    "cp": overwrite,
    "mv": lambda file: emptied_copy(file).replace(file),
    "rm": lambda file: file.unlink(),
    "rm wal": lambda file: file.with_name("state.sqlite-wal").unlink(),
    "rm shm": lambda file: file.with_name("state.sqlite-shm").unlink(),
    "shorten wal": lambda file: os.truncate(file.with_name("state.sqlite-wal"), PAGE_BYTES),
    "truncate wal": lambda file: os.truncate(file.with_name("state.sqlite-wal"), 0),
    "rm -r": lambda file: shutil.rmtree(file.parent),
}
USES = {
    "write": lambda machine: run_all(machine, add("b")),
    "transaction": lambda machine: machine.transaction().__enter__(),
    "snapshot": lambda machine: machine.snapshot(),
    "comparison": lambda machine: machine.content(),
    "trial": lambda machine: machine.__totora_hooks__().try_version(1, 0, bool),
    "stop": None,
}


@pytest.mark.slow
@pytest.mark.parametrize("use", USES)
@pytest.mark.parametrize("change", CHANGES)
def test_each_use_notices_each_change_and_a_restart_does_not_forget_it(start, tmp_path, change, use):
    machine = start()
    run_all(machine, add("a"))
    CHANGES[change](tmp_path / "a/state.sqlite")
    if use != "stop":
        with pytest.raises(FileChanged, match="another program has"):
            USES[use](machine)
    machine.close()
    assert start().applied_index() == 0
    if change in ("delete", "restore", "mv", "checkpoint"):
        kept = execute(tmp_path / "a/former/state.sqlite", "SELECT name FROM items")
        assert kept == ([("a",)] if change == "checkpoint" else [])


@pytest.mark.slow
@pytest.mark.parametrize("change", ["cp", "truncate wal"])
@pytest.mark.parametrize("use", ["snapshot", "comparison"])
def test_reading_notices_a_change_before_its_end(start, tmp_path, use, change):
    machine = start()
    run_all(machine, add("a"))
    parts = USES[use](machine)
    CHANGES[change](tmp_path / "a/state.sqlite")
    with pytest.raises(FileChanged):
        list(parts)


def test_crash_after_a_finding_does_not_forget_it(start, tmp_path):
    machine = start()
    run_all(machine, add("a"))
    execute(tmp_path / "a/state.sqlite", "UPDATE items SET name = 'edited'")
    with pytest.raises(FileChanged):
        machine.snapshot()
    shutil.copytree(tmp_path / "a", tmp_path / "crashed")
    assert start(name="crashed").applied_index() == 0
    assert execute(tmp_path / "crashed/former/state.sqlite", "SELECT name FROM items") == [("edited",)]


@pytest.mark.slow
def test_file_that_is_set_aside_replaces_all_files_of_an_earlier_one(start, tmp_path):
    """SQLite would take the other files of the earlier database for those of the later one."""
    kept = tmp_path / "a/former/state.sqlite"
    for name in "first", "second":
        machine = start()
        run_all(machine, add(name))
        execute(tmp_path / "a/state.sqlite", "UPDATE items SET id = 7")
        machine.close()
    kept.with_name("state.sqlite-shm").touch()
    assert start().applied_index() == 0
    assert not kept.with_name("state.sqlite-shm").exists()
    assert execute(kept, "SELECT * FROM items") == [(7, "second")]


def test_full_disk_does_not_prevent_the_mark(start, tmp_path, monkeypatch):
    def mkdir(*_, **__):  # A directory needs a block, unlike an empty file.
        raise OSError(errno.ENOSPC, "No space left on device")

    machine = start()
    run_all(machine, add("a"))
    execute(tmp_path / "a/state.sqlite", "DELETE FROM items")
    with monkeypatch.context() as patch:
        patch.setattr(Path, "mkdir", mkdir)
        with pytest.raises(FileChanged):
            machine.snapshot()
        machine.close()
    assert start().applied_index() == 0


def test_commit_after_a_long_lock_does_not_count(start, tmp_path, monkeypatch):
    monkeypatch.setattr(files, "LOCK_TIMEOUT_S", 0.01)
    machine = start()
    run_all(machine, add("a"))
    with closing(sqlite3.connect(tmp_path / "a/state.sqlite")) as other:
        other.execute("INSERT INTO items (name) VALUES ('foreign')")
        with pytest.raises(FileChanged, match="locked"):
            run_all(machine, add("b"))
        machine.__totora_hooks__().reopen()
        run_all(machine, add("a"))
        other.commit()
    run_all(machine, add("b"))
    assert names(machine) == ["a", "b"]


def test_commit_right_after_a_lost_transaction_is_noticed(start, monkeypatch):
    machine = start(Recorded)
    store = machine.__totora_store__()
    # A program that has waited for the lock gets it while the node copies its WAL.
    monkeypatch.setattr(
        Copier, "copy_if_there_is_space", lambda _: execute(machine.file, "INSERT INTO items VALUES ('a')")
    )
    with pytest.raises(TransactionLost):
        store.run(lambda recording: recording.give_up(), lambda: bool)
    with pytest.raises(FileChanged):
        store.check()


def test_commit_for_which_a_trial_has_waited_is_noticed(start, tmp_path, monkeypatch):
    def try_after_commit(*arguments):
        execute(tmp_path / "a/state.sqlite", "DELETE FROM items")
        return try_with_rows(*arguments)

    monkeypatch.setattr("totora.sqlite.store.try_with_rows", try_after_commit)
    machine = start()
    run_all(machine, add("a"))
    with pytest.raises(FileChanged):
        machine.__totora_hooks__().try_version(1, 0, bool)


def test_trial_that_stops_the_node_raises_no_alarm(start, monkeypatch):
    def fail_after_writing(file, *arguments):
        with closing(file.connect_writer()) as connection, arguments[-2](connection):
            connection.execute("PRAGMA cache_size = 1")
            connection.execute("CREATE TABLE t AS SELECT zeroblob(1e6)")
            raise LocalFailure("disk I/O error")

    monkeypatch.setattr("totora.sqlite.store.try_with_rows", fail_after_writing)
    machine = start()
    run_all(machine, add("a"))
    machine._SqliteMachine__store._copier.copy_if_there_is_space()  # So the trial reuses the WAL.
    with pytest.raises(LocalFailure, match="I/O"):
        machine.__totora_hooks__().try_version(2, 0, bool)
    machine.close()
    assert names(start()) == ["a"]


@pytest.mark.slow
def test_readers_and_own_work_raise_no_alarm(start, tmp_path):
    name = "hex(zeroblob(50000)) || (SELECT count(*) FROM items) || '-' || n"
    large = f"INSERT INTO items (name) {UP_TO.format(40)} SELECT {name} FROM up"
    kind = type("Shop", (Anything,), {"migrations": {2: "INSERT INTO items SELECT * FROM items"}})
    machine, file = start(kind), tmp_path / "a/state.sqlite"
    for _ in range(2):
        run_all(machine, large)  # The WAL is copied in another thread.
        copy_of(file).unlink()
        execute(file, "PRAGMA integrity_check")
        execute(file, "BEGIN IMMEDIATE")
        assert "UNIQUE" in machine.__totora_hooks__().try_version(2, 0, bool)
        with pytest.raises(ZeroDivisionError), machine.transaction():
            _ = 1 / 0
    machine.close()
    assert len(names(start(kind))) == 80


ROUNDINGS = {
    "exact": lambda ns: ns,
    "float": lambda ns: ns + 119,
    **{f"down to {unit}": lambda ns, unit=unit: ns - ns % unit for unit in (100, 10**3, 10**6, 10**9)},
    **{f"up to {unit}": lambda ns, unit=unit: ns + -ns % unit for unit in (10**3, 10**6, 10**9)},
}


def write_into_file(machine, name):
    run_all(machine, add(name))
    machine._SqliteMachine__store._shorten_wal()


@pytest.mark.slow
@pytest.mark.parametrize("meanwhile", [[], ["b"]], ids=["idle", "busy"])
@pytest.mark.parametrize("rounding", ROUNDINGS)
def test_reader_may_put_the_time_back(start, tmp_path, rounding, meanwhile):
    machine, file = start(), tmp_path / "a/state.sqlite"
    write_into_file(machine, "a")
    time_ns = ROUNDINGS[rounding](file.stat().st_mtime_ns)
    for name in meanwhile:
        write_into_file(machine, name)
    os.utime(file, ns=(time_ns, time_ns))
    write_into_file(machine, "c")
    machine.close()
    assert names(start()) == ["a", *meanwhile, "c"]


@pytest.mark.parametrize("is_restored", [False, True])
def test_earlier_copy_with_its_time_is_noticed(start, tmp_path, is_restored):
    machine, file = start(), tmp_path / "a/state.sqlite"
    if is_restored:
        machine.restore(iter(list(machine.snapshot())))
    write_into_file(machine, "a")
    earlier = file.read_bytes()
    write_into_file(machine, "b")
    file.write_bytes(earlier)
    os.utime(file, (int(file.stat().st_mtime),) * 2)
    with pytest.raises(FileChanged):
        machine.snapshot()


async def compare(world):
    async with Client(
        world.nodes, machine=world.machine(), ports=lambda: world.client_ports(world.fork())
    ) as client:
        return await client.compare(timeout_s=30)


async def require_sound(world, count):
    assert await write(await world.elected(), "last") == count + 1
    assert await compare(world) is None
    for host in world.hosts.values():
        assert execute(host.machine.file, "SELECT count(*) FROM items") == [(count + 1,)]
        assert host.running.status().why is None


@pytest.mark.slow
@pytest.mark.parametrize("past", ["log", "snapshot", "restart"])
@pytest.mark.parametrize("hosts", ["leader", "all", "single"])
@pytest.mark.parametrize("machine", [Applied, Recorded])
def test_running_node_builds_its_file_again(machine, hosts, past):
    async def scenario(world):
        await world.start_all()
        await write(await world.elected(), "a")
        for host in world.hosts.values() if past == "snapshot" else ():
            await host.running.snapshot()
        await write(await world.elected(), "b")
        await world.sleep(1)
        if past == "restart":
            await world.stop_all()
            await world.start_all()
        leader = await world.elected()
        changed = [leader] if hosts == "leader" else list(world.hosts.values())
        for host in changed:
            execute(host.machine.file, "DELETE FROM items")
        assert await write(leader, "c") == 3
        await require_sound(world, 3)
        assert set_aside(world) == [host.id for host in changed]
        assert execute(leader.machine.file.parent / "former/state.sqlite", "SELECT * FROM items") == []

    run(machine, scenario, size=1 if hosts == "single" else 3)


@pytest.mark.slow
def test_rebuild_uses_no_snapshot_from_before_a_repair():
    async def scenario(world):
        await world.start_all()
        leader = await world.elected()
        host = next(each for each in world.hosts.values() if each is not leader)
        host.machine.is_wrong = True
        await write(leader, "a")
        await world.sleep(0.5)
        await host.running.snapshot()
        host.machine.is_wrong = False
        assert f"node {host.id} differs" in await compare(world)
        # Without this, the node would replace its wrong snapshot at once.
        probe.engine(host.running).snapshot_lost = ignore
        await host.running.repair()

        execute(host.machine.file, "DELETE FROM items")
        await write(leader, "b")
        await require_sound(world, 2)
        assert set_aside(world) == [host.id]
        assert execute(host.machine.file, "SELECT min(rowid), name FROM items") == [(1, "a")]

    class Faulty(Applied):
        is_wrong = False

        def apply(self, name: str) -> int:
            return super().apply("wrong" if self.is_wrong else name)

    run(Faulty, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("is_open", [False, True], ids=["before", "within"])
def test_transaction_of_a_connection_survives_a_rebuild_of_its_leader(is_open):
    @play()
    async def _(world, client, leader, follower):
        await append(database := await client(), 1)
        transaction = await appending(database, 2) if is_open else None
        (leader.machine_files._directory / "state.sqlite").unlink()
        if is_open:  # A real node makes this check by itself.
            local = probe.replica(leader.running).context.local
            Jobs(local, ignore).submit(local.data.check_file, ignore)
            await world.until(lambda: set_aside(world))
        await (append(database, 2) if transaction is None else transaction.commit())
        await append(database, 3)
        assert await numbers(database) == [1, 2, 3]
        assert set_aside(world) == [leader.id]


@pytest.mark.slow
@pytest.mark.parametrize("is_slow", [False, True])
def test_leader_hands_over_only_during_a_long_rebuild(is_slow):
    async def scenario(world):
        await world.start_all()
        await write(leader := await world.elected(), "a")
        await world.sleep(12)  # Until then, no member has measured its delays.
        keeper = probe.replica(leader.running).context.keeper
        keeper.stalled = is_slow
        execute(leader.machine.file, "DELETE FROM items")
        written = world.task(write(leader, "b"))
        await world.sleep(3)
        assert (await world.elected() is not leader) == is_slow
        keeper.resume()
        assert await written == 2

    run(Recorded, scenario)


@pytest.mark.slow
def test_rebuild_with_edited_code_keeps_the_acknowledged_rows():
    class Edited(Applied):
        def apply(self, name: str) -> int:
            return super().apply(name.upper())

    async def scenario(world):
        await world.start_all()
        leader = await world.elected()
        await write(leader, "a")
        await world.sleep(6)
        await world.stop_all()
        world.machine = type("Applied", (Edited,), {"__module__": "edited_release"})
        await world.start_all()
        leader = await world.elected()
        await write(leader, "b")
        execute(leader.machine.file, "DELETE FROM items")
        assert await write(leader, "c") == 3
        await require_sound(world, 3)
        assert execute(leader.machine.file, "SELECT min(rowid), name FROM items") == [(1, "a")]

    run(Applied, scenario)


def flip_bit_in_index(data, file):
    ((page,),) = execute(file, "SELECT rootpage FROM sqlite_master WHERE name = 'sqlite_autoindex_items_1'")
    data = bytearray(data)
    data[data.index(b"bob", (page - 1) * PAGE_BYTES, page * PAGE_BYTES) + 2] ^= 1
    return bytes(data)


async def start_with_damaged_index(world, tmp_path):
    """Returns node 1, and its sound file."""
    await world.start_all()
    await write(await world.elected(), "bob")
    await world.sleep(1)
    await (host := world.hosts[1]).stop()
    (tmp_path / "copy").write_bytes(data := host.machine_files.image["state.sqlite"])
    host.machine_files.replace({"state.sqlite": flip_bit_in_index(data, tmp_path / "copy")})
    await host.start()
    return host, data


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["removal", "repair", "passed check"])
@pytest.mark.parametrize(("machine", "leader"), [(Applied, 1), (Recorded, 1), (Recorded, 2)])
def test_comparison_finds_a_damaged_index(machine, leader, remedy, tmp_path):
    async def scenario(world):
        host, sound = await start_with_damaged_index(world, tmp_path)
        await (await world.elected()).running.transfer(leader)
        assert "node 1 has data that failed its check: its file is damaged" in await compare(world)
        host.kill()
        await host.start()
        await world.sleep(3)
        assert failing(world) == [1]
        assert not execute(host.machine.file, "SELECT 1 FROM items WHERE name = 'bob'"), "the file is kept"
        if remedy == "repair":
            await host.running.repair(2)
        else:
            await host.stop()
            host.machine_files.replace({} if remedy == "removal" else {"state.sqlite": sound})
            await host.start()
        if remedy == "passed check":
            assert failing(world) == [1]
            assert await check_file(world, host) is None
        await world.sleep(3)
        await host.stop()
        await host.start()
        assert failing(world) == []
        await require_sound(world, 1)
        assert execute(host.machine.file, "SELECT name FROM items WHERE name = 'bob'") == [("bob",)]
        assert set_aside(world) == []

    run(machine, scenario)


@pytest.mark.slow
def test_file_with_a_problem_at_its_opening_is_checked_too(tmp_path, monkeypatch):
    async def scenario(world):
        host, _ = await start_with_damaged_index(world, tmp_path)
        assert "missing from index" in (await check_file(world, host)).partition("a row is wrong")[2]
        assert "a row is wrong" in await check_file(world, world.hosts[2])

    monkeypatch.setattr("totora.sqlite.store.check_file", lambda _: "a row is wrong")
    run(Recorded, scenario)


@pytest.mark.slow
def test_check_that_cannot_finish_fails_and_hides_no_damage(tmp_path, monkeypatch):
    def fail(*_):
        raise sqlite3.OperationalError("database or disk is full")

    async def scenario(world):
        host, _ = await start_with_damaged_index(world, tmp_path)
        found = await check_file(world, host)
        monkeypatch.setattr(damage, "_damage_in", fail)
        answer = await check_file(world, host)
        assert found in answer
        assert "disk is full" in answer
        assert "disk is full" in await check_file(world, world.hosts[2])
        assert "disk is full" in await compare(world)
        assert failing(world) == [1]
        monkeypatch.undo()
        assert await check_file(world, world.hosts[2]) is None
        assert failing(world) == [1]

    run(Recorded, scenario)


@pytest.mark.slow
def test_long_check_delays_no_write_snapshot_or_rebuild(tmp_path, monkeypatch):
    begun, damage_in = [], damage._damage_in

    def first_is_endless(connection, is_over):
        begun.append(connection)
        if len(begun) > 1:
            return damage_in(connection, is_over)
        eventually_in_thread("it is interrupted", is_over, HANG_S)
        return "a report about the former file"

    async def scenario():
        machine, nodes = Recorded(), free_addresses(1)
        settings = Settings(request_timeout_s=HANG_S)
        async with (
            Node(1, nodes, data_dir=tmp_path, machine=machine, settings=settings) as node,
            Client(nodes, machine=Recorded(), settings=settings) as client,
        ):
            check = asyncio.create_task(check_file_of(client, 1))
            await eventually("it has begun", lambda: begun, HANG_S)
            await machine.add("a")
            await node.snapshot()
            assert not check.done()
            machine.file.unlink()
            assert await check is None
            assert len(begun) == 2

    monkeypatch.setattr(damage, "_damage_in", first_is_endless)
    asyncio.run(scenario())


class Searched(Applied):
    tables = f"{Items.tables}; CREATE VIRTUAL TABLE texts USING fts5(text); INSERT INTO texts VALUES ('some words')"


@pytest.mark.slow
@pytest.mark.parametrize("index", ["ordinary", "full-text", "header"])
def test_verify_finds_a_damaged_index(tmp_path, index):
    async def count_with_node(*written):
        async with Node(1, addresses, data_dir=tmp_path, machine=Searched()) as node:
            for name in written:
                await node.apply(name)
            return await node.query("bob")

    def verified():
        return CliRunner().invoke(verify, ["--data", str(tmp_path)])

    addresses, file = free_addresses(1), tmp_path / "machine/state.sqlite"
    asyncio.run(count_with_node("bob"))
    assert verified().exit_code == 0
    if index == "full-text":
        execute(file, "UPDATE texts_content SET c0 = 'other words'")
    else:
        file.write_bytes(b"x" * 200 if index == "header" else flip_bit_in_index(file.read_bytes(), file))
    before = {each: each.read_bytes() for each in file.parent.iterdir()}
    found = verified()
    assert found.exit_code == 1
    assert "state.sqlite: damaged" in found.output
    assert "remove its directory" in found.output
    assert {each: each.read_bytes() for each in file.parent.iterdir()} == before
    shutil.rmtree(file.parent)
    assert asyncio.run(count_with_node()) == 1
    assert verified().exit_code == 0


@pytest.mark.slow
def test_export_ignores_a_file_that_was_changed_before_the_stop(tmp_path, monkeypatch):
    # If the periodic check found the change before the stop, the node would already have replaced the file.
    monkeypatch.setattr("totora.sqlite.store.Store.tick", lambda _: None)

    async def scenario():
        async with Node(1, free_addresses(1), data_dir=tmp_path, machine=(machine := Recorded())):
            await machine.add("a")
            execute(machine.file, "DELETE FROM items")

    asyncio.run(scenario())
    with saved_rows(tmp_path) as rows:
        assert rows is None


@pytest.mark.slow
@pytest.mark.parametrize("change", ["delete", "rm -r"])
def test_node_without_writes_notices_a_change(tmp_path, change):
    async def scenario():
        machine = Recorded()
        async with Node(1, free_addresses(1), data_dir=tmp_path, machine=machine), asyncio.timeout(60):
            await machine.add("a")
            CHANGES[change](machine.file)
            while True:
                await asyncio.sleep(0.05)
                if machine.file.exists() and await machine.count("a"):
                    return

    asyncio.run(scenario())
