"""Tests of the sequence of segments and their footers. Opening a log is fast, however long it is."""

import random
import tracemalloc
from pathlib import Path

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
    record_spans,
    segments_of,
)
from tests.raft.storage.model import STORE_ID, Model
from totora.raft.core.effects import HardState
from totora.raft.storage.record import RECORD_HEADER_BYTES, RecordType
from totora.raft.storage.segment import (
    FIRST_RECORD,
    FOOTER_BYTES,
    TRAILER_BYTES,
    SegmentHeader,
    name_of,
    number_of,
)
from totora.raft.system.disk import RealDisk

HEADER = bytes.fromhex(
    "544f544f5241574c"  # TOTORAWL
    "01000000"  # format version
    "45332211"  # salt
    "73737373737373737373737373737373"  # store_id
    "0700000000000000"  # number
    "0500000000000000"  # predecessor
    "a00f000000000000"  # predecessor_end
    "2a00000000000000"  # first_index
    "0100000000000000"  # base_index
    "0200000000000000"  # base_term
    "0900000000000000"  # current_term
    "0300000000000000"  # voted_for
    "0020000000000000"  # size_bytes
    "de45182c"  # checksum
)


def log_of(segments: int, segment_bytes: int = SEGMENT_BYTES) -> tuple[dict[str, bytes], Model]:
    """Return the files of a log with this number of full segments and a partial one.

    All entries except the last ones are committed.
    """
    disk = WatchedDisk()
    opened = open_node(disk, segment_bytes=segment_bytes)
    writer = Writer(opened.log)
    while len(segments_of(disk)) <= segments:
        writer.write(900, 30, commit_index=max(0, writer.model.last_index - 2))
        opened.log.reserve()
    writer.write(20, commit_index=writer.model.last_index)
    opened.close()
    return files_of(disk), writer.model


# -- names and headers


def test_header_is_fixed() -> None:
    """The expected bytes are those of version 1, followed by zeros up to the first record."""
    header = SegmentHeader(0x11223345, STORE_ID, 7, 5, 4_000, 42, 1, 2, HardState(9, 3), 8_192)
    assert header.encode() == HEADER.ljust(FIRST_RECORD, b"\0")
    assert header_of(name_of(7), header.encode().ljust(8_192, b"\0")) == header


def test_segment_file_names() -> None:
    """The names contain numbers of 12 digits, from 1. All other files in the directory are no segments."""
    for number in (1, 42, 10**12 - 1):
        assert number_of(name_of(number)) == number
    for name in (
        "",
        "LOCK",
        "IDENTITY",
        "reserve",
        "reserve.tmp",
        "1.log",
        "000000000001",
        "000000000001.",
        "000000000001.txt",
        "000000000001.log.bak",
        "-00000000001.log",
        "00000000000\N{SUPERSCRIPT TWO}.log",
        "00000000000\N{ARABIC-INDIC DIGIT TWO}.log",
        "000000000000.log",
    ):
        assert number_of(name) is None, name


def test_unrelated_files_are_untouched() -> None:
    """One of them has nearly the name of a segment."""
    files, model = closed_directory()
    strangers = {"notes.txt": b"mine", "00000000000\N{SUPERSCRIPT TWO}.log": b"x", "000000000000.log": b"y"}
    disk = disk_of(files | strangers)
    assert open_node(disk).contents() == model
    assert files_of(disk).items() >= strangers.items()


# -- full segments


def test_full_segment_is_sealed_and_has_a_successor() -> None:
    """Its footer names its successor. Only the newest segment has no footer."""
    files, model = log_of(5)
    names = segments_of(files)
    assert names == [name_of(number) for number in range(1, 7)]
    next_index = 1
    for name, before in zip(names, [None, *names[:-1]], strict=True):
        header, records = header_of(name, files[name]), record_spans(files[name])
        assert header.first_index == next_index
        assert header.predecessor == (number_of(before) if before else 0)
        assert header.predecessor_end == (record_spans(files[before])[-1].offset if before else 0)
        next_index += sum(span.type == RecordType.BATCH for span in records)
        assert records[-1].type == (RecordType.MARK if name == names[-1] else RecordType.FOOTER)
    assert next_index == model.last_index + 1
    assert open_node(disk_of(files)).contents() == model


