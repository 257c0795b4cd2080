"""Tests backups of a running cluster from any node, also while the log is compacted, and nodes that start from them."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.machinery import probe
from tests.machinery.backups import copied, restored
from tests.machinery.nodes import QUICK, running
from totora import Address, Client, ConfigurationError, Node, NodeId, Settings, StorageError, Unavailable
from totora.offline import download as copying
from totora.offline.backup import BackupContents, BackupWriter, Details
from totora.raft.core.batch import Batch
from totora.raft.system.disk import RealDisk
from totora.sim.workloads.key_value import Append, Command, Get, KeyValue, Put

pytestmark = pytest.mark.slow


def left_in(folder: Path) -> list[Path]:
    return list(folder.glob("backup*"))


@asynccontextmanager
async def machines(
    nodes: dict[NodeId, Address], folder: Path, settings: Settings = QUICK
) -> AsyncGenerator[list[Node[Command, Any, Get, Any]]]:
    started = [
        Node(id, nodes, entry_type=Command, machine=KeyValue(), data_dir=folder / str(id), settings=settings)
        for id in nodes
    ]
    for node in started:
        await node.start()
    try:
        yield started
    finally:
        for node in started:
            await node.stop()


async def wait_for_compaction(node: Node[str]) -> None:
    """Wait until the node has stored all entries, and finished the snapshot that they have caused."""
    last, snapshots = await node.read_index(), probe.snapshots(node)
    await eventually("it is idle", lambda: node.status().durable_index >= last and not snapshots.taking)


@pytest.mark.parametrize("keep_bytes", [None, 20_000])
def test_restore_log_backup_and_add_members(keep_bytes: int | None, tmp_path: Path) -> None:
    """Without a state machine, the backup contains all entries that the node has, with and without compaction.

    The log is so long that a new node receives it in several messages.
    """
    nodes, new_addresses = free_addresses(3), free_addresses(2)
    settings = replace(QUICK, snapshot_bytes=keep_bytes)

    async def scenario() -> None:
        async with running(nodes, tmp_path, settings=settings) as members:
            for n in range(60):
                await members[1].append([f"{n} {k} " + "x" * 900 for k in range(10)])
                # A slow snapshot or a lagging follower would change where the logs begin.
                await asyncio.gather(*map(wait_for_compaction, members.values()))
            for id, member in members.items():
                report = await copied({id: nodes[id]}, tmp_path)
                last = await member.read_index()
                assert report.details.node_id == id
                assert report.details.index == last
                assert report.details.first_index == member.status().first_index
                (tmp_path / "backup").rename(tmp_path / f"backup-{id}")
            first_index = members[2].status().first_index
            assert (first_index > 2) == (keep_bytes is not None)
            entries = [entry async for entry in members[2].entries(first_index)]
        (tmp_path / "backup-2").rename(tmp_path / "backup")
        data = restored(tmp_path, 1, new_addresses[1])
        joins = {2: new_addresses[2], 1: new_addresses[1]}
        async with (
            Node(1, {1: new_addresses[1]}, entry_type=str, data_dir=data, settings=settings) as first,
            Node(
                2, joins, entry_type=str, data_dir=tmp_path / "joined", settings=settings, join=True
            ) as joined,
        ):
            assert [entry async for entry in first.entries()] == entries
            await first.members.add(2, new_addresses[2], timeout_s=30.0)
            assert [entry async for entry in joined.entries()] == entries
            await joined.propose("and on")
            assert first.status().cluster_id == joined.status().cluster_id

    run(scenario())


def test_backup_includes_state_and_sessions(tmp_path: Path) -> None:
    """The backup contains the newest snapshot and the entries after it. A new node also receives the state."""
    nodes, new_addresses = free_addresses(3), free_addresses(2)

    async def scenario() -> None:
        async with machines(nodes, tmp_path) as (first, second, third):
            for n in range(50):
                await first.apply(Put(f"key {n}", n))
            await second.snapshot()
            await third.apply(Append("text", "behind"))
            report = await copied({2: nodes[2]}, tmp_path)
            assert report.details.snapshot is not None
            assert report.entries >= 1
            assert len(list(report.summary.sessions)) == 2
        data = restored(tmp_path, 1, new_addresses[1])
        async with (
            Node(1, {1: new_addresses[1]}, entry_type=Command, machine=KeyValue(), data_dir=data) as node,
            Node(
                2,
                {1: new_addresses[1], 2: new_addresses[2]},
                entry_type=Command,
                machine=KeyValue(),
                data_dir=tmp_path / "joined",
                join=True,
            ) as joined,
        ):
            await node.members.add(2, new_addresses[2], timeout_s=30.0)
            for each in (node, joined):
                assert await each.query(Get("key 7")) == 7
                assert await each.query(Get("text")) == "behind"

    run(scenario())


def test_backup_includes_acknowledged_entries(tmp_path: Path) -> None:
    """This also applies to a follower, which confirms its read index with the leader, and while others append entries."""
    nodes = free_addresses(3)

    async def scenario() -> None:
        async with running(nodes, tmp_path) as members, Client(nodes, entry_type=str) as client:
            going = True

            async def append() -> None:
                while going:
                    await client.propose("meanwhile")

            appending = asyncio.ensure_future(append())
            for id in nodes:
                acknowledged = (await members[1].propose("before")).index
                report = await copied({id: nodes[id]}, tmp_path)
                assert report.details.index >= acknowledged
                (tmp_path / "backup").unlink()
            going = False
            await appending

    run(scenario())


class Watched(BackupWriter):
    """A writer that calls `happens` after each piece and batch."""

    def __init__(self, disk: RealDisk, details: Details, happens: Callable[[], None]) -> None:
        super().__init__(disk, "backup", details)
        self._happens = happens

    def write_piece(self, data: bytes) -> None:
        super().write_piece(data)
        self._happens()

    def write_batch(self, batch: Batch) -> None:
        super().write_batch(batch)
        self._happens()


def test_backup_restarts_when_snapshot_is_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node replaces the snapshot while it is copied. The backup then starts again with the newer one."""
    nodes = free_addresses(1)
    monkeypatch.setattr(copying, "PIECE_BYTES", 100)
    loops: list[asyncio.AbstractEventLoop] = []
    begun: list[Details] = []

    async def scenario() -> None:
        loops.append(asyncio.get_running_loop())
        async with machines(nodes, tmp_path) as (node,):
            for n in range(50):
                await node.apply(Put(f"key {n}", n))
            await node.snapshot()

            async def move_on() -> None:
                for n in range(3):
                    await node.apply(Put(f"later {n}", n))
                    await node.snapshot()

            def happens() -> None:
                if len(begun) == 1:
                    asyncio.run_coroutine_threadsafe(move_on(), loops[0]).result(HANG_S)

            def begin(details: Details) -> BackupWriter:
                begun.append(details)
                return Watched(RealDisk(str(tmp_path)), details, happens)

            report = await copied(nodes, tmp_path, begin)
            assert len(begun) == 2
            first, second = (details.snapshot for details in begun)
            assert first is not None
            assert second is not None
            assert first.last_included_index < second.last_included_index <= report.details.index

    run(scenario())


