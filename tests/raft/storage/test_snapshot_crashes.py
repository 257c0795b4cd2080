"""Tests of crashes while a snapshot is written, received or installed, or the log is compacted. No acknowledged data is lost.

One sequence of operations is crashed before each of its disk operations. Random sequences are crashed before any operation.
"""

import errno
import random
from collections.abc import Callable
from typing import Final

import pytest

from tests.machinery.marks import marked
from tests.machinery.sizes import sized
from tests.raft.storage.compacted import Compacted, base_of, bytes_of, take
from tests.raft.storage.crashing import CRASHES, Crash, Crashed, crashes_before, end
from tests.raft.storage.directory import WatchedDisk
from tests.raft.storage.model import Model, batch, check_integrity
from totora.errors import StorageError
from totora.raft.core.batch import Batch
from totora.raft.core.effects import HardState, Persist
from totora.raft.core.summary import Snapshot
from totora.raft.storage.snapshots import SnapshotFiles, SnapshotWriter
from totora.sim.env.disk import MemoryDisk

PIECE_BYTES: Final = 900


class Script:
    """A sequence of operations on a log with snapshots, and the states that a restart may find.

    possible: the histories from the first entry on that are valid after a crash at this moment. The last one is the state
        after the complete operation.
    snapshot: the newest acknowledged snapshot.
    """

    def __init__(self, disk: MemoryDisk) -> None:
        self.disk = disk
        self.possible = [Model()]
        self.snapshot: Snapshot | None = None

    @property
    def history(self) -> Model:
        return self.possible[-1]

    @property
    def last(self) -> int:
        return self.history.last_index

    def open(self, seed: int = 1) -> Compacted:
        node = Compacted(self.disk, random.Random(seed))
        assert node.damages == [], "a crash damages no snapshot"
        recovered = node.recovered
        if self.snapshot is not None:
            assert recovered.snapshot is not None, "an acknowledged snapshot is there"
            assert recovered.snapshot.last_included_index >= self.snapshot.last_included_index
        found = [model for model in self.possible if is_held(node, model)]
        assert found, f"{recovered.base_index} to {recovered.last_index} is not what was written"
        node.check(found[-1])
        self.possible = [found[-1]]
        self.snapshot = recovered.snapshot
        return node

    # -- operations

    def write(
        self,
        node: Compacted,
        *sizes: int,
        term: int = 1,
        truncate_after: int | None = None,
        hard_state: HardState | None = None,
        commit_index: int = 0,
    ) -> None:
        last = self.last if truncate_after is None else truncate_after
        batches = tuple(
            batch(last + 1 + n, term, size=size, session=last + 1 + n, sequence=1)
            for n, size in enumerate(sizes)
        )
        self.persist(node, Persist(1, truncate_after, hard_state, batches, commit_index))

    def persist(self, node: Compacted, write: Persist, history: list[Batch] | None = None) -> None:
        before = self.history if history is None else Model(history, self.history.hard_state)
        if history is not None:
            self.possible.append(before)
        self.possible += before.stages(write)
        node.log.write([write])
        self.possible = [self.history]

    def take(self, node: Compacted, index: int) -> None:
        """Take a snapshot of this node and compact the log."""
        kept = [one for one in self.history.batches if one.last_index <= index]
        self.snapshot = take(node.files, kept)
        self.compact(node)

    def compact(self, node: Compacted) -> None:
        assert self.snapshot is not None
        node.log.compact(self.snapshot.last_included_index)
        node.files.remove_older([self.snapshot])

    def install(self, node: Compacted, history: list[Batch], term: int) -> None:
        """Install a leader's snapshot that ends after the log or conflicts with it."""
        snapshot, data = bytes_of(history)
        incoming = node.files.receive(snapshot)
        for offset in range(0, len(data), PIECE_BYTES):
            incoming.write(offset, data[offset : offset + PIECE_BYTES])
        # After the rename, a start uses the snapshot and restarts the log after it.
        self.possible.append(Model(history, self.history.hard_state))
        incoming.finish()
        self.snapshot = snapshot
        self.possible = [self.history]
        following = batch(history[-1].last_index + 1, term, size=400)
        base = base_of(history)
        write = Persist(1, None, HardState(term, 2), (following,), base.index, base)
        self.persist(node, write, history)
        node.files.remove_older([snapshot])

    def ahead(self, count: int, term: int, keep: int | None = None) -> list[Batch]:
        """Return a leader's log: the same entries up to `keep`, followed by entries of this term."""
        kept = self.history.batches[: self.last if keep is None else keep]
        return [*kept, *(batch(len(kept) + 1 + n, term, size=30) for n in range(count))]

    def run(self) -> None:
        for run_with_failure in range(2):
            node = self.open()
            term = self.history.last_term + 1
            self.write(node, hard_state=HardState(term, 1))
            for _ in range(4):
                self.write(node, 900, 20, 700, 900, term=term, commit_index=self.last)
                node.log.reserve()
            self.take(node, self.last - 3)
            self.write(node, 30, 40, truncate_after=self.last - 2, term=term + 1)
            self.install(node, self.ahead(7, term + 2), term + 2)
            for _ in range(3):
                self.write(node, 900, 800, 900, term=term + 2)
            # Uncommitted entries are replaced by entries that a leader committed.
            self.install(node, self.ahead(3, term + 3, keep=self.last - 5), term + 3)
            for _ in range(3):
                self.write(node, 900, 800, 700, term=term + 3, hard_state=HardState(term + 3, None))
            self.take(node, self.last)
            self.write(node, 900, 900, 900, term=term + 3)
            if run_with_failure:
                self.take(node, self.last - 1)
            node.log.close()


