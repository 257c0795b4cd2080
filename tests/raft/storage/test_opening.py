"""Tests of opening a directory with snapshots: the restored state machine, the log, and the warnings."""

import random
from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from tests.raft.storage.compacted import PARTS, Past, bytes_of, compacted_past
from tests.raft.storage.directory import ENTRIES, SEGMENT_BYTES, TYPES, WatchedDisk, disk_of, files_of
from tests.raft.storage.model import CONFIGURATION, batch
from totora.config import Settings
from totora.errors import StorageError
from totora.ports import Disk
from totora.raft.node.directory.opening import Opened, open_store
from totora.raft.node.directory.restoring import Restore
from totora.raft.storage.identity import open_directory
from totora.raft.storage.snapshots import snapshot_name


def opened(disk: Disk | None, restore=None) -> Opened:
    ports: Any = SimpleNamespace(disk=disk, random=random.Random(1))
    settings = replace(Settings(), segment_bytes=SEGMENT_BYTES)
    return open_store(ports, 1, CONFIGURATION, ENTRIES, settings, restore=restore and Restore(restore, 0))


class Machine:
    """A state machine that stores the parts of the snapshot."""

    def __init__(self) -> None:
        self.parts: list[bytes] | None = None

    def restore(self, parts: Iterator[bytes]) -> None:
        assert self.parts is None, "it is restored once"
        self.parts = list(parts)


def directory() -> tuple[WatchedDisk, Past]:
    """Return a directory with a log that is compacted up to entry 9, and with a newer snapshot of other parts."""
    disk = WatchedDisk()
    held = open_directory(disk, random.Random(1), 1, CONFIGURATION, TYPES)
    held.begin()
    sample = compacted_past(disk, random.Random(1), held.store_id)
    newer = bytes_of(sample.history.batches[:15], [b"newer"])[1]
    sample.node.log.close()
    held.release()
    return disk_of(files_of(disk) | {snapshot_name(15): newer}), sample


def test_newest_snapshot_is_restored() -> None:
    """The log continues after the snapshot."""
    disk, sample = directory()
    machine = Machine()
    store = opened(disk, machine.restore)
    assert machine.parts == [b"newer"]
    assert store.warnings == []
    assert store.recovered.snapshot == store.snapshots.found()[0]
    assert store.recovered.last_index == sample.history.last_index
    store.close()
    assert disk.open_files == []


@pytest.mark.parametrize("position", [20, -70, -3])
def test_damaged_snapshot_is_not_restored(position: int) -> None:
    """The machine gets a complete older snapshot instead, and the store reports a warning. The damage may be anywhere."""
    disk, sample = directory()
    name = snapshot_name(15)
    disk.flip(name, position % len(files_of(disk)[name]))
    machine = Machine()
    store = opened(disk, machine.restore)
    assert machine.parts == list(PARTS)
    (warning,) = store.warnings
    assert warning.startswith(f"/disk/{name} at offset ")
    assert store.recovered.snapshot is not None
    assert store.recovered.snapshot.last_included_index == 9
    assert store.recovered.last_index == sample.history.last_index
    store.close()


def test_full_log_opens_without_snapshot() -> None:
    """All snapshots are damaged but the log is complete, so the machine starts without a snapshot."""
    disk = WatchedDisk()
    opened(disk).close()
    history = [batch(index) for index in range(1, 5)]
    data = bytes_of(history)[1]
    damaged = disk_of(files_of(disk) | {snapshot_name(4): data[:-1]})
    machine = Machine()
    store = opened(damaged, machine.restore)
    assert machine.parts is None
    assert store.recovered.snapshot is None
    assert len(store.warnings) == 1
    store.close()


def test_compacted_log_requires_snapshot() -> None:
    """The error names the file, and no file stays open."""
    disk, _ = directory()
    for index in (9, 15):
        disk.flip(snapshot_name(index), 40)
    with pytest.raises(StorageError, match=f"{snapshot_name(15)}: damaged, and the log starts after it"):
        opened(disk, Machine().restore)
    assert disk.open_files == []
    assert disk.locks == set()


def test_restore_failure_aborts_start() -> None:
    """The caller gets the error of the machine, and the directory is released unchanged."""
    disk, _ = directory()
    opened(disk).close()  # Opening the log first adds a missing mark and reserve file.
    before = files_of(disk)

    def restore(parts: Iterator[bytes]) -> None:
        raise RuntimeError("of another version")

    with pytest.raises(RuntimeError, match="of another version"):
        opened(disk, restore)
    assert files_of(disk) == before
    assert disk.open_files == []
    assert disk.locks == set()


def test_snapshot_without_machine() -> None:
    disk, sample = directory()
    store = opened(disk)
    assert store.recovered.snapshot is not None
    assert store.recovered.last_index == sample.history.last_index
    store.close()


def test_volatile_node_has_its_snapshots_in_memory() -> None:
    store = opened(None, Machine().restore)
    assert store.volatile
    assert store.warnings == []
    writer = store.snapshots.begin(3, 1, b"summary")
    writer.write(b"part")
    snapshot = writer.finish()
    assert list(store.snapshots.parts(snapshot)) == [b"part"]
    with pytest.raises(StorageError, match=r"memory/snapshot\.tmp: already complete"):
        writer.finish()
