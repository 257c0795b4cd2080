"""A failure inside a machine's database loses no acknowledged command and no result, whatever it does to the transaction."""

import asyncio
import itertools
import sqlite3
from contextlib import closing, contextmanager

import pytest
from msgspec import msgpack

from tests.state.stored.ledgers import FullLedger, play
from totora import CommandFailed, ConfigurationError, Node, Service
from totora.raft.wire.results import Results, split_results
from totora.rules import RULES
from totora.sim import Cluster, check_stored_machine
from totora.state.stored.data import Commands, Run, StoredData


class RollsBack(FullLedger):
    """A repeated name ends the whole transaction, as with `ON CONFLICT ROLLBACK`."""

    has_savepoints = False

    def apply(self, name: str, index: int) -> int:
        if name in self.query(None):
            self.fail(index)
            raise sqlite3.IntegrityError(name)
        return super().apply(name, index)

    def fail(self, index):
        self.db.execute("ROLLBACK")


class Aborts(RollsBack):
    """A repeated name makes all further writes of the transaction fail, as in DuckDB."""

    def fail(self, index):
        super().fail(index)
        self.db.execute("PRAGMA query_only = ON")

    @contextmanager
    def transaction(self):
        with super().transaction():
            yield
        self.db.execute("PRAGMA query_only = OFF")


class StoresFailedIndex(RollsBack):
    """A failed command stores its index, so it is not executed again after a crash."""

    def fail(self, index):
        self.db.execute("REPLACE INTO failed VALUES (1, ?)", (index,))

    def open(self, directory):
        super().open(directory)
        self.db.execute("CREATE TABLE IF NOT EXISTS failed(id PRIMARY KEY, at)")

    def applied_index(self) -> int:
        (failed,) = self.db.execute("SELECT coalesce(max(at), 0) FROM failed").fetchone()
        return max(failed, super().applied_index())


KINDS = [RollsBack, Aborts, StoresFailedIndex]
NAMES = ["a", "b", "a", "c", "c"]
RESULTS = [1, 2, "failed", 3, "failed"]


def results_of(outcomes):
    return [
        "failed" if isinstance(each, CommandFailed) else msgpack.decode(msgpack.encode(each))
        for each in outcomes
    ]


@pytest.mark.parametrize("delay_ms", [0, 400])
@pytest.mark.parametrize("kind", KINDS)
def test_failed_statement_undoes_no_other_command(kind, delay_ms):
    @play(kind)
    async def _(world, client):
        host = world.hosts[1]
        host.machine_delay_ns = delay_ms * 10**6
        outcomes = await asyncio.gather(*map(host.running.apply, NAMES), return_exceptions=True)
        assert results_of(outcomes) == RESULTS
        assert await client.query(None) == ["a", "b", "c"]


@pytest.mark.parametrize(("has_savepoints", "count"), [(False, 3), (True, 1)])
def test_commands_share_a_transaction_only_with_savepoints(has_savepoints, count):
    @play(type("Subject", (FullLedger,), {"has_savepoints": has_savepoints}))
    async def _(world, client):
        host = world.hosts[1]
        await asyncio.gather(*map(host.running.apply, "abc"))
        assert host.machine.calls.count("begin") == count


class Crash(BaseException):
    pass


@pytest.mark.parametrize("gains_savepoints", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_crash_before_any_keep_results_loses_no_result(kind, gains_savepoints, tmp_path):
    def execute(machine, directory):
        data = StoredData(machine)
        data.open(directory)
        with closing(data):
            count = data.applied_index()
            if count < len(NAMES):
                data.execute(Run([Commands(count + 1, NAMES[count:], is_whole=not count)], RULES))
            return results_of(data.recall(1, len(NAMES)) or ())

    class Crashing(kind):
        def keep_results(self, index, data):
            self.calls.append("keep")
            if self.calls.count("keep") == crash_at:
                raise Crash
            super().keep_results(index, data)

    class Sharing(StoresFailedIndex):
        has_savepoints = True

    for crash_at in itertools.count(1):
        (directory := tmp_path / str(crash_at)).mkdir()
        try:
            assert execute(Crashing(), directory) == RESULTS
            break
        except Crash:
            assert execute(Sharing() if gains_savepoints else kind(), directory) == RESULTS
    assert crash_at > len(NAMES)


@pytest.mark.parametrize(("names", "expected"), [(["a"], [1]), (["a", "b"], [])])
def test_release_0_17_reads_all_results_of_a_batch_or_none(names, expected, tmp_path):
    """It decodes what is kept under the first index of a batch as `Results`, and takes no result for an unknown outcome."""
    data = StoredData(machine := RollsBack())
    data.open(tmp_path)
    with closing(data):
        data.execute(Run([Commands(1, names)], RULES))
        assert results_of(split_results(msgpack.decode(machine.kept_results(1), type=Results))) == expected


def test_failure_to_keep_the_result_of_a_successful_command_undoes_it(tmp_path):
    class Full(RollsBack):
        def keep_results(self, index, data):
            raise sqlite3.OperationalError("database or disk is full")

    data = StoredData(Full())
    data.open(tmp_path)
    with closing(data):
        with pytest.raises(sqlite3.OperationalError):
            data.execute(Run([Commands(1, ["a"])], RULES))
        assert data.applied_index() == 0


class Undeclared:
    def open(self, directory): ...
    def applied_index(self) -> int: ...
    def apply(self, name: str, index: int) -> None: ...
    def query(self, _: None) -> None: ...


def in_simulator():
    with Cluster(1, machine=Undeclared) as cluster:
        cluster.start()


def in_testing():
    with Service(machine=Undeclared).testing():
        pass


@pytest.mark.parametrize(
    "use",
    [
        lambda: Node(1, {1: ("127.0.0.1", 1)}, machine=Undeclared(), data_dir=":memory:"),
        lambda: check_stored_machine(Undeclared, ["a"], [None]),
        in_simulator,
        in_testing,
    ],
    ids=["node", "check", "simulator", "testing"],
)
def test_machine_must_say_which_errors_are_failures_of_its_storage(use):
    with pytest.raises(ConfigurationError, match="`is_storage_failure = None`"):
        use()
