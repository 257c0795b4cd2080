"""Stored machines on simulated nodes, with crashes at chosen moments."""

import asyncio
import errno
import random
import sqlite3
from contextlib import closing, contextmanager, suppress
from functools import partial

import pytest

from tests.machinery import probe
from tests.machinery.marks import marked
from tests.state.stored.ledgers import FullLedger, Ledger, SavedLedger, play
from totora import (
    CommandFailed,
    ConfigurationError,
    LocalFailure,
    NodeStopped,
    NotYet,
    OutcomeUnknown,
    QueryFailed,
    RepairFailed,
    SnapshotFailed,
    SqliteMachine,
)
from totora.offline import restoring
from totora.offline.backup import BackupWriter, open_backup
from totora.offline.download import back_up
from totora.sim import Cluster, Divergence, Plan, simulate
from totora.sim.env.clock import EPOCH_NS, MS, S
from totora.sim.env.disk import MemoryDisk
from totora.state.apply import calls

FOREIGN = "belongs to another data directory"


async def add(client, names):
    for name in names:
        await client.apply(name)


async def restart(host):
    await host.stop()
    return await host.start()


def events(world, name):
    return [fields for _, _, event, fields in world.log if event == name]


# -- starts


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Ledger, SavedLedger, FullLedger])
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_restart_repeats_no_command(kind, end):
    with Cluster(1, machine=kind) as cluster:
        cluster.start()
        assert [cluster.apply(name) for name in "ab"] == [1, 2]
        getattr(cluster, end)(1).start()
        assert cluster.query(None) == ["a", "b"]
        assert cluster.machine(1).calls == []


def test_start_keeps_data_whose_snapshot_ends_with_other_entries():
    @play(SavedLedger)
    async def _(world, client):
        host = world.hosts[1]
        await add(client, "ab")
        with pytest.raises(CommandFailed):
            await client.apply("bad")
        await host.running.snapshot()
        await restart(host)
        assert await client.query(None) == ["a", "b"]
        assert host.machine.calls == []


@pytest.mark.slow
def test_clean_restart_reads_no_state_that_the_data_includes():
    """The snapshot, the checkpoint of a backup and the log after them are damaged, and the start does not notice."""
    rng = random.Random(1)
    names = [rng.randbytes(1 << 13).hex() for _ in range(30)]

    @play(FullLedger)
    async def _(world, client):
        host = world.hosts[1]
        await add(client, names[:5])
        await host.running.snapshot()
        await add(client, names[5:10])
        await back_up([host.address], world.client_ports(rng), partial(BackupWriter, MemoryDisk(), "b"), 10)
        await add(client, names[10:])
        await host.stop()
        files = sorted(host.disk.names)
        saved = [name for name in files if name.endswith((".snapshot", ".checkpoint"))]
        assert len(saved) == 2
        for name in (*saved, [name for name in files if name.endswith(".log")][-4]):
            with closing(host.disk.open(name)) as file:
                file.pwrite([b"damaged"], 20_000, sync=True)
        await host.start()
        assert await client.query(None) == names
        await world.sleep(20)
        assert host.machine.calls == []
        assert not events(world, "snapshot_damaged")


@pytest.mark.slow
def test_lost_data_is_built_from_the_snapshot_and_the_log():
    @play(SavedLedger)
    async def _(world, client):
        host = world.hosts[1]
        await add(client, "a")
        older = host.machine_files.image
        await add(client, "b")
        await host.running.snapshot()
        await add(client, "c")
        for files in (older, {}):
            await host.stop()
            host.machine_files.replace(files)
            await host.start()
            assert await client.query(None) == ["a", "b", "c"]
            assert host.machine.calls == ["restore", "c"]


@pytest.mark.slow
def test_power_failures_lose_transactions_and_nothing_else():
    with Cluster(1, machine=FullLedger) as cluster:
        cluster.start()
        names, repeated = [], 0
        for turn in range(5):
            for number in range(5):
                names.append(f"{turn}.{number}")
                cluster.apply(names[-1])
            cluster.lose_power(1).start()
            assert cluster.query(None) == names
            repeated += len(cluster.machine(1).calls)
        assert repeated


