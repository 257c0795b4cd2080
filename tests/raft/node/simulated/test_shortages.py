"""Tests of full disks and of processes without free file descriptors. A node stops only if a write needs the missing resource."""

import pytest

from tests.raft.node.simulated.snapshot_runs import VALUE, events, fill, play, settled
from totora import Settings
from totora.errors import RaftError, Unavailable
from totora.raft.core import log
from totora.sim.workloads.key_value import Put
from totora.sim.world import World

pytestmark = pytest.mark.slow

SETTINGS = Settings(segment_bytes=64 << 10, snapshot_bytes=256 << 10)


def test_snapshots_that_fit_on_no_disk_stop_no_node() -> None:
    """All nodes take snapshots at the same indexes, so all disks are full at the same time.

    The log continues in the remaining space.
    """

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected()
        rng = world.fork()
        leader = await world.until(world.leader)
        for number in range(60):
            text = rng.randbytes(10_000).hex()
            await leader.running.apply(Put(f"large {number}", text))
        await fill(world, 20)
        await settled(world)
        for host in world.hosts.values():
            newest = max(len(inode.data) for name, inode in host.disk.names.items() if "snap" in name)
            host.fill_disk(newest // 2)
        for number in range(30):
            for call in [leader.running.apply(Put(f"small {n}", f"{number} {VALUE}")) for n in range(16)]:
                await call
        await settled(world)
        for host in world.hosts.values():
            assert events(world, host, "snapshot_failed")
            assert host.up
        await world.stop_all()

    play(scenario, SETTINGS)


def test_full_disk_warns_once_and_runs_until_write_fails() -> None:
    async def scenario(world: World) -> None:
        host = world.hosts[1]
        await host.start()
        await world.until(world.leader)

        async def write(times: int) -> None:
            for _ in range(times):
                await host.running.propose(VALUE)

        host.fill_disk(1_000)
        while not events(world, host, "disk_short"):
            await write(1)
        for _ in range(3):
            await world.sleep(2)
            await write(1)
        (short,) = events(world, host, "disk_short")
        assert "reserve: no space left: free at least" in short["cause"]
        host.disk.capacity_bytes = None
        await world.sleep(2)
        await write(200)
        host.fill_disk(1_000)
        with pytest.raises(RaftError, match="the node"):
            await write(500)
        assert len(events(world, host, "disk_short")) == 2
        (failed,) = events(world, host, "failed")
        assert failed["cause"].endswith("and start the node again")

    play(scenario, SETTINGS, size=1, machine=lambda: None, entry_type=str)


@pytest.fixture
def short_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep only the latest entries in memory, so that all others are read from disk."""
    monkeypatch.setattr(log, "TAIL_BYTES_MAX", 10_000)


@pytest.mark.usefixtures("short_memory")
def test_reads_resume_after_descriptor_shortage() -> None:
    """A disconnected follower needs the entries, a user requests them, and the state machine of the follower applies them."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        away = next(host for host in world.hosts.values() if host is not leader)
        away.kill()
        for number in range(100):
            await leader.running.propose(f"{number} {VALUE}")
        leader.take_descriptors()
        await away.start()
        asked = leader.running.index_range(2, 3)
        await world.sleep(8)
        with pytest.raises(Unavailable, match="no file descriptor is left"):
            await asked
        assert len(events(world, leader, "disk_short")) == 1
        assert away.running.status().last_index < leader.running.status().last_index
        leader.take_descriptors(back=True)
        await world.until(
            lambda: away.running.status().commit_index == leader.running.status().commit_index, within_s=20
        )
        assert [entry.index for entry in await leader.running.index_range(2, 3)] == [2, 3]
        await world.stop_all()

    play(scenario, Settings(segment_bytes=1 << 20), machine=lambda: None, entry_type=str)


@pytest.mark.usefixtures("short_memory")
def test_node_that_lacks_descriptors_stops_cleanly() -> None:
    """Reads in progress get an outcome."""

    async def scenario(world: World) -> None:
        host = world.hosts[1]
        await host.start()
        await world.until(world.leader)
        for number in range(100):
            await host.running.propose(f"{number} {VALUE}")
        host.take_descriptors()
        asked = host.running.index_range(2, 3)
        await world.sleep(0.5)
        await host.stop()
        with pytest.raises(Unavailable, match="no file descriptor is left"):
            await asked

    play(scenario, Settings(segment_bytes=1 << 20), size=1, machine=lambda: None, entry_type=str)
