"""Tests repairs, backups and local failures with real nodes."""

import asyncio
import errno
import sqlite3
import subprocess
import sys
from contextlib import AsyncExitStack, closing
from dataclasses import replace

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.classes.upgrades.bookings import release
from tests.machinery.backups import NOW_NS, copied, restored
from tests.machinery.nodes import QUICK
from totora import Client, CommandFailed, LocalFailure, Node, RaftError, ReplayMismatch
from totora.monitoring.health import Readiness
from totora.raft.system.local_failures import is_local
from totora.state.replica.evidence import checksum_writer


@pytest.mark.slow
def test_quarantine_and_repair(monkeypatch):
    monkeypatch.setattr(checksum_writer, "UNWRITTEN_MAX", 1)

    async def scenario():
        addresses = free_addresses(3)
        objects = {id: release()() for id in addresses}
        objects[1].skew = 1
        async with AsyncExitStack() as stack:
            nodes = [
                Node(id, addresses, objects=[objects[id]], settings=QUICK, data_dir=":memory:")
                for id in addresses
            ]
            for node in nodes:
                await stack.enter_async_context(node)
            await objects[2].book(8)
            await eventually("it is quarantined", lambda: nodes[0].status().quarantined)
            assert await Readiness(nodes[0]).check() is not None
            metrics = {metric.name: metric.samples for metric in nodes[0].metrics()}
            assert metrics["totora_diverged"][0].value == metrics["totora_quarantined"][0].value == 1

            async with Client(addresses, objects=[remote := release()()], settings=QUICK):
                assert await remote.book(1) == 9
            async with Client(addresses, objects=[remote := release()()], settings=QUICK):
                assert await remote.all() == [8, 1]

            arguments = ["--id=1", "--nodes=1={}:{}".format(*addresses[1])]
            output = await asyncio.to_thread(
                subprocess.check_output, [sys.executable, "-m", "totora.cli", "repair", *arguments]
            )
            assert b"node 1 has the state of node" in output
            assert await objects[1].all() == [8, 1]

    run(scenario())


@pytest.mark.slow
def test_later_release_restores_a_backup(tmp_path):
    async def scenario():
        addresses = free_addresses(1)
        async with Node(
            1, addresses, objects=[old := release()()], data_dir=tmp_path / "old", settings=QUICK
        ):
            await old.reserve(8)
            await copied(addresses, tmp_path)
        data = restored(tmp_path, 1, addresses[1], "new", NOW_NS)
        async with Node(1, addresses, objects=[new := release(4)()], data_dir=data, settings=QUICK) as node:
            assert await new.all() == [8]
            assert node.status().first_index == 1

    run(scenario())


def adder(factor=1, error=None):
    """A state machine without snapshots."""

    class Adder:
        total = 0

        def apply(self, number: int) -> int:
            if not number:
                raise error
            self.total += factor * number
            return self.total

        def query(self, _: None) -> int:
            return self.total

    return Adder()


def test_results_are_recorded_at_a_clean_stop(tmp_path):
    async def scenario():
        addresses = free_addresses(1)
        async with Node(1, addresses, machine=adder(), data_dir=tmp_path, settings=QUICK) as node:
            await node.apply(3)
        with pytest.raises(ReplayMismatch, match="entry 2"):
            await Node(1, addresses, machine=adder(2), data_dir=tmp_path, settings=QUICK).start()

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(
    "error",
    [MemoryError(), OSError(errno.ENOSPC, "full"), LocalFailure("no database"), asyncio.CancelledError()],
)
def test_local_failure_stops_the_node_and_can_be_skipped(error, tmp_path, caplog):
    async def scenario():
        addresses = free_addresses(1)
        async with Node(1, addresses, machine=adder(1, error), data_dir=tmp_path, settings=QUICK) as node:
            await node.apply(3)
            with pytest.raises(RaftError) as raised:
                await node.apply(0)
            assert not isinstance(raised.value, CommandFailed)
            cause = await node.stopped()
            assert error in (cause, cause.__cause__)
        (failure,) = (record.fields for record in caplog.records if record.event == "local_failure")
        assert failure["command"] == "int"
        settings = replace(QUICK, skip_entries=(failure["index"],))
        async with Node(1, addresses, machine=adder(1, error), data_dir=tmp_path, settings=settings) as node:
            assert await node.apply(4) == 7

    run(scenario())


def restoring(restore, factor=1):
    """A state machine with this `restore`, whose snapshot fails for a negative total."""

    class Saved(type(adder(factor))):
        def snapshot(self):
            return iter([bytes([self.total])])

    Saved.restore = restore
    return Saved()


async def add_once(machine, addresses, path, number, *, compacts=False):
    async with Node(1, addresses, machine=machine, data_dir=path, settings=QUICK) as node:
        total = await node.apply(number)
        if compacts:
            await node.snapshot()
        return total


def fail_at_once(self, parts):
    raise NotImplementedError


def fail_halfway(self, parts):
    (self.total,) = next(parts)
    assert self.total < 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("restore", "compacts"), [(fail_at_once, False), (fail_halfway, False), (fail_halfway, True)]
)
def test_failing_restore_executes_the_log(restore, compacts, tmp_path):
    where = free_addresses(1), tmp_path
    run(add_once(restoring(restore), *where, 1, compacts=compacts))
    assert [run(add_once(restoring(restore), *where, 3)) for _ in range(3)] == [4, 7, 10]


@pytest.mark.slow
def test_replay_begins_after_the_commands_of_another_program(tmp_path):
    where = free_addresses(1), tmp_path
    run(add_once(restoring(fail_halfway), *where, 1))
    assert [run(add_once(restoring(fail_halfway, 2), *where, 1)) for _ in range(3)] == [3, 5, 7]


@pytest.mark.slow
def test_incomplete_restore_loses_nothing(tmp_path):
    where = free_addresses(1), tmp_path
    assert [run(add_once(restoring(lambda self, parts: None), *where, 3)) for _ in range(3)] == [3, 6, 9]


@pytest.mark.slow
def test_failing_restore_after_a_different_replay(tmp_path, caplog):
    def restart(restore, path):
        run(add_once(restoring(restore), addresses := free_addresses(1), path, 3))
        (machine := restoring(restore)).total = 10
        return run(add_once(machine, addresses, path, 4))

    assert restart(fail_at_once, tmp_path / "intact") == 17
    assert "cannot restore its own checkpoint" in caplog.text
    with pytest.raises(AssertionError, match=r"\*\.checkpoint elsewhere"):
        restart(fail_halfway, tmp_path / "changed")


def test_results_are_recorded_if_the_last_checkpoint_fails(tmp_path):
    where = free_addresses(1), tmp_path
    run(add_once(restoring(fail_at_once), *where, -1))
    with pytest.raises(ReplayMismatch, match="entry 2"):
        run(add_once(restoring(fail_at_once, 2), *where, 1))


def test_which_errors_are_local():
    with closing(sqlite3.connect(":memory:")) as database, pytest.raises(sqlite3.OperationalError) as full:
        database.executescript("pragma max_page_count = 1; create table t (x)")
    wrapped = ValueError()
    wrapped.__cause__ = full.value
    assert is_local(wrapped, 4)
    while_handling = ValueError()
    while_handling.__context__ = full.value
    assert is_local(while_handling, 4)
    assert not is_local(while_handling, 4, outer=full.value)
    assert not is_local(PermissionError(errno.EACCES, "no"), 4)
    assert not is_local(OSError(errno.ENOSPC, "full"), 3), "old entries keep their effect"
