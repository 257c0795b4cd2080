"""A snapshot shares the thread of a stored machine with its commands."""

import asyncio
from statistics import mode

import pytest

from tests.state.stored.ledgers import SavedLedger, make_backup, play
from totora.errors import SnapshotFailed
from totora.sim.env.clock import MS
from totora.state.replica.replica import Replica
from totora.state.stored.saver import StoredSaver

pytestmark = pytest.mark.slow


def spend(duration_ms):
    asyncio.get_running_loop().spend(duration_ms * MS)


class SlowSnapshot(SavedLedger):
    def snapshot(self):
        for _ in range(100):
            spend(1)
            yield b""


@pytest.mark.parametrize(("others_ms", "turn_ms"), [(0, 2), (10, 10), (50, 20)])
def test_turn_of_a_snapshot_is_long_only_beside_much_other_work(monkeypatch, others_ms, turn_ms):
    lengths, next_group = [], StoredSaver._next_group

    def after_other_work(*arguments):
        spend(others_ms)
        group = next_group(*arguments)
        lengths.append(len(group.pieces))
        return group

    monkeypatch.setattr(StoredSaver, "_next_group", after_other_work)

    @play(SlowSnapshot)
    async def _(world, client):
        await client.apply("a")
        await world.hosts[1].running.snapshot()

    assert turn_ms <= mode(lengths) <= turn_ms + 1


class LargeLedger(SavedLedger):
    """Commands continue during its snapshot, which takes a second."""

    def snapshot(self):
        return (spend(20) or b"" for _ in range(50))


@pytest.mark.parametrize("backup_count", [1, 3])
@pytest.mark.parametrize(
    ("snapshot_s", "pause_s"),
    [(0.01, 0.001), (0.4, 0.25), (1.5, 0.25), (6, 0.25)],
)
def test_backups_and_snapshots_do_not_starve_each_other(snapshot_s, pause_s, backup_count):
    @play(LargeLedger, snapshot_bytes=1 << 30, snapshot_s=snapshot_s)
    async def _(world, client):
        async def write():
            while True:
                await client.apply("a")
                await asyncio.sleep(pause_s)

        async def repeat_backups():
            snapshot_indexes = set()
            while len(snapshot_indexes) < 3:
                await make_backup(world)
                snapshot_indexes.add(world.hosts[1].running.status().snapshot_index)

        writing = asyncio.ensure_future(write())
        await asyncio.sleep(snapshot_s)
        async with asyncio.timeout(120):
            await asyncio.gather(*(repeat_backups() for _ in range(backup_count)))
        writing.cancel()


def test_requested_snapshot_follows_the_checkpoint_of_a_backup():
    @play(LargeLedger)
    async def _(world, client):
        node = world.hosts[1].running
        await client.apply("a")
        backup = asyncio.ensure_future(make_backup(world))
        await asyncio.sleep(0.3)
        await client.apply("b")
        index = node.status().commit_index
        await node.snapshot()
        assert backup.done()
        await backup
        assert node.status().snapshot_index >= index


def record_replicas(monkeypatch):
    replicas, initialize = [], Replica.__init__

    def record(replica, *arguments, **options):
        initialize(replica, *arguments, **options)
        replicas.append(replica)

    monkeypatch.setattr(Replica, "__init__", record)
    return replicas


def test_snapshot_waits_for_only_one_of_many_checkpoints(monkeypatch):
    replicas = record_replicas(monkeypatch)

    @play(LargeLedger)
    async def _(world, client):
        node, answers = world.hosts[1].running, []

        def request_another(checkpoint):
            answers.append(checkpoint)
            asyncio.get_running_loop().call_soon(replicas[0].checkpoints.request, 0, request_another)

        await client.apply("a")
        replicas[0].checkpoints.request(0, request_another)
        await asyncio.sleep(0.3)
        await node.snapshot()
        assert len(answers) == 1


def test_waiting_snapshot_fails_when_the_state_may_no_longer_be_saved(monkeypatch):
    replicas = record_replicas(monkeypatch)

    @play(LargeLedger)
    async def _(world, client):
        await client.apply("a")
        replicas[0].checkpoints.request(0, lambda checkpoint: None)
        await asyncio.sleep(0.3)
        snapshot = asyncio.ensure_future(world.hosts[1].running.snapshot())
        await asyncio.sleep(0.1)
        auditor = replicas[0].auditor
        may = auditor.may
        with monkeypatch.context() as patch:
            patch.setattr(auditor, "may", lambda right: right != "save" and may(right))
            replicas[0].context.saver.cancel()
            with pytest.raises(SnapshotFailed, match="being verified or repaired"):
                await snapshot
        await asyncio.sleep(2)
        await client.apply("b")
        backup = asyncio.ensure_future(make_backup(world))
        await asyncio.sleep(0.3)
        await world.hosts[1].running.snapshot()
        assert backup.done(), "the next snapshot must wait again"
        await backup
