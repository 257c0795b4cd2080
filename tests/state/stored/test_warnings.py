"""Mistakes of a stored machine or of its callers that give a warning, and stop no node."""

import asyncio
import errno
import sqlite3

import pytest

from tests.state.stored.ledgers import SavedLedger, play
from totora import LocalFailure, QueryFailed


def events(world, name):
    return [fields for _, _, event, fields in world.log if event == name]


def sqlite_error(name):
    error = sqlite3.DatabaseError(name)
    error.sqlite_errorname = name
    return error


def with_failing_query(error, judge):
    class Failing(SavedLedger):
        def query(self, _: None) -> list[str]:
            raise error

        def is_storage_failure(self, error):
            return judge(error)

    return Failing


def test_error_that_only_the_machine_calls_a_failure_fails_the_query_and_is_logged_once():
    @play(with_failing_query(BufferError("empty key"), lambda _: True), size=3)
    async def _(world, client):
        assert await client.apply("a") == 1
        for caller in 2 * [client, *(host.running for host in world.hosts.values())]:
            with pytest.raises(QueryFailed, match="empty key"):
                await caller.query(None)
        logged = events(world, "query_may_show_damage")
        assert sorted(fields["node"] for fields in logged) == [1, 2, 3]
        assert "empty key" in logged[0]["cause"]
        assert await client.apply("b") == 2


@pytest.mark.parametrize(
    ("error", "judge"),
    [
        pytest.param(sqlite_error("SQLITE_CORRUPT_VTAB"), lambda _: False, id="excused"),
        pytest.param(KeyError(), lambda error: error.errno == errno.EIO, id="the method fails"),
        pytest.param(OSError(errno.EMFILE, "Too many open files"), lambda _: True, id="shortage"),
    ],
)
def test_other_error_only_fails_the_query(error, judge):
    @play(with_failing_query(error, judge))
    async def _(world, client):
        with pytest.raises(QueryFailed):
            await client.query(None)
        assert await client.apply("a") == 1
        assert not events(world, "query_may_show_damage")


@pytest.mark.parametrize(
    ("error", "verdict"),
    [
        (LocalFailure("a damaged page"), False),
        (OSError(errno.EIO, "Input/output error"), False),
        (sqlite_error("SQLITE_CORRUPT"), True),
    ],
    ids=str,
)
def test_evidence_of_damage_in_a_query_stops_the_node(error, verdict):
    @play(with_failing_query(error, lambda _: verdict))
    async def _(world, client):
        host = world.hosts[1]
        node = host.running
        host.fail_next("expected")
        await asyncio.gather(node.query(None), return_exceptions=True)
        assert await node.stopped() is error


class Slow(SavedLedger):
    """pause: is called for each part of a snapshot."""

    def pause(self):
        pass

    def snapshot(self):
        return self.slowly(super().snapshot())

    def slowly(self, parts):
        for part in parts:
            self.pause()
            yield part


class Yielding(Slow):
    def snapshot(self):
        yield from super().snapshot()


@pytest.mark.parametrize(
    ("machine", "part_s", "count"), [(Yielding, 0.5, 1), (Yielding, 0.1, 0), (Slow, 0.5, 0)]
)
def test_yield_in_snapshot_is_named_once_if_commands_wait_long(machine, part_s, count):
    @play(machine)
    async def _(world, client):
        host = world.hosts[1]

        def pause():
            host.command_ns = round(part_s * 1e9)
            host.spend_command_time()
            host.command_ns = 0

        host.machine.pause = pause
        for _ in range(2):
            for name in "abc":
                await client.apply(name)
            await host.running.snapshot(timeout_s=60)
        assert len(events(world, "snapshot_blocks")) == count