@pytest.mark.parametrize("segment_bytes", [SEGMENT_BYTES, 32 << 10])
def test_opening_reads_headers_and_footers_and_the_newest_segment(segment_bytes: int) -> None:
    """For each sealed segment, opening reads the same small number of bytes and no records."""
    for segments in (4, 16):
        files, model = log_of(segments, segment_bytes)
        disk = disk_of(files)
        opened = open_node(disk, segment_bytes=segment_bytes)
        *sealed, newest = segments_of(files)
        summed_up = 0
        for name in sealed:
            reads = [size for what, file, size in disk.operations if (what, file) == ("pread", name)]
            assert reads[:2] == [FIRST_RECORD, TRAILER_BYTES]
            if name == sealed[-1]:
                del reads[-2:]  # This footer is read to be written again.
            if reads[3:]:
                summed_up += 1
                assert reads[3:] == reads[1:3], "its footer once more"
            assert reads[2] <= len(files[name]) - TRAILER_BYTES - record_spans(files[name])[-1].offset
            assert any(what == "pwrite" and file == name for what, file, _ in disk.operations) == (
                name == sealed[-1]
            )
        assert summed_up == 1, "the summary of one footer is enough"
        assert sum(size for what, file, size in disk.operations if (what, file) == ("pread", newest)) <= (
            FIRST_RECORD + TRAILER_BYTES + len(files[newest])
        )
        assert opened.recovered.commit_index == model.last_index - 1
        assert opened.contents() == model


def test_long_log_needs_little_memory() -> None:
    """Every footer contains the sessions of the whole log, but only one of these summaries is needed."""
    peaks = []
    summary_bytes = 0
    for segments in (10, 40):
        disk = WatchedDisk()
        opened = open_node(disk)
        writer = Writer(opened.log)
        for session in range(1, 1_001):
            writer.write(1, session=session, sequence=1)
        while len(segments_of(disk)) <= segments:
            writer.write(900, 3_000, commit_index=writer.model.last_index)
        summary_bytes = len(opened.log._summary.encode())
        assert summary_bytes > 10_000
        opened.close()
        tracemalloc.start()
        recovered = open_node(disk).recovered
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
        assert len(list(recovered.summary.sessions)) == 1_000
    assert peaks[1] - peaks[0] < 10 * summary_bytes


def test_long_log_needs_few_descriptors(tmp_path: Path) -> None:
    """Opening, writing, truncating and reading keep at most one segment open."""
    files, model = log_of(12)
    disk = disk_of(files)
    opened = open_node(disk)
    assert disk.open_files == [segments_of(files)[-1]]
    opened.contents()
    list(opened.log.verify())
    assert len(disk.open_files) == 1
    writer = Writer(opened.log, model)
    for _ in range(4):
        writer.write(900, 900, 900)
        opened.log.reserve()
    assert len(disk.open_files) == 1
    writer.write(10, truncate_after=model.last_index - 3, term=2)
    writer.write(10, truncate_after=model.last_index - 20, term=3)
    assert len(disk.open_files) == 1
    opened.close()
    assert disk.open_files == []
    for name, data in files.items():
        (tmp_path / name).write_bytes(data)
    before = len(list(Path("/dev/fd").iterdir()))
    real = open_node(RealDisk(str(tmp_path)))  # type: ignore[arg-type]
    assert real.contents() == model
    assert len(list(Path("/dev/fd").iterdir())) == before + 3, (
        "the lock file, the directory, which is locked too, and the newest segment"
    )
    real.close()
    assert len(list(Path("/dev/fd").iterdir())) == before


def test_batch_larger_than_a_segment_gets_one_of_its_own_size() -> None:
    """The large batch is the first one, follows another large one, or is between small ones."""
    for sizes in ((30_000,), (100, 30_000, 40_000, 20), (10, 9_000, 10)):
        disk = WatchedDisk()
        opened = open_node(disk)
        writer = Writer(opened.log)
        writer.write(*sizes)
        opened.close()
        assert open_node(disk).contents() == writer.model
        assert max(map(len, files_of(disk).values())) > max(sizes)


