"""A node never serves half of a restore, even if its machine commits the index before the rest."""

import asyncio
import errno
import json
import sqlite3

import pytest

from tests.state.stored.ledgers import play
from totora import ConfigurationError
from totora.raft.storage.file_names import RESTORING

NAMES = list("abcdef")


class Names:
    """Restores row by row, beginning with the index. interrupt: is called once, in the middle of a restore."""

    is_storage_failure = None
    snapshot_is_copy = True
    interrupt = None
    restore_count = 0

    def open(self, directory):
        self.db = sqlite3.connect(directory / "names.db", isolation_level=None)
        self.db.executescript(
            "PRAGMA synchronous = OFF; CREATE TABLE IF NOT EXISTS kv(key PRIMARY KEY, value)"
        )

    def close(self):
        self.db.close()

    def applied_index(self) -> int:
        return self.db.execute("SELECT coalesce(max(value), 0) FROM kv WHERE key = '#'").fetchone()[0]

    def apply(self, name: str, index: int) -> None:
        self.db.execute("REPLACE INTO kv VALUES ('#', ?), (?, 1)", (index, name))

    def query(self, _: None) -> list[str]:
        return [key for (key,) in self.db.execute("SELECT key FROM kv WHERE key != '#' ORDER BY key")]

    def snapshot(self):
        return iter([json.dumps(row).encode() for row in self.db.execute("SELECT * FROM kv ORDER BY key")])

    def restore(self, parts):
        self.restore_count += 1
        self.db.execute("DELETE FROM kv")
        for number, part in enumerate(parts):
            if number == 3 and (interrupt := Names.interrupt):
                Names.interrupt = None
                interrupt()
            self.db.execute("INSERT INTO kv VALUES (?, ?)", json.loads(part))


class IndexLast(Names):
    def snapshot(self):
        return reversed(list(super().snapshot()))


class Judging(Names):
    def is_storage_failure(self, error):
        return isinstance(error, BufferError)


@pytest.fixture(autouse=True)
def no_interruption(monkeypatch):
    monkeypatch.setattr(Names, "interrupt", None)


def raising(error):
    def interrupt():
        raise error

    return interrupt


async def interrupt_restore(world, occasion, interrupt, *, compacts=True):
    """Let a follower begin a restore, and return its host. `interrupt` takes that host, and returns what to call."""
    leader = await world.elected()
    host = next(each for each in world.hosts.values() if each is not leader)
    if occasion == "catch-up":
        await host.stop()
    for name in NAMES:
        await leader.running.apply(name)
        for each in world.hosts.values():
            if each.up and compacts:
                await each.running.query(None)
                await each.running.snapshot()
    if occasion == "start":
        await host.stop()
        host.machine_files.replace({})
    if occasion == "repair":
        await leader.running.apply("a")
    Names.interrupt = interrupt(host)
    work = host.running.repair(leader.id) if occasion == "repair" else asyncio.ensure_future(host.start())
    work.add_done_callback(lambda done: done.cancelled() or done.exception())
    await world.until(lambda: Names.interrupt is None)
    await world.sleep(5)
    return host


def remove_files(host, suffix):
    host.disk.fault = lambda *_: None  # Otherwise the disk of a host that is down refuses every change.
    for name in host.disk.list():
        if name.endswith(suffix):
            host.disk.remove(name)


def kill(host):
    return host.kill


def fill_disk(host):
    host.fail_next("expected")
    return raising(OSError(errno.ENOSPC, "No space left on device"))


def lose_power_with_half_written(host):
    def interrupt():
        host.kill()  # This keeps the files of the machine, as if it had synced each part.
        host.disk.crash(host.chance, "lost")

    return interrupt


def lose_power_after(operations):
    return lambda host: lambda: host.lose_power_after(operations)


ENDS = {
    "kill": kill,
    "full disk": fill_disk,
    "power within": lose_power_with_half_written,
    **{f"power {operations}": lose_power_after(operations) for operations in range(4)},
}


def check_whole_after(occasion, end, *, compacts=True):
    @play(Names, size=3)
    async def _(world, client):
        host = await interrupt_restore(world, occasion, end, compacts=compacts)
        host.cancel_power_loss()
        if not host.up:
            await host.start()
        assert await host.running.query(None) == NAMES
        await host.stop()
        await host.start()
        assert host.machine.restore_count == 0, "a finished restore is not repeated"


def test_start_repeats_a_restore_that_a_kill_has_interrupted():
    check_whole_after("start", kill)


@pytest.mark.slow
@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("occasion", ["start", "catch-up", "repair"])
def test_interrupted_restore_is_repeated(occasion, end):
    check_whole_after(occasion, ENDS[end])


@pytest.mark.slow
@pytest.mark.parametrize("end", ENDS)
def test_interrupted_repair_is_repeated_before_the_first_snapshot(end):
    check_whole_after("repair", ENDS[end], compacts=False)


@pytest.mark.slow
@pytest.mark.parametrize("machine", [Names, IndexLast])
def test_start_is_refused_if_the_snapshot_of_an_interrupted_restore_is_lost(machine):
    @play(machine, size=3)
    async def _(world, client):
        host = await interrupt_restore(world, "repair", kill, compacts=False)
        remove_files(host, ".checkpoint")
        for _ in range(2):
            with pytest.raises(ConfigurationError, match=f"was interrupted.*remove .*{RESTORING}"):
                await host.start()
        host.machine_files.replace({})
        remove_files(host, RESTORING)
        assert await (await host.start()).query(None) == NAMES


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "blames_release"), [(BufferError, False), (KeyError, True)])
def test_failure_of_the_storage_in_a_restore_blames_no_other_release(kind, blames_release):
    error = kind()

    def fail(host):
        host.fail_next("expected")
        return raising(error)

    @play(Judging, size=3)
    async def _(world, client):
        assert not (await interrupt_restore(world, "catch-up", fail)).up

    assert ("another release" in str(getattr(error, "__notes__", ""))) == blames_release
