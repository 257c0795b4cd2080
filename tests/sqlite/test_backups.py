"""A backup of SQLite comes from a node that agrees with a second member, or says what was not confirmed."""

import asyncio
import os
import re
import shutil
import sqlite3
from contextlib import ExitStack, closing
from functools import partial
from itertools import permutations

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.machinery import probe
from tests.machinery.nodes import QUICK
from tests.machinery.sqlite_versions import NEW, OLD, versioned_start
from tests.sqlite.existing import execute, export, machine_of, select, totora
from tests.sqlite.files import damage_rows
from tests.sqlite.words import Words, add, lasting_leader, start_all
from totora import Node
from totora.offline import restoring
from totora.offline.backup import BackupWriter, open_backup
from totora.offline.download import Unconfirmed, back_up
from totora.raft.storage.segment import opened
from totora.raft.storage.snapshots import STEP_BYTES
from totora.raft.wire.client import NOT_COMPARED, Agreement
from totora.sim import World
from totora.sim.env.clock import EPOCH_NS
from totora.sim.env.disk import MemoryDisk
from totora.sqlite.saving import plain_file

pytestmark = pytest.mark.slow

GOOD = ["ann", "bob"]


class Trial:
    """Simulated nodes with the rows `GOOD`. Node 1 leads."""

    def __init__(self, world, folder):
        self.world, self.hosts, self._folder = world, world.hosts, folder

    def damage(self, id, word="wrong"):
        damage_rows(self.hosts[id].machine, f"UPDATE words SET word = '{word}' WHERE word = 'ann'")

    async def halt_followers(self):
        self.damage(1)
        await self.hosts[1].machine.remove_if("word = 'wrong'")

    async def back_up(self, *ids, needs=Agreement.HALTED, **options):
        """Returns the rows that an export finds, and the warning."""
        self.disk, ports = MemoryDisk(), self.world.client_ports(self.world.fork())
        addresses = [self.hosts[id].address for id in ids or self.hosts]
        begin = partial(BackupWriter, self.disk, "backup")
        self.details = (await back_up(addresses, ports, begin, 30, needs=needs, **options)).details
        backup, plain = self._folder / "backup", self._folder / "plain.db"
        with opened(self.disk, "backup") as file:
            backup.write_bytes(file.pread(file.size(), 0))
        plain.unlink(missing_ok=True)
        with plain_file.saved_rows(backup) as rows:
            assert not rows.lacks_entries
            plain_file.write_plain_file(rows, str(plain), lambda size_bytes: None)
        return [word for (word,) in select(plain, "SELECT word FROM words")], self.details.warning

    async def back_up_node(self, id, **options):
        return await self.back_up(id, needs=Agreement.OUTVOTED, **options)

    async def restored_words(self):
        await self.world.stop_all()
        host = self.hosts[1]
        host.wipe()
        with open_backup(self.disk, "backup") as backup:
            plan = restoring.plan(backup, 1, host.address)
            restoring.restore(backup, plan, host.disk, self.world.fork(), 1 << 16, EPOCH_NS)
        await host.start()
        await add(host, "'later'")
        return await host.machine.all()


@pytest.fixture
def play(tmp_path):
    def run(scenario, size=3, start=World.start_all):
        async def main(world):
            await start(world)
            await (await world.elected()).running.transfer(1)
            for word in GOOD:
                await add(world.hosts[1], repr(word))
            await world.sleep(12)  # The next regular comparison needs another write.
            await scenario(Trial(world, tmp_path))

        World(1, size=size, machine=Words, limit_s=600).run(main)

    return run


@pytest.mark.parametrize(("damaged", "first"), [(1, 1), (1, 2), (2, 1), (2, 2), (2, 3)])
def test_one_damaged_node_neither_stops_nor_supplies_the_backup(play, damaged, first):
    @play
    async def _(trial):
        trial.damage(damaged)
        for _ in range(2):  # The second time, the node is quarantined.
            assert await trial.back_up(first, *sorted({1, 2, 3} - {first})) == (GOOD, "")
            assert trial.details.node_id != damaged


