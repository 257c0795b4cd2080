"""Tests of the reserve file, which is prepared for the next segment, and of old records in it, which are never read."""

import errno
import random

import pytest

from tests.raft.storage.directory import (
    SEGMENT_BYTES,
    WatchedDisk,
    Writer,
    closed_directory,
    disk_of,
    files_of,
    header_of,
    open_node,
    prepare,
    record_spans,
    segments_of,
    write_sample_log,
)
from tests.raft.storage.model import Model, batch
from totora.errors import StorageError
from totora.raft.core.effects import Persist
from totora.raft.storage.reserve import SLICE_BYTES
from totora.raft.storage.segment import name_of, zero_fill
from totora.raft.storage.wal import SMALL_BYTES
from totora.sim.env.disk import MemoryDisk

# -- the reserve


def test_next_segment_is_preallocated_incrementally() -> None:
    """Each part is synced separately, so that writes can happen in between.

    The append that needs the segment finds it complete.
    """
    disk = WatchedDisk()
    opened = open_node(disk, segment_bytes=3 << 20)
    writer = Writer(opened.log)
    opened.log._reserve.take(0).close()
    disk.rename("reserve", "elsewhere")
    slices = 0
    while opened.log.wants_reserve:
        disk.operations.clear()
        opened.log.reserve()
        assert sum(size for what, _, size in disk.operations if what == "pwrite") == SLICE_BYTES
        assert [what for what, _, _ in disk.operations].count("sync") == 1
        writer.write(10)
        slices += 1
    assert slices == (3 << 20) // SLICE_BYTES
    assert files_of(disk)["reserve"] == bytes(3 << 20)
    opened.log.reserve()
    assert "reserve.tmp" not in files_of(disk)