def test_machine_waits_for_the_disk_of_its_node():
    @play(Ledger, size=3)
    async def _(world, client):
        leader = await world.elected()
        follower = next(host for host in world.hosts.values() if host is not leader)
        await add(client, "a")
        await world.sleep(0.5)
        follower.writer.stall()
        await leader.running.apply("b")
        await world.until(lambda: follower.raft.commit_index == leader.raft.commit_index)
        await world.sleep(0.5)
        follower.kill()
        assert await (await follower.start()).query(None) == ["a", "b"]


class InMemory:
    def __init__(self):
        self.names = []

    def apply(self, name: str) -> int:
        self.names.append(name)
        return len(self.names)

    def query(self, _: None) -> list[str]:
        return self.names

    def snapshot(self):
        rows = enumerate(self.names, 1)
        return iter([f'[{total - 100}, "{name}", {total}]'.encode() for total, name in rows])

    def restore(self, parts):
        raise NotImplementedError


class Converted(SavedLedger):
    def applied_index(self) -> int:
        return max(0, super().applied_index())


@pytest.mark.slow
def test_machine_in_memory_becomes_a_stored_one():
    @play(InMemory)
    async def _(world, client):
        host = world.hosts[1]
        await add(client, "ab")
        world.machine = Converted
        await restart(host)
        await add(client, "c")
        await restart(host)
        assert await client.query(None) == ["a", "b", "c"]
        assert host.machine.calls == []
        await host.running.snapshot()
        world.machine = InMemory
        with pytest.raises(ConfigurationError, match=r"snapshot of a machine with applied_index\(\)"):
            await restart(host)


@pytest.mark.slow
def test_converted_state_without_a_later_command_is_restored():
    """Its snapshot has the index 0, like an empty directory."""

    @play(InMemory)
    async def _(world, client):
        host = world.hosts[1]
        await add(client, "ab")
        world.machine = Converted
        await restart(host)
        assert await client.query(None) == ["a", "b"]
        await host.running.snapshot()
        await host.stop()
        host.machine_files.replace({})
        assert await (await host.start()).query(None) == ["a", "b"]


class CorrectedLedger(SavedLedger):
    def apply(self, name: str, index: int) -> int:
        return super().apply(name.replace("bad", "corrected"), index)


@pytest.mark.slow
@pytest.mark.parametrize("earlier", ["", "a"])
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_failed_command_stays_failed_after_its_error_is_corrected(earlier, end):
    @play(SavedLedger)
    async def _(world, client):
        host = world.hosts[1]
        await add(client, earlier)
        with pytest.raises(CommandFailed):
            await client.apply("bad")
        if end == "stop":
            await host.stop()
        else:
            await world.sleep(2)
            host.kill()
        world.machine = CorrectedLedger
        await host.start()
        await add(client, "b")
        assert await client.query(None) == [*earlier, "b"]


def test_failed_command_hides_no_lost_transaction():
    @play(SavedLedger)
    async def _(world, client):
        host = world.hosts[1]
        await add(client, "a")
        older = host.machine_files.image
        await add(client, "b")
        with pytest.raises(CommandFailed):
            await client.apply("bad")
        await host.stop()
        host.machine_files.replace(older)
        assert await (await host.start()).query(None) == ["a", "b"]


@pytest.mark.slow
def test_failed_command_hides_no_command_that_the_machine_has_yet_to_write():
    class Unwritten(Ledger):
        def open(self, directory):
            super().open(directory)
            self.db.execute("BEGIN")

        def applied_index(self) -> int:
            return 0

    @play(Unwritten)
    async def _(world, client):
        await add(client, "a")
        with pytest.raises(CommandFailed):
            await client.apply("bad")
        assert await (await restart(world.hosts[1])).query(None) == ["a"]


# -- foreign data


