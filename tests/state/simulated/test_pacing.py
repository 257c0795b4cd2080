"""Saving a state gives way to commands, unless somebody waits for it. All durations are simulated."""

import asyncio
from functools import partial
from itertools import count

import pytest

from tests.machinery import probe
from tests.state.stored.ledgers import make_backup
from totora import Client, Settings, SqliteMachine
from totora.raft.node.health.space import Space, SpaceSample
from totora.sim.env.clock import MS
from totora.sim.world import World
from totora.sqlite import store
from totora.state.apply.parts import Piece, StateParts
from totora.state.replica import pacing
from totora.state.replica.saver import SaveJob

pytestmark = pytest.mark.slow

STEP_BYTES = 256 << 10


class InMemory:
    total = 0

    def query(self, _: None) -> None:
        pass

    def apply(self, data: bytes) -> None:
        self.total += len(data)

    def snapshot(self):
        return [self.total.to_bytes(8)]

    def restore(self, parts):
        self.total = int.from_bytes(next(parts))


class InSqlite(SqliteMachine):
    tables = "CREATE TABLE sizes (size)"

    def query(self, _: None) -> None:
        pass

    def apply(self, data: bytes) -> None:
        self.db.execute("INSERT INTO sizes VALUES (?)", [len(data)])


both_kinds = pytest.mark.parametrize("kind", [InMemory, InSqlite])


@pytest.fixture(autouse=True)
def slow_saves(monkeypatch):
    """Each save needs 0.4 s of work."""
    pieces = StateParts.pieces

    def slow_pieces(self):
        for number, piece in enumerate(pieces(self)):
            yield piece
            for _ in range(0 if number else 100):
                asyncio.get_running_loop().spend(4 * MS)
                yield Piece(b"")

    monkeypatch.setattr(StateParts, "pieces", slow_pieces)


def saver_of(host):
    return probe.replica(host.running).context.saver


def play(kind, size=1, *, has_load=True):
    """The scenario gets the world, the leader, and the jobs of a regular snapshot that all nodes have just begun."""

    def run(scenario):
        async def load(world, node):
            while has_load:
                await node.apply(b"a")
                await world.sleep(0.01)

        async def whole(world):
            await world.start_all()
            leader = await world.elected()
            await world.sleep(3)
            await leader.running.apply(bytes(STEP_BYTES))
            writer = world.task(load(world, leader.running))
            savers = [saver_of(host) for host in world.hosts.values()]
            await world.until(lambda: all(each.is_busy for each in savers))
            await scenario(world, leader, [each._job for each in savers])
            writer.cancel()

        settings = Settings(segment_bytes=1 << 20, snapshot_bytes=STEP_BYTES)
        World(1, size=size, machine=kind, settings=settings).run(whole)

    return run


@both_kinds
@pytest.mark.parametrize("has_load", [False, True])
def test_only_a_node_with_commands_saves_slowly(kind, has_load):
    @play(kind, has_load=has_load)
    async def _(world, leader, jobs):
        await world.sleep(0.9)
        assert (jobs[0].snapshot is None) == has_load
        await world.until(lambda: jobs[0].snapshot, within_s=2)


async def compare(world, leader, monkeypatch):
    ports = world.client_ports(world.fork())
    async with Client(world.addresses, machine=type(leader.machine), ports=lambda: ports) as client:
        assert await client.compare(timeout_s=60) is None


async def fill_disk(world, leader, monkeypatch, left_bytes=0):
    """Leave just less than `left_bytes`, besides the room for the snapshot and the log."""
    sample = SpaceSample(free_bytes=STEP_BYTES + left_bytes - 1, needed_bytes=STEP_BYTES)
    monkeypatch.setattr(Space, "sample", property(lambda _: sample), raising=False)


URGENCIES = {
    "operator": lambda world, leader, _: leader.running.snapshot(),
    "backup": lambda world, *_: make_backup(world),
    "comparison": compare,
    "next snapshot": lambda world, leader, _: leader.running.apply(bytes(STEP_BYTES)),
    "disk": fill_disk,
    "no room for the WAL": partial(fill_disk, left_bytes=store.WAL_BYTES_MAX),
}


@both_kinds
@pytest.mark.parametrize("urgency", URGENCIES)
def test_awaited_save_rests_no_more(kind, urgency, monkeypatch):
    @play(kind, 2 if urgency == "comparison" else 1)
    async def _(world, leader, jobs):
        await world.until(lambda: all(job.rested_ns for job in jobs))
        waiter = asyncio.ensure_future(URGENCIES[urgency](world, leader, monkeypatch))
        await world.until(lambda: all(job.snapshot for job in jobs))
        assert max(job.rested_ns for job in jobs) < 400 * MS, "a paced one rests for over 0.8 s"
        await waiter


@both_kinds
def test_replacement_of_a_file_that_a_follower_cannot_get_does_not_rest(kind):
    @play(kind)
    async def _(world, leader, jobs):
        lost = await world.until(lambda: jobs[0].snapshot)
        probe.replica(leader.running).context.engine.snapshot_lost(lost)
        job = await world.until(lambda: saver_of(leader)._job)
        await world.until(lambda: job.snapshot)
        assert not job.rested_ns


@both_kinds
def test_pacing_leaves_out_no_snapshot(kind):
    @play(kind, has_load=False)
    async def _(world, leader, jobs):
        writes = []
        for _ in range(80):  # A snapshot is due each second, and a paced one would take longer.
            writes.append(leader.running.apply(bytes(STEP_BYTES // 20)))
            await world.sleep(0.05)
        await asyncio.gather(*writes)
        await world.sleep(2)
        assert jobs[0].rested_ns
        assert sum(event == "snapshotted" for *_, event, _ in world.log) == 5


def test_pacing_ends_at_half_of_the_limit_of_the_wal(monkeypatch):
    @play(InSqlite)
    async def _(world, leader, jobs):
        await world.until(lambda: jobs[0].rested_ns)
        file = leader.machine.__totora_file__()
        half_bytes = file.wal_bytes + 50_000
        monkeypatch.setattr(store, "WAL_BYTES_MAX", 2 * half_bytes)
        await world.until(lambda: file.wal_bytes > half_bytes)
        assert not jobs[0].is_read
        rested_ns = jobs[0].rested_ns
        await world.until(lambda: jobs[0].snapshot)
        assert jobs[0].rested_ns == rested_ns


def test_snapshots_cannot_cancel_paced_comparisons_for_ever():
    @play(InSqlite)
    async def _(world, leader, jobs):
        saver, applier = saver_of(leader), probe.replica(leader.running).context.applier
        for attempt in count():
            await world.until(lambda: not saver.is_busy)
            job = SaveJob(None, lambda _: None)
            applier.at(0, lambda job=job: saver.start(job))
            await world.sleep(0.9)
            if job.checksums:
                break
            assert attempt < pacing.DISPLACED_MAX
            await leader.running.apply(bytes(STEP_BYTES))
        assert attempt > 0
        assert saver.pacing.gives_way()
