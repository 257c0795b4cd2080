"""Tests of flipped bits in each region of a segment.

The log reports the position, and never truncates or returns damaged data.
"""

import random

import pytest

from tests.raft.storage.directory import (
    RecordSpan,
    WatchedDisk,
    closed_directory,
    disk_of,
    files_of,
    open_node,
    record_spans,
    segments_of,
    unchanged,
)
from tests.raft.storage.model import batch
from totora.errors import ConfigurationError, RaftError, StorageError
from totora.raft.core.effects import HardState, Persist
from totora.raft.storage.record import RECORD_HEADER_BYTES, RecordType
from totora.raft.storage.segment import FIRST_RECORD, TRAILER_BYTES
from totora.sim.env.disk import MemoryDisk

FILES, MODEL = closed_directory()
SEGMENTS = segments_of(FILES)
NEWEST = SEGMENTS[-1]
REMEDY = "replace this node by a new one; an older copy lacks votes or entries"
SEALED = SEGMENTS[0]


def flipped(files: dict[str, bytes], name: str, offset: int, bit: int = 0) -> WatchedDisk:
    disk = disk_of(files)
    disk.flip(name, offset, bit)
    return disk


def refused(disk: WatchedDisk, error: type[RaftError] = StorageError) -> str:
    """Check that opening fails, changes nothing and leaves no file open. Return the error message."""
    with unchanged(disk), pytest.raises(error) as raised:
        open_node(disk)
    return str(raised.value)


def first(name: str, kind: RecordType) -> RecordSpan:
    return next(span for span in record_spans(FILES[name]) if span.type == kind)


# -- damage in the middle of the log


def test_midlog_corruption() -> None:
    """A flipped bit in the middle of the log is not a torn tail.

    It is reported, and the data is neither truncated nor returned.
    """
    disk = MemoryDisk()
    opened = open_node(disk)
    for index in range(1, 6):
        opened.log.write([Persist(index, None, None, (batch(index),), 0)])
    damaged = record_spans(files_of(disk)[SEALED])[2]
    disk.crash(random.Random(1), "lost")
    disk.flip(SEALED, damaged.offset + RECORD_HEADER_BYTES + 70)
    before = files_of(disk)
    with pytest.raises(StorageError) as raised:
        open_node(disk)
    assert raised.value.path == f"/disk/{SEALED}"
    assert raised.value.offset == damaged.offset
    assert "nothing was cut" in str(raised.value)
    assert files_of(disk) == before


# -- a flip in each region


@pytest.mark.parametrize("at", range(108))
def test_header_flip_is_detected_on_open(at: int) -> None:
    """The test covers each used byte of the header block, in a sealed segment and in the newest one."""
    for name in (SEALED, NEWEST):
        error = ConfigurationError if at in (9, 10, 11) else StorageError
        why = refused(flipped(FILES, name, at, bit=at % 8), error)
        assert f"/disk/{name}" in why
        assert ("restore the file" if name == SEALED else REMEDY) in why or "upgrade" in why


@pytest.mark.parametrize("region", ["salt", "checksum", "length", "synced", "commit", "type", "payload"])
@pytest.mark.parametrize("kind", [RecordType.BATCH, RecordType.HARD_STATE, RecordType.TRUNCATION])
def test_newest_segment_flip_is_detected_on_open(kind: RecordType, region: str) -> None:
    """The test covers each field of each kind of record. A later record proves that the damaged one was synced."""
    where = {"salt": 1, "checksum": 5, "length": 9, "synced": 13, "commit": 17, "type": 24, "payload": 32}
    span = first(NEWEST, kind)
    why = refused(flipped(FILES, NEWEST, span.offset + where[region], bit=2))
    assert f"/disk/{NEWEST} at offset {span.offset:,}: damaged" in why
    assert REMEDY in why


@pytest.mark.parametrize("bit", range(8))
def test_batch_body_flip_is_detected_on_open(bit: int) -> None:
    """The checksum of the record does not cover the body, but the checksum of the batch does."""
    span = first(NEWEST, RecordType.BATCH)
    why = refused(flipped(FILES, NEWEST, span.end - 1, bit))
    assert f"/disk/{NEWEST} at offset {span.offset:,}: damaged" in why


def test_first_record_flip_is_detected() -> None:
    """There is no valid record before the damaged one."""
    why = refused(flipped(FILES, NEWEST, FIRST_RECORD + 40))
    assert f"/disk/{NEWEST} at offset {FIRST_RECORD:,}" in why


def test_sealed_segment_flip_is_detected_on_read() -> None:
    """Opening reads only the footer of the segment. A read and `verify` check the records."""
    at = 3
    span = [span for span in record_spans(FILES[SEALED]) if span.type == RecordType.BATCH][at]
    for offset in (span.offset + 4, span.offset + RECORD_HEADER_BYTES + 8, span.end - 1):
        disk = flipped(FILES, SEALED, offset)
        opened = open_node(disk)
        intact = opened.log.read(1, at, 1 << 20)
        assert intact == MODEL.batches[:at], "what stands before the damage is served"
        (found,) = opened.log.verify()
        assert (found.path, found.offset) == (f"/disk/{SEALED}", span.offset)
        assert str(found).endswith(
            "damaged: not served, not cut; restore the file from a copy of this directory"
        )
        with pytest.raises(StorageError, match=rf"{SEALED} at offset {span.offset:,}: damaged") as raised:
            opened.log.read(1, MODEL.last_index, 1 << 20)
        with pytest.raises(StorageError) as again:
            opened.log.write([Persist(1, None, HardState(9, None), (), 0)])
        assert again.value is raised.value, "a node that holds damage stops"
        opened.close()
        assert record_spans(files_of(disk)[NEWEST]) == record_spans(FILES[NEWEST]), "no mark of a clean end"