def is_held(node: Compacted, model: Model) -> bool:
    recovered = node.recovered
    if (recovered.last_index, recovered.hard_state) != (model.last_index, model.hard_state):
        return False
    kept = model.batches[recovered.base_index :]
    found = node.log.read(recovered.base_index + 1, recovered.last_index, 1 << 30) if recovered.runs else []
    return kept == found


def crash_before(number: int, crash: Crash, seed: int = 0) -> bool:
    """Run the sequence, crash before operation `number`, then restart and continue.

    Return False if the sequence has no such operation.
    """
    disk = MemoryDisk()
    script = Script(disk)
    if not crashes_before(number, disk, script.run):
        return False
    rng = random.Random(seed)
    end(disk, crash, rng)
    if number // len(CRASHES) % sized(small=4, large=1) == 0:
        files = SnapshotFiles(disk)
        files.inspect()
        check_integrity(disk, files.newest(lambda damage: None))
    node = script.open(2)
    # The log has the same content after another restart, and new writes are durable.
    for sizes in ((), (10, 20), (900, 900, 900)):
        if sizes:
            script.write(node, *sizes, term=script.history.last_term + 1)
        disk.crash(rng, "lost")
        node = script.open(3)
    if script.last:
        script.take(node, script.last)
        script.write(node, 700, 900, 900, 900, term=script.history.last_term)
        disk.crash(rng, "lost")
        script.open(4)
    return True


@pytest.mark.parametrize(
    "crash",
    [pytest.param(each, marks=() if each in ("lost", "torn") else pytest.mark.slow) for each in CRASHES],
)
def test_crash_at_any_operation_of_a_snapshot_loses_nothing(crash: Crash) -> None:
    """At small sizes, each operation is tested with one kind of crash only."""
    number = CRASHES.index(crash)
    while crash_before(number, crash, seed=number):
        number += sized(small=len(CRASHES), large=1)
    assert number > 200, "the story is long enough to be worth telling"


@pytest.mark.parametrize("seed", marked(range(50), slow_from=12))
def test_repeated_crashes_during_install_on_open(seed: int) -> None:
    """The log must restart after a snapshot. The power fails at every change of this start, one after the other on one disk."""
    rng = random.Random(seed)
    disk = MemoryDisk()
    script = Script(disk)
    node = script.open()
    for _ in range(4):
        script.write(node, 900, 900, 900, 20, hard_state=HardState(3, 1))
    history = script.ahead(5, 4, keep=rng.choice([2, 9, script.last]))
    snapshot, data = bytes_of(history)
    incoming = node.files.receive(snapshot)
    incoming.write(0, data)
    incoming.finish()
    script.possible = [Model(history, HardState(3, 1))]
    script.snapshot = snapshot
    number = 0
    failed = True
    while failed:
        left = number

        def fault(what: str, name: str) -> None:
            nonlocal left
            if what not in ("pread", "open", "list"):
                left -= 1
                if left < 0:
                    raise Crashed

        disk.fault = fault
        try:
            Compacted(disk, random.Random(number))
            failed = False
        except Crashed:
            number += 1
        disk.fault = None
        end(disk, rng.choice(["lost", "kept", "torn", "killed"]), rng)
    assert number > 5
    node = script.open()
    assert node.recovered.base_index == history[-1].last_index
    script.write(node, 10, 20, term=5)
    disk.crash(rng, "lost")
    script.open()


