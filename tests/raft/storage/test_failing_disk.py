"""Tests of a disk that fails or is full at any operation.

The error names the file, the store closes, and no acknowledged data is lost.
"""

import errno
import random
import re
from collections.abc import Callable
from typing import Final

import pytest

from tests.machinery.sizes import sized
from tests.raft.storage.directory import (
    SEGMENT_BYTES,
    WatchedDisk,
    Writer,
    closed_directory,
    disk_of,
    files_of,
    open_node,
    prepare,
    record_spans,
    segments_of,
    write_samples,
)
from tests.raft.storage.model import Model, batch
from totora.errors import StorageError
from totora.raft.core.effects import HardState, Persist
from totora.raft.storage.segment import is_shortage

KINDS: Final = (
    "prepare",
    "lock",
    "list",
    "create",
    "open",
    "pread",
    "pwrite",
    "allocate",
    "sync",
    "rename",
    "remove",
    "sync_dir",
)
ALLOCATING: Final = ("prepare", "lock", "create", "pwrite", "allocate", "sync", "rename", "sync_dir")
"""The operations that may report a full disk.

On a file system with delayed allocation or copy-on-write, each of them may need space.
"""

FILES, MODEL = closed_directory()


class FailingRun:
    """The run of a node on a disk that fails once. The node opens its log, writes all cases, reads the log and closes it."""

    def __init__(self, disk: WatchedDisk) -> None:
        self.disk = disk
        self.writer: Writer | None = None
        self.error: StorageError | None = None

    @property
    def possible(self) -> list[Model]:
        return self.writer.possible if self.writer is not None else [Model()]

    def run(self) -> None:
        """Run until the end or until the first StorageError.

        No other error may occur, and after the error the disk must not change.
        """
        try:
            opened = open_node(self.disk)
        except StorageError as error:
            self.error = error
            return
        self.writer = Writer(opened.log)
        try:
            write_samples(self.writer)
            opened.log.read(1, self.writer.model.last_index, 1 << 20)
        except StorageError as error:
            self.error = error
            self.finished(opened.log.write)
            assert not opened.log.wants_reserve
            opened.log.reserve()
        try:
            opened.close()
        except StorageError as error:
            assert self.error is None, "a log that failed writes no mark"
            self.error = error

    def finished(self, write: Callable[[list[Persist]], None]) -> None:
        """Check that a later write raises the same error and changes nothing."""
        before = files_of(self.disk)
        with pytest.raises(StorageError) as raised:
            write([Persist(999, None, HardState(99, None), (batch(99, 99),), 0)])
        assert raised.value is self.error
        assert files_of(self.disk) == before

    def check_next(self) -> None:
        """Check that the next start has all acknowledged data, also after a further power failure."""
        assert self.disk.open_files == []
        assert self.disk.locks == set()
        opened = open_node(self.disk, seed=2)
        found = opened.contents()
        assert found in self.possible, f"{found.last_index} of {self.possible[-1].last_index}"
        self.disk.crash(random.Random(1), "lost")
        opened = open_node(self.disk, seed=3)
        assert opened.contents() == found
        opened.log.write([Persist(1, None, None, (batch(found.last_index + 1, 99, size=700),), 0)])
        opened.close()


def fail_at(number: int, code: int, kinds: tuple[str, ...], *, permanent: bool) -> FailingRun | None:
    """Run a node on a disk on which operation `number` of these kinds fails. Return None if there is no such operation.

    for_good: all later operations of these kinds fail too.
    """
    run = FailingRun(WatchedDisk())
    left = number

    def fault(what: str, name: str) -> None:
        nonlocal left
        if what in kinds:
            left -= 1
            if left == -1 or (permanent and left < 0):
                raise OSError(code, "it says no")

    run.disk.fault = fault
    run.run()
    run.disk.fault = None
    return run if left < 0 else None


def each_failure(code: int, kinds: tuple[str, ...], *, permanent: bool) -> list[FailingRun]:
    runs: list[FailingRun] = []
    number = 0
    while (run := fail_at(number, code, kinds, permanent=permanent)) is not None:
        runs.append(run)
        number += 1
    return runs