def test_data_beside_an_empty_log_is_refused():
    @play(Ledger)
    async def _(world, client):
        host = world.hosts[1]
        await add(client, "a")
        await host.stop()
        host.disk.wipe()
        with pytest.raises(ConfigurationError, match=f"{FOREIGN}: it has the index .*the log ends at 0"):
            await host.start()
        assert host.machine.calls == ["close"]


@pytest.mark.slow
def test_data_of_another_node_is_refused_although_its_index_fits():
    @play(FullLedger, size=3)
    async def _(world, client):
        await add(client, "a")
        await world.sleep(1)
        await world.hosts[1].stop()
        world.hosts[1].machine_files.replace(world.hosts[2].machine_files.image)
        with pytest.raises(ConfigurationError, match=f"{FOREIGN}: its owner is"):
            await world.hosts[1].start()


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_later_data_beside_a_restored_backup_is_refused(has_snapshot):
    @play(SavedLedger)
    async def _(world, client):
        host, folder, rng = world.hosts[1], MemoryDisk(), world.fork()
        await add(client, "a")
        await back_up([host.address], world.client_ports(rng), partial(BackupWriter, folder, "b"), 10)
        await add(client, "bcdefg")
        await host.stop()
        later = host.machine_files.image
        host.wipe()
        with open_backup(folder, "b") as backup:
            restoring.restore(
                backup, restoring.plan(backup, 1, host.address), host.disk, rng, 1 << 16, EPOCH_NS
            )
        assert await (await host.start()).query(None) == ["a"]
        if has_snapshot:
            await host.running.snapshot()
        await host.stop()
        host.machine_files.replace(later)
        with pytest.raises(ConfigurationError, match=f"{FOREIGN}: .*no command"):
            await host.start()


# -- crashes between the transaction and the answer


def crash_within_a_batch(kind):
    """The outcomes of three commands whose client repeats them, and the calls after the restart."""
    found = []

    class Crashing(kind):
        def apply(self, name: str, index: int) -> int:
            total = super().apply(name, index)
            if name == "crash" and not hasattr(self, "transaction"):
                found[0].kill()
            return total

    @play(Crashing)
    async def _(world, client):
        found.append(host := world.hosts[1])
        await add(client, "a")
        host.machine_delay_ns = S, S
        await restart(host)
        pending = asyncio.gather(
            *map(partial(client.apply, timeout_s=60), ("b", "crash", "c")), return_exceptions=True
        )
        await world.until(lambda: "crash" in host.machine.calls, step_s=0.001)
        if host.up:
            host.kill()
        await host.start()
        found.extend([await pending, host.machine.calls])
        assert await client.query(None) == ["a", "b", "crash", "c"]

    return found[1], [call for call in found[2] if call != "close"]


@pytest.mark.parametrize("kind", [SavedLedger, FullLedger])
def test_repeated_request_gets_the_stored_results(kind):
    outcomes, _ = crash_within_a_batch(kind)
    assert outcomes == [2, 3, 4]


@pytest.mark.parametrize("crash_at", [1, 2, 3])
def test_repeated_request_gets_the_results_of_a_machine_without_savepoints(crash_at):
    names, hosts = ("a", "b", "c"), []

    class Crashing(FullLedger):
        has_savepoints = False

        def keep_results(self, index, data):
            if hosts and len(self.rows()) == crash_at:
                hosts.pop().kill()
            super().keep_results(index, data)

    @play(Crashing)
    async def _(world, client):
        hosts.append(host := world.hosts[1])
        pending = asyncio.gather(*map(partial(client.apply, timeout_s=60), names))
        await world.until(lambda: not host.up)
        await host.start()
        assert await pending == [1, 2, 3]
        assert await client.query(None) == list(names)


def test_crash_within_a_batch_repeats_no_command():
    outcomes, later_calls = crash_within_a_batch(Ledger)
    assert later_calls == ["c"]
    assert all(isinstance(each, OutcomeUnknown) for each in outcomes)


