"""A node takes a snapshot at its first start with another SQLite, so that a rebuild gives the rows that it had."""

import pytest

from tests.machinery import probe
from tests.machinery.sqlite_versions import NEW, OLD, versioned_start
from tests.sqlite.machines import without_stored_values
from tests.sqlite.words import Words, add, start_all, words
from totora import ConfigurationError, Settings, query
from totora.sim import World
from totora.state.replica.saving import own_snapshot

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("then", ["nothing", "waiting", "crash", "going back"])
def test_rebuild_after_an_upgrade_gives_the_same_rows(monkeypatch, then):
    """then: what follows a snapshot that has failed."""
    start = versioned_start(monkeypatch)
    monkeypatch.setattr(own_snapshot, "RETRY_NS", 10**10)

    def fail(_):
        raise ValueError("no snapshot")

    async def scenario(world):
        host, expected = world.hosts[1], []

        async def run_with(minor):
            await start(host, minor)
            await world.sleep(3)
            await add(host, "minor() || ''")
            expected.append(str(minor))

        def count(event):
            return sum(each == event for _, _, each, _ in world.log)

        for _ in range(2):
            await run_with(OLD)
            # The remedy for this is a rebuild, so it must not prevent the snapshot.
            probe.replica(host.running).auditor.audit.record_check("an index is damaged", lambda: None)
            await host.stop()
        assert count("snapshotted") == 0
        last = OLD if then == "going back" else NEW
        if then != "nothing":
            with monkeypatch.context() as patch:
                patch.setattr(Words, "snapshot", fail)
                await run_with(NEW)
            assert (count("snapshot_failed"), count("snapshotted")) == (1, 0)
            if then == "waiting":
                await world.until(lambda: count("snapshotted"))
                await world.sleep(2)
            if then == "crash":
                host.kill()
            else:
                await host.stop()
        for _ in range(2):
            await run_with(last)
            await host.stop()
        assert count("snapshotted") == 1
        host.machine_files.replace({})
        await run_with(last)
        assert await words(host) == expected

    World(1, size=1, machine=Words, settings=Settings(heartbeat_s=0.3)).run(scenario)


class Generated(Words):
    tables = "CREATE TABLE words (word, computed_by AS (minor()) STORED)"

    @query
    def minors(self) -> list[int]:
        return [minor for (minor,) in self.db.execute("SELECT computed_by FROM words")]


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("loss", ["before the start", "after a stop"])
def test_new_sqlite_gives_no_caller_other_generated_values_from_an_old_snapshot(monkeypatch, loss, size):
    """Every snapshot here is like those of release 0.18.0, also the one that follows the change of SQLite.

    loss: when node 1 loses its file, counted from its start with the new SQLite. `test_old_snapshots.py` has the loss
        while it runs.
    """
    start, snapshot = versioned_start(monkeypatch), Generated.snapshot
    monkeypatch.setattr(Generated, "snapshot", lambda self: without_stored_values(snapshot(self)))

    async def scenario(world):
        host = world.hosts[1]
        await start_all(world, start, [OLD] * size)
        await add(host, "1")
        assert await host.machine.minors() == [OLD]
        await host.running.snapshot()
        await host.stop()
        if loss != "before the start":
            await start(host, NEW)
            await world.sleep(3)
        if host.up:
            await host.stop()
        host.machine_files.replace({})
        with pytest.raises(ConfigurationError, match="stored generated columns"):
            await start(host, NEW)

    World(1, size=size, machine=Generated, settings=Settings(heartbeat_s=0.3)).run(scenario)