def test_backup_restarts_are_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = free_addresses(1)
    monkeypatch.setattr(copying, "RESTARTS_MAX", 2)
    monkeypatch.setattr(copying, "PIECE_BYTES", 100)

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        async with machines(nodes, tmp_path) as (node,):
            await node.apply(Put("key", 1))
            await node.snapshot()

            async def move_on() -> None:
                for n in range(3):
                    await node.apply(Put(f"later {n}", n))
                    await node.snapshot()

            def happens() -> None:
                asyncio.run_coroutine_threadsafe(move_on(), loop).result(HANG_S)

            def begin(details: Details) -> BackupWriter:
                return Watched(RealDisk(str(tmp_path)), details, happens)

            with pytest.raises(Unavailable, match="replaces its snapshots faster"):
                await copied(nodes, tmp_path, begin)
            assert not left_in(tmp_path)

    run(scenario())


@pytest.mark.usefixtures("founded_by_a_majority")
def test_backup_skips_unreachable_node(tmp_path: Path) -> None:
    """If no node answers, the backup fails and leaves no file."""
    nodes = free_addresses(3)

    async def scenario() -> None:
        async with running(nodes, tmp_path, ids=(2, 3)) as members:
            await members[2].propose("entry", timeout_s=30.0)
            assert (await copied(nodes, tmp_path)).details.node_id == 2
            with pytest.raises(Unavailable, match="refused"):
                await copied({1: nodes[1]}, tmp_path)
            with pytest.raises(ConfigurationError, match="there already"):
                await copied(nodes, tmp_path)
            (tmp_path / "backup").unlink()
            await members[3].stop()

            def no_quorum() -> bool:
                return members[2].status().leader is None

            await eventually("it notices", no_quorum)
            with pytest.raises(Unavailable):
                await copied(nodes, tmp_path, timeout_s=0.5)
            assert not left_in(tmp_path)

    run(scenario())


def test_cancelled_backup_leaves_no_files(tmp_path: Path) -> None:
    """The backup is cancelled while it is being written."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with running(nodes, tmp_path) as members:
            await members[1].propose("entry")
            tasks: list[asyncio.Future[BackupContents]] = []
            loop = asyncio.get_running_loop()

            def happens() -> None:
                loop.call_soon_threadsafe(tasks[0].cancel)

            def begin(details: Details) -> BackupWriter:
                return Watched(RealDisk(str(tmp_path)), details, happens)

            tasks.append(asyncio.ensure_future(copied(nodes, tmp_path, begin)))
            with pytest.raises(asyncio.CancelledError):
                await tasks[0]
            assert not left_in(tmp_path)

    run(scenario())


def test_local_disk_error_is_not_retried(tmp_path: Path) -> None:
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with running(nodes, tmp_path) as members:
            await members[1].propose("entry")
            begun: list[Details] = []

            def begin(details: Details) -> BackupWriter:
                begun.append(details)
                raise StorageError("backup", None, "full") from OSError(28, "full")

            with pytest.raises(StorageError):
                await copied({1: nodes[1], 2: nodes[1]}, tmp_path, begin)
            assert len(begun) == 1

    run(scenario())