@pytest.mark.slow
def test_mistake_in_recalling_a_result_does_not_stop_the_node():
    class Careless(SavedLedger):
        def result_at(self, index):
            raise TypeError("'NoneType' object is not subscriptable")

    outcomes, _ = crash_within_a_batch(Careless)
    assert all(isinstance(each, OutcomeUnknown) for each in outcomes)


@pytest.mark.slow
def test_stored_results_are_limited(monkeypatch):
    monkeypatch.setattr(calls, "RESULTS_MAX", 5)
    with Cluster(1, machine=FullLedger) as cluster:
        cluster.start()
        for number in range(20):
            cluster.apply(str(number))
        assert 5 <= cluster.machine(1).db.execute("SELECT count(*) FROM results").fetchone()[0] <= 8


# -- errors


def failing(error, base=FullLedger):
    class Failing(base):
        def apply(self, name: str, index: int) -> int:
            total = super().apply(name, index)
            if name == "fail":
                raise error
            return total

        def query(self, _: None) -> list[str]:
            raise error

    return Failing


def caused_by(error, cause):
    error.__cause__ = cause
    return error


class JudgingLedger(FullLedger):
    def is_storage_failure(self, error):
        return isinstance(error, BufferError)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "base"),
    [
        (sqlite3.OperationalError("database is locked"), FullLedger),
        (sqlite3.ProgrammingError("Cannot operate on a closed database."), FullLedger),
        (PermissionError("denied"), FullLedger),
        (caused_by(ValueError("wrapped"), sqlite3.DatabaseError("malformed")), FullLedger),
        (BufferError("full"), JudgingLedger),
        (LocalFailure("its own"), JudgingLedger),
        (OSError(errno.ENOSPC, "No space left on device"), JudgingLedger),
    ],
    ids=str,
)
def test_failure_of_the_storage_stops_the_node_and_is_no_result(error, base):
    @play(failing(error, base))
    async def _(world, client):
        host = world.hosts[1]
        host.fail_next("expected")
        with pytest.raises(OutcomeUnknown):
            await host.running.apply("fail")
        assert await host.running.stopped() is error
        assert host.machine.calls == ["begin", "fail", "close"]
        world.machine = base
        assert await (await host.start()).query(None) == ["fail"]


@pytest.mark.slow
def test_transaction_that_suppresses_a_failure_of_the_storage_acknowledges_nothing():
    class Suppressing(FullLedger):
        @contextmanager
        def transaction(self):
            with suppress(Exception), self.writing():
                yield

    @play(failing(sqlite3.OperationalError("disk I/O error"), Suppressing))
    async def _(world, client):
        host = world.hosts[1]
        host.fail_next("expected")
        # The first command succeeds, but the rollback removes its row too.
        outcomes = await asyncio.gather(*map(host.running.apply, ("a", "fail")), return_exceptions=True)
        assert [type(each) for each in outcomes] == [OutcomeUnknown, OutcomeUnknown]
        assert "has suppressed a failure" in str(await host.running.stopped())
        world.machine = FullLedger
        assert await (await host.start()).query(None) == ["a", "fail"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "base"),
    [(sqlite3.IntegrityError("UNIQUE"), FullLedger), (KeyError(1), FullLedger), (OSError(), JudgingLedger)],
    ids=str,
)
def test_error_of_a_command_is_its_result(error, base):
    @play(failing(error, base))
    async def _(world, client):
        with pytest.raises(CommandFailed) as raised:
            await world.hosts[1].running.apply("fail")
        assert raised.value.error is error


def test_callers_learn_of_an_error_that_has_no_text():
    @play(failing(MemoryError()))
    async def _(world, client):
        node = world.hosts[1].running
        world.hosts[1].fail_next("expected")
        await asyncio.gather(node.apply("fail"), node.stopped(), return_exceptions=True)
        with pytest.raises(NodeStopped, match="has stopped: MemoryError"):
            await node.apply("a")