@pytest.mark.parametrize("damaged", [1, 2])
def test_rows_are_confirmed_under_steady_load(play, damaged):
    @play
    async def _(trial):
        async def write():
            while True:
                await add(trial.hosts[3], "'more'")
                written.append("more")

        written = []
        trial.damage(damaged)
        writing = asyncio.ensure_future(write())
        await trial.world.sleep(0.2)
        before = len(written)
        rows, warning = await trial.back_up(damaged, 3 - damaged)
        writing.cancel()
        assert (rows[: 2 + before], warning) == (GOOD + written[:before], "")
        assert len(written) > before > 0


@pytest.mark.parametrize("busy", [1, 2])
def test_comparison_is_repeated_if_a_member_has_skipped_it(play, busy):
    @play
    async def _(trial):
        await trial.hosts[3].stop()
        trial.hosts[busy].snapshot_bytes_per_s = 400
        await trial.hosts[busy].stop()
        await trial.hosts[busy].start()
        await add(trial.hosts[busy], "'cid'")
        saving = asyncio.ensure_future(trial.hosts[busy].running.snapshot(timeout_s=60))
        await trial.world.until(lambda: probe.replica(trial.hosts[busy].running).context.saver.is_busy)
        assert await trial.back_up(1) == ([*GOOD, "cid"], "")
        await saving


def test_checkpoint_from_before_the_comparison_is_not_used(play):
    @play
    async def _(trial):
        await trial.hosts[3].stop()
        trial.damage(2)
        assert (await trial.back_up_node(2))[0] == ["wrong", "bob"]
        damage_rows(trial.hosts[2].machine, "UPDATE words SET word = 'ann' WHERE word = 'wrong'")
        assert await trial.back_up(2) == (GOOD, "")


@pytest.mark.parametrize("third", ["stopped", "damaged", "stopped, and the second halted"])
def test_backup_fails_if_no_two_members_agree(play, third):
    @play
    async def _(trial):
        if third == "damaged":
            trial.damage(3, "other")
        else:
            await trial.hosts[3].stop()
        if "halted" in third:
            await trial.halt_followers()
        else:
            trial.damage(1)
        with pytest.raises(Unconfirmed):
            await trial.back_up()
        assert not trial.disk.list()
        rows, warning = await trial.back_up_node(2)
        assert rows == GOOD
        assert ("has halted" if "halted" in third else "differs") in warning


@pytest.mark.parametrize("history", [False, True])
def test_named_node_gives_its_rows_although_it_is_outvoted(play, history):
    @play
    async def _(trial):
        trial.damage(2)
        rows, warning = await trial.back_up_node(2, history=history)
        assert rows == ["wrong", "bob"]
        assert "node 2 is probably wrong" in warning
        assert await trial.restored_words() == [*rows, "later"]


def test_quarantined_member_does_not_contradict_the_only_other_one(play):
    @play
    async def _(trial):
        trial.damage(2)
        await trial.back_up(2, 1)
        await trial.hosts[3].stop()
        rows, warning = await trial.back_up(2, 1, 3)
        assert rows == GOOD
        assert NOT_COMPARED in warning


@pytest.mark.parametrize("order", list(permutations([1, 2, 3]))[::2])
def test_halted_majority_gives_the_rows_that_it_has_applied(play, order):
    @play
    async def _(trial):
        await trial.halt_followers()
        rows, warning = await trial.back_up(*order)
        assert rows == GOOD
        assert f"lacks the writes after entry {trial.details.index}" in warning
        assert await trial.restored_words() == [*GOOD, "later"]


def test_halted_node_needs_no_leader(play):
    @play
    async def _(trial):
        await trial.halt_followers()
        await trial.world.until(lambda: trial.hosts[2].running.status().unusable)
        for id in 1, 3:
            trial.hosts[id].kill()
        await trial.world.sleep(5)
        assert (await trial.back_up_node(2))[0] == GOOD