@pytest.mark.parametrize("seed", marked(range(100), slow_from=30))
def test_acknowledged_writes_survive_power_loss_with_snapshots(seed: int) -> None:
    """The same disk is restarted many times. The operations are random, and the power fails before any of them."""
    live_through_power_failures(seed)


def live_through_power_failures(seed: int) -> None:
    rng = random.Random(seed)
    disk = MemoryDisk()
    script = Script(disk)
    crash: Crash = "lost"
    for _ in range(6):
        left = rng.choice([15, 60, 200])
        left = rng.randrange(1, left)

        def fault(what: str, name: str) -> None:
            nonlocal left
            if what not in ("pread", "open", "list"):
                left -= 1
                if left == 0:
                    raise Crashed

        disk.fault = fault
        try:
            node = script.open(rng.randrange(1 << 30))
            for _ in range(rng.choice([3, 20])):
                random_step(script, node, rng)
        except Crashed:
            pass
        disk.fault = None
        fates: list[Crash] = ["lost", "torn"] if crash == "killed" else ["lost", "kept", "torn", "killed"]
        crash = rng.choice(fates)
        end(disk, crash, rng)
    script.open()


def random_step(script: Script, node: Compacted, rng: random.Random) -> None:
    floor = script.snapshot.last_included_index if script.snapshot else 0
    term = max(1, script.history.last_term)
    what = rng.random()
    if what < 0.6:
        sizes = [rng.choice([0, 300, 900, 3_000]) for _ in range(rng.randrange(5))]
        hard_state = HardState(term, rng.choice([None, 1, 2])) if rng.random() < 0.3 else None
        script.write(node, *sizes, term=term, hard_state=hard_state)
    elif what < 0.7 and script.last > floor:
        script.write(node, 20, truncate_after=rng.randrange(floor, script.last), term=term + 1)
    elif what < 0.8 and script.last > floor:
        script.take(node, rng.randrange(floor + 1, script.last + 1))
    elif what < 0.85 and script.snapshot is not None:
        script.compact(node)
    elif what < 0.95:
        script.install(
            node,
            script.ahead(rng.randrange(1, 9), term + 1, rng.randrange(floor, script.last + 1)),
            term + 1,
        )
    else:
        node.log.reserve()


# -- a disk that fails, or is full


def run_with_failure(
    code: int, kinds: tuple[str, ...], number: int, *, for_good: bool
) -> StorageError | None:
    """Run the sequence on a disk on which operation `number` of these kinds fails.

    Return the error, or None if there was none.
    """
    disk = WatchedDisk()
    script = Script(disk)
    left = number

    def fault(what: str, name: str) -> None:
        nonlocal left
        if what in kinds:
            left -= 1
            if left == -1 or (for_good and left < 0):
                raise OSError(code, "it says no")

    disk.fault = fault
    reported: StorageError | None = None
    try:
        script.run()
    except StorageError as error:
        reported = error
    assert (reported is None) == (left >= 0), "no failure is passed over"
    disk.fault = None
    if reported is not None:
        disk.process_died()
        script.open(2)
        disk.crash(random.Random(1), "lost")
        node = script.open(3)
        assert not {"snapshot.tmp", "incoming.tmp"} & set(disk.names)
        script.write(node, 700, 900, term=script.history.last_term + 1)
    return reported


def each_failure(code: int, kinds: tuple[str, ...], *, for_good: bool) -> list[StorageError]:
    failures: list[StorageError] = []
    number = 0
    while (error := run_with_failure(code, kinds, number, for_good=for_good)) is not None:
        failures.append(error)
        number += sized(small=5, large=1)
    return failures


