"""A node takes a snapshot at its first start with another SQLite, so that a rebuild gives the rows that it had."""

import pytest

from tests.machinery import probe
from tests.machinery.sqlite_versions import NEW, OLD, versioned_start
from tests.sqlite.words import Words, add, words
from totora import Settings
from totora.sim import World
from totora.state.stored import engine_snapshot

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("then", ["nothing", "waiting", "crash", "going back"])
def test_rebuild_after_an_upgrade_gives_the_same_rows(monkeypatch, then):
    """then: what follows a snapshot that has failed."""
    start = versioned_start(monkeypatch)
    monkeypatch.setattr(engine_snapshot, "RETRY_NS", 10**10)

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