def test_error_of_use_version_blames_no_command():
    """An operator who skips the named command would change the data, and the node would still stop."""
    errors = []

    class Versioned(SavedLedger):
        def use_version(self, version):
            if errors:
                raise errors.pop()

    @play(Versioned)
    async def _(world, client):
        host = world.hosts[1]
        await add(client, "a")
        older = host.machine_files.image
        await add(client, "bc")
        await host.stop()
        host.machine_files.replace(older)
        errors.append(error := ValueError("a mistake"))
        host.fail_next("expected")
        with suppress(ValueError):  # The start may end before the error or with it.
            await (await host.start()).stopped()
        assert not errors
        assert not hasattr(error, "__notes__")
        assert not events(world, "local_failure")


@pytest.mark.slow
def test_query_stops_the_node_only_for_a_damaged_disk():
    @play(failing(sqlite3.OperationalError("no such table")))
    async def _(world, client):
        host = world.hosts[1]
        with pytest.raises(QueryFailed):
            await client.query(None)
        world.machine = failing(error := OSError(5, "Input/output error"))
        node = await restart(host)
        host.fail_next("expected")
        await asyncio.gather(node.query(None), return_exceptions=True)
        assert await node.stopped() is error


def test_snapshot_stops_the_node_only_for_a_damaged_disk():
    errors = [OSError(5, "Input/output error"), ValueError("a mistake")]

    class Unreadable(SavedLedger):
        def snapshot(self):
            raise errors.pop()

    @play(Unreadable)
    async def _(world, client):
        host = world.hosts[1]
        await add(client, "a")
        with pytest.raises(SnapshotFailed, match="a mistake"):
            await host.running.snapshot()
        host.fail_next("expected")
        await asyncio.gather(host.running.snapshot(), return_exceptions=True)
        assert "Input/output error" in str(await host.running.stopped())


def test_data_of_a_later_version_gets_into_no_snapshot():
    @play(type("Ahead", (SavedLedger,), {"applied_version": lambda self: 2}))
    async def _(world, client):
        await add(client, "a")
        with pytest.raises(SnapshotFailed, match="it has version 2"):
            await world.hosts[1].running.snapshot()


def with_migration(script):
    class Names(SqliteMachine):
        tables = "CREATE TABLE names(name)"
        migrations = {2: script} if script else {}

        def apply(self, name: str) -> int:
            return self.version

        def query(self, _: None) -> int:
            return self.version

    return Names


ONE, OTHER = (f"INSERT INTO names VALUES ({number})" for number in (100, 101))


@pytest.mark.slow
def test_version_waits_until_the_members_have_the_same_migration():
    @play(with_migration(None), size=3)
    async def _(world, client):
        await add(client, "a")
        for id, script in ((1, ONE), (2, ONE), (3, OTHER)):
            world.machine = with_migration(script)
            await restart(world.hosts[id])
        await world.sleep(20)
        assert await client.apply("b") == 1
        assert "different scripts for the tables of version 2" in events(world, "engine_differs")[0]["why"]
        world.machine = with_migration(ONE)
        await restart(world.hosts[3])
        await world.sleep(20)
        assert await client.apply("c") == 2
        assert await client.compare() is None


def test_skipped_entry_reaches_no_machine():
    @play(Ledger, skip_entries=tuple(range(1, 100)))
    async def _(world, client):
        with pytest.raises(CommandFailed, match="skip_entries"):
            await client.apply("a")
        assert world.hosts[1].machine.calls == []


# -- the thread


@pytest.mark.slow
def test_slow_machine_causes_no_election_and_gets_whole_runs():
    @play(FullLedger, size=3)
    async def _(world, client):
        for host in world.hosts.values():
            host.machine_delay_ns = 4 * S, 4 * S
            await restart(host)
        leader = await world.elected()
        term, pending = leader.raft.current_term, []
        for number in range(30):
            pending.append(client.apply(str(number), timeout_s=60))
            await world.sleep(0.05)
        assert await asyncio.gather(*pending) == list(range(1, 31))
        assert leader.raft.current_term == term
        assert leader.machine.calls.count("begin") <= 3