def test_halted_follower_is_passed_over(play):
    @play
    async def _(trial):
        trial.damage(2)
        await trial.hosts[1].machine.remove_if("word = 'ann'")
        assert await trial.back_up(2, 1, 3) == (["bob"], "")


def test_another_sqlite_on_the_followers_does_not_stop_the_backups(play, monkeypatch):
    async def scenario(trial):
        await add(await lasting_leader(trial.world), "minor() || ''")
        for order in (1, 2, 3), (3, 2, 1):
            await add(trial.hosts[1], "minor() || ''")
            assert set((await trial.back_up(*order))[0]) == {*GOOD, str(OLD)}

    start = versioned_start(monkeypatch)
    play(scenario, start=lambda world: start_all(world, start, (OLD, NEW, NEW + 1)))


# -- the commands

Names = machine_of("CREATE TABLE t (a); CREATE UNIQUE INDEX one ON t (a)")


def option_of(nodes):
    return "--nodes=" + ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())


def start_nodes(stack, nodes, folder):
    return [
        stack.enter_context(Node(id, nodes, machine=Names(), data_dir=folder / str(id), settings=QUICK))
        for id in nodes
    ]


def test_commands_copy_nothing_if_the_members_differ(tmp_path):
    nodes, backup, out = free_addresses(2), tmp_path / "backup", tmp_path / "out.db"
    with ExitStack() as stack:
        for node in (started := start_nodes(stack, nodes, tmp_path)):
            node.wait(node.apply, "INSERT OR IGNORE INTO t VALUES (1)", timeout_s=HANG_S)
        started[0].wait(started[0].query, "SELECT 1")
        made = totora("backup", backup, option_of(nodes))
        assert (made.exit_code, made.stderr) == (0, "")
        assert "everything committed" in made.stdout
    earlier = backup.read_bytes()
    execute(tmp_path / "1/machine/state.sqlite", "UPDATE t SET a = 2")
    with ExitStack() as stack:
        start_nodes(stack, nodes, tmp_path)
        for words in ["backup", backup, "--force"], ["export", "--sqlite", out]:
            refused = totora(*words, option_of(nodes))
            assert refused.exit_code == 1
            assert "give `totora backup` the option --id" in refused.stderr
        assert (backup.read_bytes(), out.exists()) == (earlier, False)
        made = totora("backup", backup, "--force", "--id", 1, option_of(nodes))
    restored = totora("restore", backup, "--id", 1, "--data", tmp_path / "new")
    for result in made, totora("backup", "--verify", backup), restored:
        assert result.exit_code == 0
        assert result.stderr.startswith("warning: the data of node 1 differs")
        assert "everything committed" not in result.stdout
    assert select(export(backup, out), "SELECT a FROM t") == [(2,)]


def add_duplicate(file):
    """The index does not get the row, as if it had lost an entry."""
    for sql in "CREATE INDEX one ON t (a)", "CREATE UNIQUE INDEX one ON t (a)":
        with closing(sqlite3.connect(file)) as db, db:
            db.execute("INSERT INTO t VALUES (1)" if "UNIQUE" in sql else "SELECT 1")
            db.execute("PRAGMA writable_schema = ON")
            db.execute("UPDATE sqlite_master SET sql = ? WHERE name = 'one'", [sql])


@pytest.mark.parametrize("place", ["checkpoint", "snapshot", "replaced snapshot"])
def test_rows_that_no_node_could_load_are_refused(tmp_path, place):
    nodes, backup, data = free_addresses(1), tmp_path / "backup", tmp_path / "new"
    with ExitStack() as stack:
        (node,) = start_nodes(stack, nodes, tmp_path)
        node.wait(node.apply, "INSERT INTO t VALUES (1)", timeout_s=HANG_S)
    add_duplicate(tmp_path / "1/machine/state.sqlite")
    with Node(1, nodes, machine=(machine := Names()), data_dir=tmp_path / "1", settings=QUICK) as node:
        if place != "checkpoint":
            node.wait(node.snapshot)
            node.wait(node.apply, "DELETE FROM t", timeout_s=HANG_S)
        if place == "snapshot":  # The node cannot save its present rows.
            machine.snapshot = None
        made = totora("backup", backup, option_of(nodes))
    assert made.exit_code == 0
    assert NOT_COMPARED in made.stderr
    for words in ["backup", "--verify", backup], ["restore", backup, "--id", 1, "--data", data, "--write"]:
        result = totora(*words)
        if place == "replaced snapshot":
            assert result.exit_code == 0
        else:
            assert (result.exit_code, data.exists()) == (1, False)
            assert "cannot load its rows (UNIQUE constraint failed: t.a" in result.stderr