@pytest.mark.parametrize("what", KINDS)
@pytest.mark.parametrize("permanent", [False, True], ids=["once", "for good"])
def test_any_io_error_fails_store(what: str, *, permanent: bool) -> None:
    """The test raises EIO in each call of each kind, from the first start to the mark of a clean shutdown.

    The store does not trust the disk afterwards.
    """
    runs = each_failure(errno.EIO, (what,), permanent=permanent)
    assert runs, f"{what} is used"
    for run in runs:
        assert run.error is not None, "no failure is passed over"
        assert re.match(
            r"/disk(/\S+)?( at offset [\d,]+)?: it says no: check the disk and start", str(run.error)
        )
        if what in ("open", "pread", "pwrite", "rename"):
            assert run.error.path != "/disk", "the file is named"
        run.check_next()


def test_full_disk_is_reported_at_any_operation() -> None:
    """An operation that needs space reports the path and the required size.

    After space was freed, all acknowledged data is there.
    """
    runs = each_failure(errno.ENOSPC, ALLOCATING, permanent=True)
    assert len(runs) > 100
    for run in runs:
        if run.error is None:
            run.check_next()
            continue
        needs = re.fullmatch(
            r"/disk/\S+( at offset [\d,]+)?: no space left: free at least ([\d,]+) bytes there "
            "and start the node again",
            str(run.error),
        )
        assert needs is not None, str(run.error)
        assert int(needs[2].replace(",", "")) >= SEGMENT_BYTES
        run.check_next()


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
def test_quota_error_counts_as_full_disk(code: int) -> None:
    """For the operator, an exceeded quota is the same as a full disk."""
    run = fail_at(24, code, ALLOCATING, permanent=True)
    assert run is not None
    assert "free at least 81,920 bytes there" in str(run.error)


def need_of(error: StorageError) -> int:
    found = re.search(r"free at least ([\d,]+) bytes", str(error))
    assert found is not None, str(error)
    return int(found[1].replace(",", ""))


def test_requested_space_is_sufficient() -> None:
    """The test uses disks of all sizes and frees the space that the error requests. Then a start and a write succeed.

    Opening the identity does not know the size of segments. After its request, the log may request more space.
    """
    met: set[str] = set()
    for capacity in range(0, 110_000, sized(small=900, large=300)):
        run = FailingRun(WatchedDisk())
        run.disk.capacity_bytes = capacity
        run.run()
        error = run.error
        if error is None:
            break
        met.add(error.path)
        run.disk.capacity_bytes = run.disk.used_bytes + need_of(error)
        if error.path == "/disk/IDENTITY":
            try:
                open_node(run.disk).close()
            except StorageError as another:
                run.disk.capacity_bytes += need_of(another)
        run.check_next()
    else:
        pytest.fail("no disk is large enough")
    assert {"/disk/IDENTITY", "/disk/reserve"} <= met


def test_full_disk_is_detected_before_append() -> None:
    """Space for the next segment is allocated in advance: `reserve` fails while there is still space for writes."""
    disk = disk_of(FILES)
    opened = open_node(disk)
    disk.capacity_bytes = disk.used_bytes + 4096  # a footer may need another block
    writer = Writer(opened.log, MODEL)
    while not opened.log.wants_reserve:
        writer.write(300)
    with pytest.raises(StorageError, match="/disk/reserve: no space left: free at least 81,920 bytes"):
        opened.log.reserve()
    opened.close()
    disk.capacity_bytes = None
    assert open_node(disk).contents() == writer.model


def test_batch_larger_than_a_segment_asks_for_its_size() -> None:
    """The requested size is that of the file for this batch."""
    disk = disk_of(FILES)
    opened = open_node(disk)
    disk.capacity_bytes = disk.used_bytes
    size = 100_000
    with pytest.raises(StorageError) as raised:
        opened.log.write([Persist(1, None, None, (batch(MODEL.last_index + 1, 9, size=size),), 0)])
    need = re.search(r"free at least ([\d,]+) bytes", str(raised.value))
    assert need is not None
    assert int(need[1].replace(",", "")) > size + SEGMENT_BYTES
    opened.close()