def test_file_whose_size_was_never_synced_is_not_kept_in_reserve() -> None:
    """After a failed sync, the kernel treats the data and the size of the file as written.

    A power failure shows that they are not on disk.
    """
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    opened.log._reserve.take(0).close()
    disk.remove("reserve")
    begun = False

    def fault(what: str, name: str) -> None:
        nonlocal begun
        begun = begun or (what, name) == ("rename", "reserve")
        if begun and what == "sync":
            raise OSError(errno.EIO, "it says no")

    disk.fault = fault
    with pytest.raises(StorageError, match="it says no"):
        writer.write(*[SEGMENT_BYTES // 10] * 20)
    disk.fault = None
    opened.close()
    again = open_node(disk)
    writer = Writer(again.log, again.contents())
    first = again.log._active.header.number
    while again.log._active.header.number == first:
        writer.write(SEGMENT_BYTES // 10)
    disk.crash(random.Random(1), "lost")
    assert open_node(disk).contents() == writer.model


def test_large_groups_allocate_without_zero_fill() -> None:
    """Large writes use the disk completely, so the next segment is only allocated.

    For small writes, which wait for syncs, it is also filled with zeros as far as needed.
    """
    disk = WatchedDisk()
    opened = open_node(disk, segment_bytes=3 << 20)
    writer = Writer(opened.log)
    opened.log._reserve.take(0).close()
    disk.remove("reserve")
    assert opened.log.reserve_due
    opened.log.reserve()
    assert files_of(disk)["reserve.tmp"] == bytes(3 << 20)
    for _ in range(20):
        writer.write(SMALL_BYTES)
        assert not opened.log.reserve_due
    while not opened.log.reserve_due:
        writer.write(SMALL_BYTES // 2)
    assert opened.log._small_bytes > SLICE_BYTES // 2
    disk.operations.clear()
    while opened.log.wants_reserve:
        writer.write(SMALL_BYTES)
        if opened.log._active.header.number > 1:
            break
    assert not [name for what, name, size in disk.operations if what == "pwrite" and size >= SLICE_BYTES]
    opened.close()
    assert open_node(disk, segment_bytes=3 << 20).contents() == writer.model


def test_segment_is_created_on_demand() -> None:
    """This also happens if only a part is ready, because that file may have the wrong size."""
    disk = WatchedDisk()
    opened = open_node(disk, segment_bytes=2 << 20)
    writer = Writer(opened.log)
    writer.write(1_500_000)
    opened.log.reserve()
    assert "reserve.tmp" in files_of(disk)
    writer.write(1_600_000, 1_700_000)
    opened.close()
    assert disk.open_files == []
    assert open_node(disk, segment_bytes=2 << 20).contents() == writer.model


@pytest.mark.parametrize("size", [0, 100, SEGMENT_BYTES - 1])
def test_small_reserve_is_recreated(size: int) -> None:
    """The file was created with another setting or was truncated. No segment begins in it."""
    disk = WatchedDisk()
    for _ in range(2):
        open_node(disk).close()
    disk.truncate("reserve", size)
    opened = open_node(disk)
    writer = Writer(opened.log)
    writer.write(900, 900, 900, 900, 900)
    name = name_of(2)
    assert header_of(name, files_of(disk)[name]).size_bytes == SEGMENT_BYTES
    assert len(disk.open_files) == 1, "the newest segment"
    opened.close()
    assert open_node(disk).contents() == writer.model


def test_segments_may_change_their_size_between_starts() -> None:
    """The new size is larger or smaller."""
    disk = WatchedDisk()
    model = Model()
    for segment_bytes in (8 << 10, 16 << 10, 64 << 10, 12 << 10):
        opened = open_node(disk, segment_bytes=segment_bytes)
        assert opened.contents() == model
        writer = Writer(opened.log, model)
        for _ in range(8):
            writer.write(2_000, 6_000, 10)
            opened.log.reserve()
        opened.close()
        model = writer.model
    assert open_node(disk).contents() == model


def test_partial_reserve_is_removed_after_crash() -> None:
    """The test covers an unfinished reserve file with and without a complete one."""
    files, model = closed_directory()
    for reserve in ({}, {"reserve": bytes(SEGMENT_BYTES)}):
        disk = disk_of(files | reserve | {"reserve.tmp": b"half"})
        assert open_node(disk).contents() == model
        assert "reserve.tmp" not in files_of(disk)
        assert files_of(disk)["reserve"] == bytes(SEGMENT_BYTES)


def test_reserve_that_is_ready_is_kept() -> None:
    """The next start does not create it again."""
    files, _ = closed_directory()
    disk = disk_of(files)
    open_node(disk).close()
    reserve = disk.names["reserve"]
    disk.operations.clear()
    open_node(disk).close()
    assert disk.names["reserve"] is reserve
    assert not [name for _, name, _ in disk.operations if name == "reserve.tmp"]


def test_zeros_are_written_up_to_the_end_and_no_further() -> None:
    """The size of a part need not divide the size of the segment."""
    disk = MemoryDisk()
    file = disk.open("zeros", create=True)
    zero_fill(file, 0, (1 << 20) + 5)
    zero_fill(file, (1 << 20) + 5, (1 << 20) + 12)
    assert files_of(disk)["zeros"] == bytes((1 << 20) + 12)


# -- files with old records


def test_reused_file_gets_new_salt() -> None:
    """A client cannot know the salt in advance, so it cannot write an entry whose bytes are a valid record."""
    salts: set[int] = set()
    for seed in (1, 2, 3):
        disk = WatchedDisk()
        opened = open_node(disk, seed=seed)
        write_sample_log(opened)
        files = files_of(disk)
        salts |= {header_of(name, files[name]).salt for name in segments_of(files)}
        assert len(salts) == seed * len(segments_of(files))
    assert 0 not in salts, "zeros never read as a record"


def with_a_reserve_of_an_older_release() -> tuple[WatchedDisk, Model]:
    """Return a log whose newest segment is in a file with old records after its end.

    Older releases renamed a removed segment, which became the reserve file.
    """
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    writer.write(10)
    for _ in range(3):
        writer.write(900, 900, 900)
    names = segments_of(disk)
    removed = disk.names[names[1]]
    writer.write(20, truncate_after=1, term=2)
    assert names[1] not in disk.names
    opened.close()
    disk = disk_of(files_of(disk) | {"reserve": bytes(removed.data)})
    reserve = disk.names["reserve"]
    opened = open_node(disk)
    writer = Writer(opened.log, writer.model)
    writer.write(950, 950, 950, 950, term=2)
    writer.write(30, term=2)
    assert disk.names[segments_of(disk)[-1]] is reserve
    return disk, writer.model


def test_records_of_an_earlier_use_are_never_read_as_new() -> None:
    """The old records are valid and begin where the next record will be. Salt, segment number and offset distinguish them."""
    disk, model = with_a_reserve_of_an_older_release()
    newest = segments_of(disk)[-1]
    end = record_spans(files_of(disk)[newest])[-1].end
    assert any(files_of(disk)[newest][end:]), "something of the earlier use is left"
    for _ in range(3):
        disk.crash(random.Random(1), "lost")
        opened = open_node(disk)
        assert opened.contents() == model
        assert list(opened.log.verify()) == []
        writer = Writer(opened.log, model)
        writer.write(10, 20)
        model = writer.model


def test_old_record_never_reappears_after_torn_tail() -> None:
    """A torn tail removes two writes, the second of which is complete. The next write ends directly before the second one."""
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    writer.write(100)
    kept = writer.model
    first = batch(2, size=50)
    opened.log.write([Persist(9, None, None, (first, batch(3, size=60)), 0)])
    torn = record_spans(files_of(disk)[name_of(1)])[1]
    disk.flip(name_of(1), torn.offset + 40)
    disk.crash(random.Random(1), "lost")
    for _ in range(2):
        opened = open_node(disk)
        assert opened.contents() == kept
        disk.crash(random.Random(1), "lost")
    opened = open_node(disk)
    opened.log.write([Persist(9, None, None, (first,), 0)])
    disk.crash(random.Random(1), "lost")
    opened = open_node(disk)
    assert opened.contents().batches == [*kept.batches, first]


@pytest.mark.parametrize("size", [0, 100, 333])
@pytest.mark.parametrize("new_terms", [False, True])
def test_reserve_is_used_on_a_full_disk(size, new_terms):
    """The footer must not need more space, however many sessions and terms it would list."""
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    prepare(opened.log, all_of_it=True)
    disk.capacity_bytes = disk.used_bytes
    while "reserve" in disk.names:
        index = writer.model.last_index + 1
        writer.write(
            size, session=index, sequence=1, term=index << 40 if new_terms else 1, commit_index=index
        )
    opened.close()
    disk.capacity_bytes = None
    opened = open_node(disk)
    assert opened.contents() == writer.model
    assert list(opened.log.verify()) == []