def test_query_waits_for_its_answer():
    class Waiting(Ledger):
        def query(self, _: None) -> list[str]:
            if not self.rows():
                raise NotYet("there is no row")
            return super().query(None)

        def is_storage_failure(self, error):
            return not isinstance(error, ValueError)

    @play(Waiting)
    async def _(world, client):
        answer = asyncio.ensure_future(client.query(None))
        await world.sleep(1)
        await add(client, "a")
        assert await answer == ["a"]


@pytest.mark.slow
@pytest.mark.parametrize("is_generator", [False, True])
def test_commands_continue_during_a_snapshot_unless_it_is_a_generator(is_generator):
    class Large(SavedLedger):
        def parts(self):
            for _ in range(6):
                self.calls.append("part")
                yield bytes(1 << 20)
            self.calls.append("end")

        snapshot = parts if is_generator else lambda self: self.parts()

    @play(Large)
    async def _(world, client):
        host = world.hosts[1]
        host.machine_delay_ns = 50 * MS, 50 * MS
        await (await restart(host)).apply("a")
        snapshot = host.running.snapshot()
        await world.until(lambda: "part" in host.machine.calls)
        await add(client, "b")
        await snapshot
        assert host.machine.calls[-1] == ("b" if is_generator else "end")


def test_iterator_of_an_unfinished_snapshot_is_closed_before_the_machine():
    class Endless(SavedLedger):
        def parts(self):
            try:
                while True:
                    self.calls.append("part")
                    yield bytes(1 << 20)
            finally:
                self.calls.append("closed parts")

        def snapshot(self):
            return self.parts()

    @play(Endless)
    async def _(world, client):
        host = world.hosts[1]
        host.machine_delay_ns = S, S
        await (await restart(host)).apply("a")
        snapshot = host.running.snapshot()
        await world.until(lambda: "part" in host.machine.calls)
        await asyncio.gather(snapshot, host.stop(), return_exceptions=True)
        assert host.machine.calls[-2:] == ["closed parts", "close"]


# -- comparisons and repairs


async def damage_follower(world):
    leader = await world.elected()
    host = next(host for host in world.hosts.values() if host is not leader)
    await world.sleep(0.5)
    host.machine.db.execute("UPDATE rows SET name = 'damaged' WHERE total = 1")
    return host


@pytest.mark.slow
def test_content_of_an_idle_cluster_is_read_once():
    @play(SavedLedger, size=3)
    async def _(world, client):
        await add(client, "ab")
        await world.sleep(30)
        assert all(host.machine.calls == ["a", "b", "content"] for host in world.hosts.values())
        assert await client.compare() is None
        assert all(host.machine.calls.count("content") > 1 for host in world.hosts.values())
        await restart(world.hosts[1])
        await world.sleep(5)
        assert world.hosts[1].machine.calls == []


@pytest.mark.slow
def test_comparison_finds_other_rows_and_a_repair_replaces_them():
    @play(SavedLedger, size=3)
    async def _(world, client):
        await add(client, "ab")
        host = await damage_follower(world)
        difference = await client.compare()
        assert f"node {host.id} differs from a majority" in difference
        assert "other values in rows" in difference
        await world.until(lambda: host.running.has_diverged)
        assert (await restart(host)).has_diverged
        await host.running.repair()
        assert await host.running.query(None) == ["a", "b"]
        assert await (await restart(host)).query(None) == ["a", "b"]
        assert host.machine.calls == []


@pytest.mark.slow
def test_comparison_names_a_leader_that_differs():
    @play(SavedLedger, size=3)
    async def _(world, client):
        await add(client, "ab")
        leader = await world.elected()
        leader.machine.db.execute("UPDATE rows SET name = 'damaged'")
        assert f"node {leader.id} differs from a majority" in await client.compare(timeout_s=60)


@pytest.mark.slow
def test_difference_without_a_majority_outlasts_a_restart():
    @play(SavedLedger, size=2)
    async def _(world, client):
        await add(client, "ab")
        host = await damage_follower(world)
        assert "no majority" in await client.compare(timeout_s=60)
        await world.sleep(5)
        for each in world.hosts.values():
            await each.stop()
        await world.start_all()
        await world.until(lambda: "no majority" in str(host.running.status().why), within_s=20)