def test_fsync_eio() -> None:
    """A sync fails once, and a second one would succeed without writing the data. The log stops at the first failure.

    The next start reads data from the kernel's cache that is not on disk. It writes this data again before it uses it.
    """
    disk = disk_of(FILES)
    opened = open_node(disk)
    newest = segments_of(disk)[-1]

    def fail(what: str, name: str) -> None:
        if what == "sync":
            raise OSError(errno.EIO, "Input/output error")

    disk.fault = fail
    entry = batch(MODEL.last_index + 1, 9)
    with pytest.raises(StorageError, match=rf"/disk/{newest} at offset [\d,]+: Input/output error") as raised:
        opened.log.write([Persist(1, None, None, (entry,), 0)])
    disk.fault = None
    with pytest.raises(StorageError) as again:
        opened.log.write([Persist(2, None, None, (entry,), 0)])
    assert again.value is raised.value
    opened.close()
    opened = open_node(disk)
    assert opened.contents().batches == [*MODEL.batches, entry], "the kernel still shows it"
    disk.crash(random.Random(1), "lost")
    opened = open_node(disk)
    assert opened.contents().batches == [*MODEL.batches, entry], "what was believed once is durable"


def test_read_error_fails_store() -> None:
    """The read is of a segment's records or of its footer.

    The error names the file that failed, not the one in which the read began.
    """
    for broken in segments_of(FILES):
        disk = disk_of(FILES)
        opened = open_node(disk)

        def fail(what: str, name: str, broken: str = broken) -> None:
            if what == "pread" and name == broken:
                raise OSError(errno.EIO, "Input/output error")

        disk.fault = fail
        with pytest.raises(StorageError) as raised:
            opened.log.read(1, MODEL.last_index, 1 << 20)
        assert (
            str(raised.value)
            == f"/disk/{broken}: Input/output error: check the disk and start the node again"
        )
        assert [error.path for error in opened.log.verify()] == [f"/disk/{broken}"]
        disk.fault = None
        with pytest.raises(StorageError) as again:
            opened.log.write([Persist(1, None, HardState(9, None), (), 0)])
        assert again.value is raised.value
        opened.close()
        assert disk.open_files == []


def test_closed_log_raises() -> None:
    """Other objects may use the files now, so the closed log neither writes nor reads.

    It can be closed again without an effect.
    """
    disk = disk_of(FILES)
    opened = open_node(disk)
    opened.log.close()
    before = files_of(disk)
    with pytest.raises(StorageError, match="/disk: the log is closed"):
        opened.log.write([Persist(1, None, HardState(9, None), (), 0)])
    with pytest.raises(StorageError, match="/disk: the log is closed"):
        opened.log.read(1, 1, 1)
    opened.log.reserve()
    assert not opened.log.wants_reserve
    assert list(opened.log.verify()) == []
    opened.log.close()
    assert files_of(disk) == before


# -- operations that lack space or file descriptors and can be repeated later


SHORTAGES: Final = (errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE)


def short_of(code: int, *operations: str) -> Callable[[str, str], None]:
    def fault(what: str, name: str) -> None:
        if what in operations:
            raise OSError(code, "it says no")

    return fault