def test_mutable_sealed_segment_flip_is_detected_on_open() -> None:
    """Entries that may be uncommitted are read at the start, so that they can be truncated later."""
    name = SEGMENTS[3]
    span = record_spans(FILES[name])[1]
    why = refused(flipped(FILES, name, span.offset + 50))
    assert f"/disk/{name} at offset {span.offset:,}: damaged" in why
    assert "restore the file" in why


@pytest.mark.parametrize("name", SEGMENTS[:-1])
def test_damaged_footer_loses_no_data(name: str) -> None:
    """The records contain the same information. The segment is read instead of its footer, and `verify` reports the footer."""
    footer = record_spans(FILES[name])[-1]
    size = len(FILES[name])
    assert footer.type == RecordType.FOOTER
    for offset in (footer.offset, footer.offset + 9, footer.end - 1, size - 16, size - 11, size - 7):
        opened = open_node(flipped(FILES, name, offset))
        assert opened.contents() == MODEL
        found = list(opened.log.verify())
        repaired = name == SEGMENTS[-2]
        assert [error.path for error in found] == ([] if repaired else [f"/disk/{name}"])
        assert all(error.offset == footer.offset for error in found)
        assert all("restore the file from a copy" in str(error) for error in found)
        opened.close()


def test_later_footer_damage_is_detected_on_use() -> None:
    """The index of a sealed segment is read from its footer when it is needed, not when the log is opened."""
    disk = disk_of(FILES)
    opened = open_node(disk)
    footer = record_spans(FILES[SEALED])[-1]
    disk.flip(SEALED, footer.end - 1)
    assert [(error.path, error.offset) for error in opened.log.verify()] == [
        (f"/disk/{SEALED}", footer.offset)
    ]
    with pytest.raises(StorageError, match=f"{SEALED} at offset {footer.offset:,}: damaged"):
        opened.log.read(1, 2, 1 << 20)


def test_bytes_after_end_are_ignored() -> None:
    """The zeros after the records, the rest of the header block and the reserve file contain no data."""
    size = len(FILES[NEWEST])
    end = record_spans(FILES[NEWEST])[-1].end
    for offset in (2_000, end, end + 5, size - TRAILER_BYTES - 1, size - TRAILER_BYTES, size - 1):
        opened = open_node(flipped(FILES, NEWEST, offset))
        assert opened.contents() == MODEL
        opened.log.write([Persist(1, None, None, (batch(MODEL.last_index + 1, 9, size=900),), 0)])
        opened.close()


def test_batch_that_began_a_segment_is_protected_by_the_mark() -> None:
    """Without the mark of a clean stop, damage in the last batch would look like an interrupted write."""
    disk = disk_of(FILES)
    opened = open_node(disk)
    index = MODEL.last_index
    while segments_of(disk)[-1] == NEWEST:
        index += 1
        opened.log.write([Persist(1, None, None, (batch(index, 9, size=900),), 0)])
    opened.close()
    name = segments_of(disk)[-1]
    written = record_spans(files_of(disk)[name])
    assert [span.type for span in written] == [RecordType.BATCH, RecordType.MARK]
    disk.flip(name, written[0].end - 1)
    with pytest.raises(StorageError, match=f"{name} at offset {written[0].offset:,}: damaged"):
        open_node(disk)


def test_verify_checks_all_data() -> None:
    """This includes data other than entries: hard states, truncations, truncated entries and the rest of the header block."""
    kinds = (RecordType.HARD_STATE, RecordType.TRUNCATION)
    records = [span for span in record_spans(FILES[NEWEST]) if span.type in kinds]
    truncated = record_spans(FILES[NEWEST])[5]
    wanted = [(span.offset + 36, span.offset) for span in (*records, truncated)]
    for offset, named in [*wanted, (3_000, 0)]:
        disk = disk_of(FILES)
        opened = open_node(disk)
        disk.flip(NEWEST, offset)
        assert [error.offset for error in opened.log.verify()] == [named]


def test_verify_names_the_damage_of_every_segment() -> None:
    """There is one error for each damaged segment, in order, and none for a valid log."""
    disk = disk_of(FILES)
    opened = open_node(disk)
    assert list(opened.log.verify()) == []
    for name in SEGMENTS:
        disk.flip(name, FIRST_RECORD + 40)
    found = list(opened.log.verify())
    assert [error.path for error in found] == [f"/disk/{name}" for name in SEGMENTS]
    assert {error.offset for error in found} == {FIRST_RECORD}
    disk.remove(SEALED)
    assert "No such file" in str(next(opened.log.verify()))
