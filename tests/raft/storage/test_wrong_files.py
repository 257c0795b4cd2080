"""Tests of files that are truncated, missing or exchanged. The error names the file, and no data is removed."""

import random
import zlib
from itertools import pairwise

import pytest

from tests.raft.storage.directory import (
    WatchedDisk,
    Writer,
    closed_directory,
    disk_of,
    files_of,
    header_of,
    open_node,
    segments_of,
    unchanged,
    write_sample_log,
)
from tests.raft.storage.model import Model, batch
from totora.errors import ConfigurationError, RaftError, StorageError
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.effects import HardState, Persist
from totora.raft.storage.record import RecordType, encode_record
from totora.raft.storage.segment import FIRST_RECORD, TRAILER_BYTES
from totora.sim.env.disk import MemoryDisk

FILES, MODEL = closed_directory()
SEGMENTS = segments_of(FILES)
NEWEST = SEGMENTS[-1]
REMEDY = "replace this node by a new one; an older copy lacks votes or entries"
SEALED = SEGMENTS[0]


def refused(disk: WatchedDisk, error: type[RaftError] = StorageError) -> str:
    """Check that opening fails, changes nothing and leaves no file open. Return the error message."""
    with unchanged(disk), pytest.raises(error) as raised:
        open_node(disk)
    return str(raised.value)


# -- truncated files


@pytest.mark.parametrize("name", [SEALED, NEWEST])
@pytest.mark.parametrize("size", [0, 1, 100, FIRST_RECORD - 1])
def test_truncated_header_is_refused(name: str, size: int) -> None:
    """The header is too short to identify the segment."""
    disk = disk_of(FILES)
    disk.truncate(name, size)
    assert f"/disk/{name} at offset {size:,}: the file is cut off here" in refused(disk)


@pytest.mark.parametrize("name", [SEALED, SEGMENTS[3], NEWEST])
@pytest.mark.parametrize("back", [1, TRAILER_BYTES, 500])
def test_truncated_segment_is_refused(name: str, back: int) -> None:
    """The file ends within its records, or only zeros are missing. A file that became shorter is not valid."""
    header = header_of(name, FILES[name])
    for size in (FIRST_RECORD, FIRST_RECORD + 100, header.size_bytes - back):
        disk = disk_of(FILES)
        disk.truncate(name, size)
        why = refused(disk)
        assert f"/disk/{name} at offset {size:,}: the file is cut off here" in why
        assert (REMEDY if name == NEWEST else "restore the file") in why


def test_truncated_overflow_footer_loses_no_data() -> None:
    """The footer was larger than the remaining space, so it extended the file. Only a part of the footer is missing."""
    disk = disk_of({})
    opened = open_node(disk)
    writer = Writer(opened.log)
    for index in range(1, 100):
        writer.write(20, session=index, sequence=1, commit_index=index)
    opened.close()
    files = files_of(disk)
    name = min(files)
    grown_bytes = len(files[name]) - header_of(name, files[name]).size_bytes
    assert grown_bytes > TRAILER_BYTES
    for missing in (1, TRAILER_BYTES, grown_bytes):
        disk = disk_of(files)
        disk.truncate(name, len(files[name]) - missing)
        opened = open_node(disk)
        assert opened.contents() == writer.model
        assert [error.path for error in opened.log.verify()] == [f"/disk/{name}"]


@pytest.mark.parametrize("size", [0, 10, FIRST_RECORD, FIRST_RECORD + 100])
def test_segment_truncated_in_use_is_detected(size: int) -> None:
    """The footer and the records are no longer at their positions."""
    disk = disk_of(FILES)
    opened = open_node(disk)
    disk.truncate(SEALED, size)
    assert [error.path for error in opened.log.verify()] == [f"/disk/{SEALED}"]
    with pytest.raises(StorageError, match=f"{SEALED} at offset .*: damaged"):
        opened.log.read(1, 3, 1 << 20)
    disk = disk_of(FILES)
    opened = open_node(disk)
    opened.log.read(1, 1, 1)
    disk.truncate(SEALED, size)
    with pytest.raises(StorageError, match=f"{SEALED} at offset .*: damaged"):
        opened.log.read(1, 3, 1 << 20)