@pytest.mark.parametrize("code", SHORTAGES)
def test_log_works_without_reserve_until_needed(code: int) -> None:
    """The log abandons the reserve file and may create it later. If a write needs the space, its failure closes the log."""
    disk = disk_of(FILES)
    opened = open_node(disk)
    writer = Writer(opened.log, MODEL)
    while not opened.log.wants_reserve:
        writer.write(300)
    disk.fault = short_of(code, "create", "allocate")
    for _ in range(2):
        with pytest.raises(StorageError, match=r"/disk/reserve: no (space|file descriptor)") as raised:
            opened.log.reserve()
        assert is_shortage(raised.value)
        assert "start the node again" not in str(raised.value), "it goes on"
        assert "reserve.tmp" not in disk.names
        writer.write(10)
    disk.fault = None
    prepare(opened.log, all_of_it=True)
    assert "reserve" in disk.names
    while not opened.log.wants_reserve:
        writer.write(300)
    disk.fault = short_of(code, "create", "allocate")
    with pytest.raises(StorageError, match="start the node again") as ended:
        writer.write(*[SEGMENT_BYTES // 10] * 12)
    disk.fault = None
    with pytest.raises(StorageError) as again:
        writer.write(10)
    assert again.value is ended.value
    opened.close()
    assert open_node(disk).contents() in writer.possible


def test_partial_reserve_is_freed() -> None:
    """Other files may need the space more, for example a snapshot that allows the log to be compacted."""
    disk = WatchedDisk()
    opened = open_node(disk, segment_bytes=2 << 20)
    opened.log._reserve.take(0).close()
    disk.remove("reserve")
    opened.log.reserve()
    assert disk.names["reserve.tmp"].data
    disk.fault = short_of(errno.ENOSPC, "sync")
    with pytest.raises(StorageError):
        opened.log.reserve()
    assert "reserve.tmp" not in disk.names
    assert len(disk.open_files) == 1


@pytest.mark.parametrize("code", SHORTAGES)
def test_node_starts_without_space_for_reserve(code: int) -> None:
    """The newest segment has enough space."""
    disk = disk_of({name: data for name, data in FILES.items() if name != "reserve"})
    disk.fault = short_of(code, "allocate")
    opened = open_node(disk)
    writer = Writer(opened.log, MODEL)
    writer.write(10)
    opened.close()
    disk.fault = None
    assert open_node(disk).contents() == writer.model


@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENFILE])
def test_read_is_retryable_after_descriptor_exhaustion(code: int) -> None:
    disk = disk_of(FILES)
    opened = open_node(disk)
    disk.fault = short_of(code, "open")
    with pytest.raises(StorageError, match="no file descriptor is left: allow more open files") as raised:
        opened.log.read(1, MODEL.last_index, 1 << 20)
    assert is_shortage(raised.value)
    disk.fault = None
    assert opened.log.read(1, MODEL.last_index, 1 << 30) == MODEL.batches
    Writer(opened.log, MODEL).write(10)


@pytest.mark.parametrize("code", SHORTAGES)
def test_segment_removal_is_retried_after_full_disk(code: int) -> None:
    """Some file systems need space to remove a file."""
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    while len(segments_of(disk)) < 6:
        writer.write(900, 900)
        prepare(opened.log)
    second, last = (opened.log._segments.extents[at].first_index - 1 for at in (2, 4))
    disk.fault = short_of(code, "remove")
    with pytest.raises(StorageError) as raised:
        opened.log.compact(second)
    assert is_shortage(raised.value)
    writer.write(20)
    disk.fault = None
    opened.log.compact(last)
    assert len(segments_of(disk)) == 2
    writer.write(*[900] * 20)
    opened.close()
    assert "reserve" not in disk.names or len(disk.names["reserve"].data) >= SEGMENT_BYTES


def test_corruption_is_reported_during_compaction() -> None:
    """Errors in a segment that was removed during the read are ignored. Errors in all other segments are reported."""
    disk = disk_of(FILES)
    opened = open_node(disk)
    first, second = opened.log._segments.extents[:2]
    disk.flip(second.name, record_spans(FILES[second.name])[0].offset + 40)

    def compact(what: str, name: str) -> None:
        if (what, name) == ("open", second.name):
            disk.fault = None
            opened.log._segments.extents = opened.log._segments.extents[1:]

    disk.fault = compact
    with pytest.raises(StorageError, match=f"{second.name} at offset .*: damaged"):
        opened.log.read(first.first_index, MODEL.last_index, 1 << 20)