@pytest.mark.slow
def test_quarantine_of_a_machine_without_snapshots_ends_with_its_data():
    @play(Ledger, size=3)
    async def _(world, client):
        await add(client, "ab")
        host = await damage_follower(world)
        host.machine.db.execute("DELETE FROM rows WHERE total = 1")
        await add(client, "c")
        await world.until(lambda: host.running.has_diverged)
        await world.sleep(1)
        assert (await restart(host)).has_diverged
        why = host.running.status().why
        await host.stop()
        host.machine_files.replace({})
        assert await (await host.start()).query(None) == ["a", "b", "c"]
        assert not (await restart(host)).has_diverged
        assert "without the data of its machine" in why


@pytest.mark.slow
def test_start_does_not_complete_a_failed_repair():
    @play(SavedLedger, size=3)
    async def _(world, client):
        await add(client, "ab")
        source, host, held = await damage_follower(world), world.leader(), []
        transfers = probe.engine(source.running).snapshots
        transfers.asked = lambda *request: held.append(request)
        repair = host.running.repair(source.id)
        await world.until(lambda: held)
        transfers.fetch = lambda *_: None
        source.running.repair(min(world.hosts.keys() - {host.id, source.id}))
        with pytest.raises(RepairFailed, match="cannot supply"):
            await repair
        del transfers.asked
        for request in held:
            source.gate.enter(partial(transfers.asked, *request))
        await world.sleep(0.5)
        assert await (await restart(host)).query(None) == ["a", "b"]


@pytest.mark.slow
def test_start_completes_an_interrupted_repair_once():
    hosts = []

    class Interrupted(SavedLedger):
        def restore(self, parts):
            if hosts:
                hosts.pop().kill()
            super().restore(parts)

    @play(Interrupted, size=3)
    async def _(world, client):
        await add(client, "ab")
        hosts.append(host := await damage_follower(world))
        host.running.repair(world.leader().id)
        await world.until(lambda: not host.up)
        assert await (await host.start()).query(None) == ["a", "b"]
        assert await (await restart(host)).query(None) == ["a", "b"]
        assert host.machine.calls == []


@pytest.mark.slow
@pytest.mark.parametrize("end", ["kill", "error"])
def test_failed_repair_leaves_no_partial_data_for_the_log(end):
    """The node has no snapshot, and neither the repair nor the return to its own state is completed."""
    failures = []

    class Unfinished(SavedLedger):
        def restore(self, parts):
            if failures:
                self.db.executescript("DELETE FROM rows; INSERT INTO rows VALUES (0, 'partial', 0)")
                host = failures.pop()
                if end == "kill" and not failures:
                    host.kill()
                raise OSError(errno.ENOSPC, "No space left on device")
            super().restore(parts)

    @play(Unfinished, size=3)
    async def _(world, client):
        await add(client, "ab")
        host = await damage_follower(world)
        failures.extend([host, host])
        host.fail_next("expected")
        node = host.running
        repair = node.repair(world.leader().id)
        if end == "kill":
            await world.until(lambda: not host.up)
        else:
            await asyncio.gather(repair, node.stopped(), return_exceptions=True)
        assert not failures
        await host.start()
        await world.sleep(1)
        assert host.machine.query(None) == ["a", "b"]


@pytest.mark.slow
def test_command_that_has_failed_on_one_node_only_is_not_passed_over_when_the_quarantine_ends():
    """It is the first command. So the data has no index, and the start compares the whole log again."""
    machines = [CorrectedLedger(), CorrectedLedger(), SavedLedger()]

    @play(machines.pop, size=3)
    async def _(world, client):
        host = next(host for host in world.hosts.values() if type(host.machine) is SavedLedger)
        await asyncio.gather(client.apply("bad"), return_exceptions=True)
        await world.until(lambda: host.running.has_diverged)
        await world.sleep(1)
        world.machine = CorrectedLedger
        for _ in range(2):
            node = await restart(host)
            await world.sleep(1)
            assert host.machine.query(None) == ["corrected"]
            assert not node.has_diverged