# -- wrong files


@pytest.mark.parametrize("name", SEGMENTS)
def test_missing_segment_is_detected(name: str) -> None:
    """The missing segment is the first, one in the middle, or the newest."""
    disk = disk_of(FILES)
    disk.remove(name)
    why = refused(disk)
    at = SEGMENTS.index(name)
    if name == NEWEST:
        assert f"/disk/{SEGMENTS[-2]}: complete, but the segment that follows it is missing: find" in why
        assert REMEDY in why
    else:
        assert f"/disk/{name}: missing, {SEGMENTS[at + 1]} follows it: restore the file" in why


def test_log_that_lost_all_segments_is_detected() -> None:
    """A directory that was started before is not a new one, even with an empty log. The node would vote twice."""
    disk = disk_of({"IDENTITY": FILES["IDENTITY"]})
    why = refused(disk)
    assert f"/disk: all segments of the log are missing: find them, or {REMEDY}" in why


def test_missing_newest_segment_is_detected_after_rotation_crash() -> None:
    """The crash left the previous segment without a footer. The next start writes it."""
    disk = MemoryDisk()
    opened = open_node(disk)

    def crash(what: str, name: str) -> None:
        if what == "pwrite" and len(segments_of(disk)) == 2:
            raise RuntimeError("power")

    disk.fault = crash
    with pytest.raises(RuntimeError):
        write_sample_log(opened)
    disk.fault = None
    disk.crash(random.Random(1), "lost")
    opened = open_node(disk)
    held = opened.contents()
    opened.log.write([Persist(1, None, None, (batch(held.last_index + 1, 2),), 0)])
    opened.close()
    files = files_of(disk)
    assert len(segments_of(files)) == 2
    del files["000000000002.log"]
    assert f"/disk/{SEALED}: complete, but" in refused(disk_of(files))


def test_missing_newest_segment_is_detected_after_truncation() -> None:
    """The segment had no space for the truncation. It is sealed, so a later segment must exist."""
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    writer.write(10, 20)
    writer.fill()
    writer.write(16, truncate_after=1, term=2, hard_state=HardState(2, None))
    opened.close()
    files = files_of(disk)
    assert segments_of(files) == ["000000000001.log", "000000000002.log"]
    assert open_node(disk_of(files)).contents() == writer.model
    del files["000000000002.log"]
    assert f"/disk/{SEALED}: complete, but" in refused(disk_of(files))


@pytest.mark.parametrize("name", [SEALED, SEGMENTS[3], NEWEST])
def test_foreign_file_of_the_right_name_is_refused(name: str) -> None:
    """The file contains zeros, text or random bytes."""
    noise = random.Random(1).randbytes(8_192)
    for data in (bytes(8_192), b"to whom it may concern\n" * 400, noise):
        why = refused(disk_of(FILES | {name: data}))
        assert f"/disk/{name} at offset 0: not a segment of a totora log, or its header is damaged" in why


@pytest.mark.parametrize("name", [SEALED, SEGMENTS[3], NEWEST, "000000000003.log", "000000000099.log"])
def test_segment_of_another_directory_is_refused(name: str) -> None:
    """The file replaces a segment, follows the newest one, or has an unused number.

    It may contain important data, so it is not removed.
    """
    disk = WatchedDisk()
    opened = open_node(disk, seed=2)
    write_sample_log(opened)
    opened.close()
    source = name if name in disk.names else SEALED
    why = refused(disk_of(FILES | {name: files_of(disk)[source]}), ConfigurationError)
    assert f"/disk/{name} belongs to another data directory: put it back" in why


