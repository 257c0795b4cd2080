"""Helpers for logs with snapshots: snapshot files, compacted logs, and checks of a compacted log against the complete history."""

from collections.abc import Sequence

from tests.raft.storage.directory import SEGMENT_BYTES, WatchedDisk
from tests.raft.storage.model import CONFIGURATION, STORE_ID, Model, batch, check_summary
from totora.ports import Disk
from totora.raft.core.batch import Batch
from totora.raft.core.effects import Base, HardState, Persist
from totora.raft.core.log import Recovered
from totora.raft.core.summary import LogSummary, Snapshot
from totora.raft.storage.memory import MemoryDisk as VolatileDisk
from totora.raft.storage.snapshots import SnapshotFiles
from totora.raft.storage.wal import WriteAheadLog
from totora.sim.env.disk import MemoryDisk
from totora.types import Random

PARTS = (b"a" * 3_000, b"b", bytes(range(256)) * 9)
"""The state of a state machine, in parts."""


def fold(batches: Sequence[Batch]) -> LogSummary:
    summary = LogSummary(CONFIGURATION)
    for one in batches:
        summary.append(one)
    if batches:
        summary.settle(batches[-1].last_index)
    return summary


def take(files: SnapshotFiles, history: Sequence[Batch], parts: Sequence[bytes] = PARTS) -> Snapshot:
    """Write a snapshot that contains these batches."""
    last = history[-1]
    writer = files.begin(last.last_index, last.term, fold(history).encode())
    for part in parts:
        writer.write(part)
    return writer.finish()


def bytes_of(history: Sequence[Batch], parts: Sequence[bytes] = PARTS) -> tuple[Snapshot, bytes]:
    """Return a snapshot of another node and the bytes of its file."""
    files = SnapshotFiles(VolatileDisk())
    snapshot = take(files, history, parts)
    return snapshot, files.read(snapshot, 0, snapshot.size_bytes)


def receive(files: SnapshotFiles, snapshot: Snapshot, data: bytes, piece_bytes: int = 1_000) -> LogSummary:
    incoming = files.receive(snapshot)
    for offset in range(0, len(data), piece_bytes):
        incoming.write(offset, data[offset : offset + piece_bytes])
    return incoming.finish()


def base_of(history: Sequence[Batch]) -> Base:
    return Base(history[-1].last_index, history[-1].term, fold(history))


class Compacted:
    """A node's log and snapshots."""

    def __init__(
        self, disk: Disk, random: Random, *, segment_bytes: int = SEGMENT_BYTES, store_id: bytes = STORE_ID
    ) -> None:
        self.disk = disk
        self.files = SnapshotFiles(disk)
        self.files.open()
        self.damages: list[str] = [str(damage) for damage in self.files.damaged]
        kept = self.files.newest(lambda damage: self.damages.append(str(damage)))
        self.log = WriteAheadLog(
            disk,
            random,
            store_id=store_id,
            configuration=CONFIGURATION,
            segment_bytes=segment_bytes,
            may_create=True,
        )
        self.recovered: Recovered = self.log.recover(kept)

    def check(self, history: Model) -> None:
        """Check that the log contains the end of this history, and that its summary describes the complete history."""
        check_log(self.log, self.recovered, history)


def check_log(log: WriteAheadLog, recovered: Recovered, history: Model) -> None:
    base = recovered.base_index
    kept = [one for one in history.batches if one.first_index > base]
    last = next((one for one in reversed(history.batches) if one.last_index <= base), None)
    assert (recovered.base_index, recovered.base_term) == ((last.last_index, last.term) if last else (0, 0))
    assert recovered.last_index == history.last_index
    assert recovered.hard_state == history.hard_state
    assert log.read(base + 1, recovered.last_index, 1 << 30) == kept if kept else not recovered.runs
    if recovered.snapshot is not None:
        assert base <= recovered.snapshot.last_included_index <= recovered.commit_index
    assert recovered.commit_index <= history.last_index
    check_summary(recovered, history, kept)


class Past:
    """A writer of a log that is compacted. It keeps the complete history."""

    def __init__(self, disk: MemoryDisk, node: Compacted, history: Model | None = None) -> None:
        self.disk = disk
        self.node = node
        self.history = history or Model()

    def write(
        self,
        *sizes: int,
        term: int = 1,
        truncate_after: int | None = None,
        hard_state: HardState | None = None,
        commit_index: int = 0,
        session: int = 0,
        sequence: int = 0,
    ) -> None:
        last = self.history.last_index if truncate_after is None else truncate_after
        batches = tuple(
            batch(
                last + 1 + n,
                term,
                size=size,
                session=session,
                sequence=sequence + n if session else 0,
            )
            for n, size in enumerate(sizes)
        )
        write = Persist(1, truncate_after, hard_state, batches, commit_index)
        self.node.log.write([write])
        self.history = self.history.stages(write)[-1]

    def snapshot(self, index: int) -> Snapshot:
        return take(self.node.files, [one for one in self.history.batches if one.last_index <= index])

    def compact(self, index: int) -> Snapshot:
        """Write a snapshot up to this index, and remove the segments and snapshots that it replaces."""
        snapshot = self.snapshot(index)
        self.node.log.compact(index)
        self.node.files.remove_older([snapshot])
        return snapshot


def compacted_past(disk: WatchedDisk, random: Random, store_id: bytes = STORE_ID) -> Past:
    """Return a log of several segments, of which the first ones are compacted. One session has entries in all of them."""
    past = Past(disk, Compacted(disk, random, store_id=store_id))
    past.write(hard_state=HardState(3, 1))
    for n in range(1, 16, 3):
        past.write(900, 800, 900, session=1 << 40, sequence=n, commit_index=max(0, n - 2))
    past.compact(9)
    past.write(700, 30, term=2, hard_state=HardState(4, None))
    return past