def test_hard_state_survives_its_segment() -> None:
    """Each segment begins with the current hard state, so the newest segment is sufficient."""
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    writer.write(10, hard_state=HardState(3, 2), term=3)
    while len(segments_of(disk)) < 4:
        writer.write(900, term=3)
    opened.close()
    assert header_of(name_of(4), files_of(disk)[name_of(4)]).hard_state == HardState(3, 2)
    assert open_node(disk).contents() == writer.model


def test_commit_index_outlives_segment() -> None:
    """The power fails when the next segment has just begun. Only the footer contains the commit index."""
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    writer.write(10, 20)
    writer.write(30, commit_index=2)
    writer.fill()
    name = name_of(2)

    left = len(["the footer", "its trailer"])

    def fail(what: str, file: str) -> None:
        nonlocal left
        if what == "pwrite" and name in disk.names:
            left -= 1
            if left < 0:
                raise RuntimeError("power")

    disk.fault = fail
    with pytest.raises(RuntimeError):
        writer.write(40)
    disk.fault = None
    disk.crash(random.Random(1), "lost")
    assert record_spans(files_of(disk)[name]) == []
    opened = open_node(disk)
    assert opened.recovered.commit_index == 2
    assert opened.recovered.last_index == 4


def test_footer_summarizes_whole_log() -> None:
    """This includes data from before the start that wrote the footer: sessions, and the last user entry."""
    disk = WatchedDisk()
    model = Model()
    for session in (1, 2, 3):
        opened = open_node(disk)
        assert opened.contents() == model
        writer = Writer(opened.log, model)
        for n in range(8):
            writer.write(900, session=session, sequence=1 + n, commit_index=writer.model.last_index)
        opened.close()
        model = writer.model
    opened = open_node(disk)
    assert opened.contents() == model
    sessions = opened.recovered.summary.sessions
    for session in (1, 2, 3):
        known = sessions.get(session)
        assert known is not None
        assert known.next_sequence == 9


def test_hard_state_that_fills_a_segment_is_in_the_next_one() -> None:
    """The hard state is in the header of the next segment and also in a record there."""
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    writer.write(10)
    writer.fill()
    writer.write(hard_state=HardState(5, 1))
    assert len(segments_of(disk)) == 2
    opened.close()
    opened = open_node(disk)
    assert opened.contents() == writer.model
    assert opened.recovered.hard_state == HardState(5, 1)


# -- the mark of a clean shutdown


def test_clean_close_is_marked_once() -> None:
    """Opening and closing a log repeatedly does not fill it."""
    disk = WatchedDisk()
    opened = open_node(disk)
    opened.close()
    assert record_spans(files_of(disk)[name_of(1)]) == [], "an empty segment has nothing to vouch for"
    opened = open_node(disk)
    Writer(opened.log).write(10)
    opened.close()
    once = record_spans(files_of(disk)[name_of(1)])
    assert [span.type for span in once] == [RecordType.BATCH, RecordType.MARK]
    for _ in range(3):
        open_node(disk).close()
    assert record_spans(files_of(disk)[name_of(1)]) == once


def test_close_mark_always_fits() -> None:
    """This also applies to a segment that is completely full. The next write begins another segment."""
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    writer.fill()
    opened.close()
    records = record_spans(files_of(disk)[name_of(1)])
    assert records[-1].type == RecordType.MARK
    assert segments_of(disk) == [name_of(1)]
    assert records[-1].end + RECORD_HEADER_BYTES + FOOTER_BYTES + TRAILER_BYTES <= SEGMENT_BYTES
    for size in (10, 20):
        opened = open_node(disk)
        assert opened.contents() == writer.model
        writer = Writer(opened.log, writer.model)
        writer.write(size)
        opened.close()
    assert segments_of(disk) == [name_of(1), name_of(2)]


def test_term_is_written_before_its_entries():
    disk = WatchedDisk()
    Writer(open_node(disk).log).write(10, term=2, hard_state=HardState(2))
    assert [record.type for record in record_spans(files_of(disk)[name_of(1)])] == [
        RecordType.HARD_STATE,
        RecordType.BATCH,
    ]