@pytest.mark.slow
def test_comparison_that_cannot_show_anything_fails():
    class Unreadable(SavedLedger):
        def content(self):
            raise ValueError("unreadable")

    @play(Unreadable, size=3)
    async def _(world, client):
        await add(client, "a")
        with pytest.raises(ConfigurationError, match="cannot read its state"):
            await client.compare(timeout_s=60)
        world.machine = Ledger
        for host in world.hosts.values():
            await restart(host)
        with pytest.raises(ConfigurationError, match="cannot be compared"):
            await client.compare(timeout_s=60)


@pytest.mark.slow
def test_comparison_names_a_member_that_is_down():
    @play(SavedLedger, size=3)
    async def _(world, client):
        await add(client, "a")
        await world.hosts[2].stop()
        with pytest.raises(ConfigurationError, match="node 2 is not connected"):
            await client.compare(timeout_s=60)


@pytest.mark.slow
def test_snapshot_removes_the_checkpoint_of_a_backup():
    @play(SavedLedger)
    async def _(world, client):
        host = world.hosts[1]

        def has_checkpoint():
            return any(name.endswith(".checkpoint") for name in host.disk.names)

        await add(client, "a")
        ports = world.client_ports(world.fork())
        await back_up([host.address], ports, partial(BackupWriter, MemoryDisk(), "b"), 10)
        assert has_checkpoint()
        await add(client, "b")
        await host.running.snapshot()
        await world.until(lambda: not has_checkpoint(), within_s=120, step_s=1)


@pytest.mark.slow
def test_member_with_another_engine_warns_until_it_has_the_same():
    def with_engine(engine):
        return type("Described", (Ledger,), {"describe_engine": lambda self: engine})

    @play(with_engine("SQLite 1"), size=3)
    async def _(world, client):
        leader = await world.elected()
        host = next(host for host in world.hosts.values() if host is not leader)
        await world.sleep(2)
        assert not events(world, "engine_differs")
        world.machine = with_engine("SQLite 2")
        await restart(host)
        (warning,) = await world.until(lambda: events(world, "engine_differs"))
        assert f"node {host.id} uses SQLite 2, and node {leader.id} uses SQLite 1" in warning["why"]
        await world.until(lambda: host.running.status().why == warning["why"])
        world.machine = with_engine("SQLite 1")
        await restart(host)
        await world.sleep(2)
        assert host.running.status().why is None


# -- the simulator


@pytest.mark.slow
def test_cluster_finds_replicas_with_other_content():
    with Cluster(3, machine=SavedLedger) as cluster:
        cluster.start().apply("a")
        cluster.settle().machine(2).db.execute("UPDATE rows SET name = 'b'")
        with pytest.raises(Divergence, match="rows"):
            cluster.check()
        cluster.machine(2).db.execute("UPDATE rows SET name = 'a'")


@pytest.mark.slow
def test_cluster_with_faults_gives_the_same_run_again():
    def run():
        with Cluster(3, seed=2, machine=FullLedger) as cluster:
            cluster.start().chaos(15, work=lambda: cluster.apply("a", within=1))
            return cluster.trace_sha256

    assert run() == run()


@pytest.mark.slow
@pytest.mark.parametrize("seed", marked(range(6), release_from=2))
def test_random_runs(seed):
    report = simulate(Plan(seed=seed, workload="stored", seconds=30))
    assert report.violation is None
    assert report.operations["ok"]


@pytest.mark.slow
def test_random_run_lets_a_start_restore_empty_data():
    """In this run, a node without any command starts from a saved state."""
    report = simulate(Plan(seed=417868169725, workload="stored"))
    assert report.violation is None, report.violation


@pytest.mark.slow
def test_random_run_finishes_a_replay_that_began_without_members():
    """In this run, an empty node replays old commands alone, and then learns of another member."""
    report = simulate(Plan(seed=3071316430, workload="stored"))
    assert report.violation is None, report.violation