@pytest.mark.parametrize("what", ["create", "pwrite", "sync", "rename", "remove", "sync_dir", "list"])
def test_any_io_error_is_reported(what: str) -> None:
    """The error names the file, and the next start has all acknowledged data."""
    errors = each_failure(errno.EIO, (what,), for_good=False)
    assert errors
    for error in errors:
        assert "it says no: check the disk and start the node again" in str(error)
        assert error.path.startswith("/disk")


def test_full_disk_reports_needed_space() -> None:
    """This applies to every operation that finds the disk full."""
    kinds = ("create", "pwrite", "allocate", "sync", "rename", "sync_dir")
    errors = each_failure(errno.ENOSPC, kinds, for_good=True)
    names = {error.path for error in errors}
    assert {"/disk/snapshot.tmp", "/disk/incoming.tmp", "/disk/reserve"} <= names
    for error in errors:
        assert "no space left: free at least" in str(error)


def writes(node: Compacted, snapshot: Snapshot, data: bytes) -> object:
    return take(node.files, node.log.read(1, node.recovered.last_index, 1 << 20))


def receives(node: Compacted, snapshot: Snapshot, data: bytes) -> object:
    incoming = node.files.receive(snapshot)
    incoming.write(0, data)
    return incoming.finish()


@pytest.mark.parametrize("act", [writes, receives])
@pytest.mark.parametrize("what", ["create", "pwrite", "sync", "rename", "sync_dir"])
def test_failed_snapshot_leaves_log_unchanged(
    what: str, act: Callable[[Compacted, Snapshot, bytes], object]
) -> None:
    """No file stays open, the log continues to work, and the next attempt succeeds."""
    disk = WatchedDisk()
    script = Script(disk)
    node = script.open()
    script.write(node, 900, 20, 900)
    node.log.close()
    node = script.open()
    snapshot, data = bytes_of(script.ahead(3, 2))
    opened = disk.open_files

    def fault(asked: str, name: str) -> None:
        if asked == what:
            raise OSError(errno.ENOSPC, "No space left on device")

    disk.fault = fault
    with pytest.raises(StorageError, match="no space left: free at least 8,38"):
        act(node, snapshot, data)
    disk.fault = None
    assert disk.open_files == opened
    assert node.files.found() == []
    assert not {"snapshot.tmp", "incoming.tmp"} & set(disk.names) or what == "sync_dir"
    script.write(node, 10)
    act(node, snapshot, data)
    assert len(node.files.found()) == 1


def test_cleanup_error_does_not_mask_first_error() -> None:
    """The disk also fails while the unfinished file is removed."""
    disk = WatchedDisk()
    node = Compacted(disk, random.Random(1))
    snapshot, data = bytes_of([batch(1)])
    incoming = node.files.receive(snapshot)
    incoming.write(0, data)

    def fault(what: str, name: str) -> None:
        if what in ("sync", "remove"):
            raise OSError(errno.EIO, what)

    disk.fault = fault
    with pytest.raises(StorageError, match=r"incoming\.tmp: sync: check the disk"):
        incoming.finish()


def fill(writer: SnapshotWriter, rng: random.Random) -> None:
    for _ in range(10):
        writer.write(rng.randbytes(1 << 20))


def test_intermediate_sync_failure_is_final() -> None:
    """A second sync may succeed without writing the data. The file is removed, and further calls raise an error."""
    disk = WatchedDisk()
    node = Compacted(disk, random.Random(1))
    rng = random.Random(1)
    snapshot, data = bytes_of([batch(1)], [rng.randbytes(1 << 20) for _ in range(10)])
    incoming, writer = node.files.receive(snapshot), node.files.begin(1, 1, b"")

    def fault(what: str, name: str) -> None:
        if what == "sync":
            raise OSError(errno.EIO, "Input/output error")

    disk.fault = fault
    with pytest.raises(StorageError, match=r"incoming\.tmp: Input/output error"):
        incoming.write(0, data)
    with pytest.raises(StorageError, match=r"snapshot\.tmp: Input/output error"):
        fill(writer, rng)
    disk.fault = None
    assert {"snapshot.tmp", "incoming.tmp"}.isdisjoint(disk.names)
    for again in (incoming.finish, writer.finish):
        with pytest.raises(StorageError, match="already complete or aborted: start again"):
            again()
    incoming.abandon()
    writer.abandon()