def test_lack_of_temporary_space_does_not_stop_a_restore(tmp_path, monkeypatch):
    def connect_to_full_disk():
        connection = sqlite3.connect("", isolation_level=None)
        connection.execute("PRAGMA max_page_count = 1")
        return connection

    nodes, backup = free_addresses(1), tmp_path / "backup"
    with ExitStack() as stack:
        start_nodes(stack, nodes, tmp_path)
        assert totora("backup", backup, option_of(nodes)).exit_code == 0
    monkeypatch.setattr(plain_file, "connect_to_temporary", connect_to_full_disk)
    result = totora("restore", backup, "--id", 1, "--data", tmp_path / "new", "--write")
    assert result.exit_code == 0
    assert "the rows could not be loaded for a check: database or disk is full" in result.stderr


def test_deleted_directory_gives_a_backup_with_a_large_checkpoint(tmp_path):
    """A running node verifies such a file in several steps, and this one has stopped."""
    nodes = free_addresses(1)
    with Node(1, nodes, machine=Names(), data_dir=tmp_path / "1", settings=QUICK) as node:
        for _ in range(8):
            value = os.urandom(STEP_BYTES // 4).hex()
            node.wait(node.apply, f"INSERT INTO t VALUES (x'{value}')", timeout_s=HANG_S)
        assert totora("backup", tmp_path / "nightly", option_of(nodes)).exit_code == 0
        shutil.rmtree(tmp_path / "1")
        eventually_in_thread("the node notices that", lambda: node.status().directory_lost, HANG_S)
        rescued = totora("backup", tmp_path / "rescued", "--id", 1, option_of(nodes))
        assert rescued.exit_code == 0, rescued.stderr


@pytest.mark.parametrize("cause", ["deleted directory", "no majority", "restart"])
def test_last_node_gives_a_file_with_a_warning(tmp_path, cause):
    nodes, backup = free_addresses(2), tmp_path / "backup"
    start = partial(Node, nodes=nodes, settings=QUICK)
    with ExitStack() as stack:
        node = stack.enter_context(start(1, machine=Names(), data_dir=tmp_path / "1"))
        with start(2, machine=Names(), data_dir=tmp_path / "2"):
            node.wait(node.apply, "INSERT INTO t VALUES (1)", timeout_s=HANG_S)
        if cause == "deleted directory":
            shutil.rmtree(tmp_path / "1")
            eventually_in_thread("the node notices that", lambda: node.status().directory_lost, HANG_S)
        elif "restart" in cause:
            stack.close()
            stack.enter_context(start(1, machine=Names(), data_dir=tmp_path / "1"))
        words = "backup", backup, "--force", "--timeout", 2, option_of(nodes)
        backup.write_text("earlier")
        refused = totora(*words)
        assert (refused.exit_code, backup.read_text()) == (1, "earlier")
        assert (
            "name a new FILE for it, or give --id" if "deleted" in cause else "no quorum"
        ) in refused.stderr
        made = totora(*words, "--id", 1)
        assert made.exit_code == 0, made.stderr
        assert re.search("lacks writes|may lack acknowledged writes", made.stderr)
    restored = totora("restore", backup, "--id", 1, "--data", tmp_path / "new", "--write")
    assert NOT_COMPARED in restored.stderr
    with Node(1, {1: nodes[1]}, machine=Names(), data_dir=tmp_path / "new", settings=QUICK) as node:
        assert node.wait(node.query, "SELECT a FROM t", timeout_s=HANG_S) == [(1,)]