def test_segment_under_another_name_is_refused() -> None:
    """The newest segment has a higher number, or two segments have exchanged names."""
    renamed = {name: data for name, data in FILES.items() if name != NEWEST}
    why = refused(disk_of(renamed | {"000000000077.log": FILES[NEWEST]}), ConfigurationError)
    assert f"/disk/000000000077.log is segment 10 under another name: rename it to {NEWEST}" in why
    swapped = FILES | {SEGMENTS[1]: FILES[SEGMENTS[2]], SEGMENTS[2]: FILES[SEGMENTS[1]]}
    assert "under another name" in refused(disk_of(swapped), ConfigurationError)


def test_segment_of_a_newer_format_is_refused() -> None:
    """The format of the header may have changed, so the rest of it is not read."""
    disk = disk_of(FILES)
    disk.names[NEWEST].data[8] = 2
    why = refused(disk, ConfigurationError)
    assert f"/disk/{NEWEST} has format version 2, this totora knows 1: upgrade it" in why


@pytest.mark.parametrize("counts", [(1, 1), (2, 1)], ids=["of other sizes", "of other counts"])
def test_segment_of_diverged_copy_is_refused(counts: tuple[int, int]) -> None:
    """Two nodes ran on copies of one directory, and their files were mixed.

    The segments have the same store id and number but different entries.
    """
    start = WatchedDisk()
    open_node(start).close()
    branches: list[dict[str, bytes]] = []
    for branch, count in enumerate(counts):
        disk = disk_of(files_of(start))
        opened = open_node(disk)
        model = Model()
        for n in range(15):
            # The batches have the same size with one or two entries, or different sizes.
            size = 600 - 12 * (count - 1) if counts[0] > 1 else 600 + 40 * branch
            data = join_payloads([b"x" * size] if count == 1 else [b"x" * (size - 300 + 4), b"x" * 304])
            one = Batch.build(Kind.ENTRIES, 1, model.last_index + 1, count, data)
            write = Persist(n, None, None, (one,), model.last_index)
            opened.log.write([write])
            model = model.stages(write)[-1]
        opened.close()
        assert open_node(disk_of(files_of(disk))).contents() == model
        branches.append(files_of(disk))
    one_branch, other_branch = branches
    for name, successor in list(pairwise(segments_of(one_branch)))[:2]:
        why = refused(disk_of(one_branch | {name: other_branch[name]}))
        assert "does not continue it: one of them belongs to another copy, restore the right one" in why
        assert f"/disk/{name}: {successor}" in why or f": {name}" in why


def test_log_without_first_segment_is_refused() -> None:
    """The first segment refers to an earlier entry, and no snapshot contains that entry."""
    disk = disk_of({})
    opened = open_node(disk)
    opened.log._begin_segment((), 5)
    disk.remove(SEALED)
    opened.close()
    why = refused(disk)
    assert (
        "/disk/00000000000000000004.snapshot: missing, the log starts after it with 000000000002.log" in why
    )


# -- records of a later version


@pytest.mark.parametrize("kind", [99, RecordType.BATCH], ids=["type of record", "format of batch"])
def test_newer_record_format_is_not_a_torn_tail(kind: int) -> None:
    """The node was upgraded, wrote another group and crashed. Then it was started with the previous version again."""
    disk = WatchedDisk()
    opened = open_node(disk)
    Writer(opened.log).write(10)
    name, end = segments_of(disk)[0], opened.log._offset
    payload = b"x" if kind == 99 else later(batch(2))
    header = header_of(name, files_of(disk)[name])
    record = encode_record(header.salt, header.number, end, kind, payload, end, 0)  # type: ignore[arg-type]
    disk.crash(random.Random(1), "lost")
    disk.names[name].overwrite(end, record + payload)
    why = refused(disk, ConfigurationError)
    assert (
        why == f"/disk/{name} at offset {end:,} holds what a later version of totora wrote: upgrade this one"
    )


def later(one: Batch) -> bytes:
    """Return the same batch in a future format."""
    data = bytearray(one.data)
    data[4] = 2
    data[:4] = zlib.crc32(data[4:]).to_bytes(4, "little")
    return bytes(data)
