"""Tests of snapshot files: their content is the same on every node, and damaged or wrong files are never used."""

import errno
import random
import zlib
from base64 import b64encode
from hashlib import blake2b

import pytest

from tests.machinery.sizes import sized
from tests.raft.storage.compacted import PARTS, bytes_of, fold, receive, take
from tests.raft.storage.directory import WatchedDisk, disk_of, files_of
from tests.raft.storage.model import CONFIGURATION, batch
from totora.errors import ConfigurationError, ProtocolError, StorageError
from totora.ports import Disk
from totora.raft.core.summary import LogSummary, Snapshot
from totora.raft.storage.memory import MemoryDisk as VolatileDisk
from totora.raft.storage.segment import is_shortage
from totora.raft.storage.snapshot_format import (
    PART_BYTES_MAX,
    SAMPLE_BYTES,
    Damage,
    encode_end,
    encode_header,
    encode_part,
)
from totora.raft.storage.snapshots import SYNC_BYTES, SnapshotFiles, index_of, snapshot_name

HISTORY = [batch(1, count=3), batch(4, session=1 << 40, sequence=1), batch(5, 2)]
SNAPSHOT, DATA = bytes_of(HISTORY)
NAME = snapshot_name(5)

GOLDEN = bytes.fromhex(
    "544f544f5241534e"  # TOTORASN
    "01000000"  # format version
    "04000000"  # summary_bytes
    "2a00000000000000"  # last_included_index
    "0700000000000000"  # last_included_term
    "4887e11c"  # checksum
    "73756d6d"  # the summary
    "03000000"  # stored_bytes
    "03000000"  # raw_bytes
    "a055e809"  # checksum
    "616263"  # the part, uncompressed
    "544f544f52414e44"  # TOTORAND
    "0100000000000000"  # parts
    "0300000000000000"  # raw_bytes
    "6b00000000000000"  # size_bytes
    "e465910f46f58ec3d2782a84ab7f7b27"  # digest
    "5f2bfd23"  # checksum
)


def opened(disk: Disk) -> SnapshotFiles:
    files = SnapshotFiles(disk)
    files.open()
    return files


def flipped(offset: int, bit: int = 0) -> WatchedDisk:
    disk = disk_of({NAME: DATA})
    disk.flip(NAME, offset, bit)
    return disk


# -- the format


def test_file_format_is_stable() -> None:
    """The expected bytes are those of version 1."""
    files = opened(VolatileDisk())
    writer = files.begin(42, 7, b"summ")
    writer.write(b"abc")
    snapshot = writer.finish()
    assert files.read(snapshot, 0, 1 << 20) == GOLDEN
    assert snapshot == Snapshot(42, 7, len(GOLDEN), GOLDEN[-20:-4])


def test_part_is_compressed_if_it_gets_smaller() -> None:
    """The test does not compare the compressed bytes, because they depend on zlib."""
    for part, data in ((b"x" * 100, zlib.compress(b"x" * 100, 1)), (bytes(range(256)), bytes(range(256)))):
        lengths = len(data).to_bytes(4, "little") + len(part).to_bytes(4, "little")
        checksum = zlib.crc32(lengths + data).to_bytes(4, "little")
        assert bytes_of(HISTORY, [part])[1].endswith(lengths + checksum + data, 0, -52)


def test_incompressible_part_is_stored_raw() -> None:
    """A sample is compressed first. Compressing the whole part would take longer than writing it and save little space."""
    noise = random.Random(1).randbytes(64 << 10)
    hardly = b64encode(noise)
    assert len(encode_part(hardly)[1]) == len(hardly)
    assert len(encode_part(hardly[:SAMPLE_BYTES])[1]) < SAMPLE_BYTES
    assert len(encode_part(b"much the same " * 10_000)[1]) < 10_000


def test_file_is_deterministic() -> None:
    """The file contains no data about the node, the directory or the time."""
    assert bytes_of(HISTORY) == (SNAPSHOT, DATA)
    disk = WatchedDisk("/elsewhere")
    assert take(opened(disk), HISTORY) == SNAPSHOT
    assert files_of(disk) == {NAME: DATA}


def test_snapshot_file_names() -> None:
    """The names contain indexes of 20 digits, from 1. All other files in the directory are no snapshots."""
    for index in (1, 42, 10**20 - 1):
        assert index_of(snapshot_name(index)) == index
    for name in (
        "",
        "1.snapshot",
        "snapshot.tmp",
        "incoming.tmp",
        f"{0:020d}.snapshot",
        f"{7:020d}.snapshot.bak",
    ):
        assert index_of(name) is None, name
    assert index_of("0000000000000000000\N{SUPERSCRIPT TWO}.snapshot") is None
    assert index_of(f"{1:020d}.log") is None


# -- writing and reading


@pytest.mark.parametrize("make", [WatchedDisk, VolatileDisk])
def test_snapshot_round_trip(make: type[WatchedDisk | VolatileDisk]) -> None:
    """The parts and the summary are the same for the object that wrote them and after the files are opened again."""
    disk = make()
    files = opened(disk)
    rng = random.Random(1)
    parts = [*PARTS, rng.randbytes(PART_BYTES_MAX), b"z" * PART_BYTES_MAX, b"end"]
    snapshot = take(files, HISTORY, parts)
    for reader in (files, opened(disk)):
        assert reader.found() == [snapshot]
        assert reader.damaged == []
        assert list(reader.parts(snapshot)) == parts
        assert reader.summary(snapshot).encode() == fold(HISTORY).encode()
        assert reader.verify(snapshot).encode() == fold(HISTORY).encode()
    assert snapshot.size_bytes < 2 * PART_BYTES_MAX, "the compressible part is small"


def test_empty_snapshot() -> None:
    """A log without a state machine has no parts."""
    files = opened(VolatileDisk())
    snapshot = take(files, HISTORY, [])
    assert list(files.parts(snapshot)) == []
    assert files.summary(snapshot).encode() == fold(HISTORY).encode()


def test_large_summary_is_read() -> None:
    """The summary is larger than the data of one read call."""
    history = [batch(index, session=index << 20, sequence=1) for index in range(1, 20_000)]
    files = opened(VolatileDisk())
    snapshot = take(files, history)
    assert snapshot.size_bytes > 1 << 16
    summary = fold([*history])
    summary_bytes = summary.encode()
    writer = files.begin(7, 1, summary_bytes + bytes(300_000))
    other = writer.finish()
    assert list(files.parts(other)) == []
    assert list(files.parts(snapshot)) == list(PARTS)


@pytest.mark.parametrize("size", [0, PART_BYTES_MAX + 1])
def test_part_size_is_limited(size: int) -> None:
    writer = opened(VolatileDisk()).begin(1, 1, b"")
    with pytest.raises(ValueError, match=f"a part has 1 to 1,048,576 bytes, not {size:,}"):
        writer.write(bytes(size))


def test_large_file_is_synced_incrementally() -> None:
    """Therefore no single sync takes long."""
    disk = WatchedDisk()
    rng = random.Random(1)
    writer = opened(disk).begin(1, 1, b"")
    for _ in range(20):
        writer.write(rng.randbytes(PART_BYTES_MAX))
        unsynced = sum(len(piece) for _, piece in disk.names["snapshot.tmp"].unsynced)
        assert unsynced < SYNC_BYTES
    assert writer.size_bytes > 20 * PART_BYTES_MAX
    assert [what for what, _, _ in disk.operations].count("sync") == 2
    writer.finish()


def test_several_snapshots_are_listed_the_newest_first() -> None:
    """Snapshots that are not kept are removed, except those newer than all kept ones."""
    disk = WatchedDisk()
    files = opened(disk)
    snapshots = [take(files, HISTORY[:count]) for count in (2, 1, 3)]
    assert [one.last_included_index for one in files.found()] == [5, 4, 3]
    files.remove_older([])
    assert len(files.found()) == 3
    files.remove_older([snapshots[0]])
    assert [one.last_included_index for one in files.found()] == [5, 4]
    files.remove_older([snapshots[2]])
    assert files.found() == opened(disk).found() == [snapshots[2]]


def test_damaged_snapshots_are_removed_with_old_ones() -> None:
    """A damaged snapshot is removed when a newer valid one exists."""
    disk = disk_of({snapshot_name(3): b"x", snapshot_name(9): b"y", "000000000001.log": b""})
    files = opened(disk)
    snapshot = take(files, HISTORY)
    files.remove_older([snapshot])
    assert set(files_of(disk)) == {"000000000001.log", NAME, snapshot_name(9)}


def test_unfinished_snapshots_are_removed() -> None:
    """The next start or the next new snapshot removes it. No other file changes."""
    unfinished = {"snapshot.tmp": b"x", "incoming.tmp": b"y"}
    disk = disk_of({**unfinished, NAME: DATA, "reserve.tmp": b"", "snapshot.bak": b""})
    SnapshotFiles(disk).inspect()
    assert len(files_of(disk)) == 5
    assert opened(disk).found() == [SNAPSHOT]
    assert sorted(files_of(disk)) == [NAME, "reserve.tmp", "snapshot.bak"]
    files = opened(disk)
    files.begin(6, 2, b"")
    files.receive(SNAPSHOT)
    assert take(files, HISTORY) == SNAPSHOT
    assert receive(files, SNAPSHOT, DATA).encode() == fold(HISTORY).encode()
    assert sorted(files_of(disk)) == [NAME, "reserve.tmp", "snapshot.bak"]


def test_aborted_writer_leaves_no_files() -> None:
    disk = WatchedDisk()
    files = opened(disk)
    writer, incoming = files.begin(1, 1, b""), files.receive(SNAPSHOT)
    for unfinished in (writer, incoming, writer):
        unfinished.abandon()
    assert files_of(disk) == {}
    assert disk.open_files == []
    assert files.found() == []


def test_volatile_disk() -> None:
    """The disk is empty at first, and a removed file can still be read while it is open."""
    disk: Disk = VolatileDisk()
    disk.prepare()
    disk.lock("LOCK").release()
    assert disk.list() == []
    file = disk.open("a", create=True)
    file.pwrite([b"12", memoryview(b"345")], 2, sync=True)
    assert (file.pread(4, 0), file.size()) == (b"\0\00012", 7)
    with pytest.raises(FileExistsError):
        disk.open("a", create=True)
    with pytest.raises(FileNotFoundError):
        disk.open("b")
    disk.rename("a", "b")
    assert disk.open("b").pread(99, 5) == b"45"
    disk.remove("b")
    assert disk.list() == []
    assert file.pread(1, 6) == b"5", "who has it open still reads it"


# -- transfer between nodes


@pytest.mark.parametrize("piece_bytes", [1, 100, 1 << 20])
def test_snapshot_is_sent_verbatim(piece_bytes: int) -> None:
    """The pieces may have any size."""
    sender, disk = opened(disk_of({NAME: DATA})), WatchedDisk()
    files = opened(disk)
    incoming = files.receive(SNAPSHOT)
    offset = 0
    while offset < SNAPSHOT.size_bytes:
        piece = sender.read(SNAPSHOT, offset, piece_bytes)
        incoming.write(offset, piece)
        offset += len(piece)
    assert sender.read(SNAPSHOT, SNAPSHOT.size_bytes, 10) == b""
    assert files.found() == [], "nobody takes it before it is complete"
    assert incoming.finish().encode() == fold(HISTORY).encode()
    assert files_of(disk) == {NAME: DATA}
    assert files.found() == [SNAPSHOT]
    assert list(files.parts(SNAPSHOT)) == list(PARTS)
    assert disk.open_files == []


def test_chunks_must_be_in_order() -> None:
    """Repeated pieces are ignored. A gap and a piece after the end are refused, and nothing is stored."""
    files = opened(WatchedDisk())
    incoming = files.receive(SNAPSHOT)
    incoming.write(0, DATA[:50])
    incoming.write(10, DATA[10:70])
    incoming.write(0, DATA[:70])
    incoming.write(70, b"")
    with pytest.raises(ProtocolError, match="a chunk at 71, and 70 bytes are here"):
        incoming.write(71, b"x")
    with pytest.raises(ProtocolError, match="a chunk at -1"):
        incoming.write(-1, b"x")
    with pytest.raises(ProtocolError, match=f"bytes of a file of {len(DATA)}"):
        incoming.write(70, DATA[70:] + b"x")
    with pytest.raises(ProtocolError, match="and 70 bytes are here"):
        incoming.write(71, b"x")
    incoming.write(70, memoryview(DATA)[70:])
    incoming.finish()


def test_large_download_is_synced_incrementally() -> None:
    disk = WatchedDisk()
    rng = random.Random(1)
    snapshot, data = bytes_of(HISTORY, [rng.randbytes(PART_BYTES_MAX) for _ in range(9)])
    receive(opened(disk), snapshot, data, 1 << 20)
    assert [what for what, _, _ in disk.operations].count("sync") == 2


def refused(snapshot: Snapshot, data: bytes) -> str:
    """Check that the received snapshot is refused and that no file remains. Return the error message."""
    disk = WatchedDisk()
    files = opened(disk)
    with pytest.raises(ProtocolError) as raised:
        receive(files, snapshot, data)
    assert files.found() == []
    assert files_of(disk) == {}
    assert disk.open_files == []
    return str(raised.value)


def test_incomplete_file_is_refused() -> None:
    for size in range(0, len(DATA), 7):
        assert "the received file is not a valid snapshot" in refused(SNAPSHOT, DATA[:size])


def test_file_must_match_offer() -> None:
    """The file is valid and has the same size, but another index or another digest."""
    other, data = bytes_of([*HISTORY[:-1], batch(5, 3)])
    assert len(data) == len(DATA)
    assert "another snapshot" in refused(SNAPSHOT, data)
    for named in (
        Snapshot(6, 2, other.size_bytes, SNAPSHOT.digest),
        Snapshot(5, 3, other.size_bytes, SNAPSHOT.digest),
        Snapshot(5, 2, other.size_bytes, other.digest),
    ):
        assert "another snapshot" in refused(named, DATA)


def test_bit_flip_in_transfer_is_detected() -> None:
    for offset in range(len(DATA)):
        data = bytearray(DATA)
        data[offset] ^= 1 << offset % 8
        refused(SNAPSHOT, bytes(data))


def made_of(summary: bytes, *parts: tuple[bytes, bytes]) -> tuple[Snapshot, bytes]:
    """Return a file with valid checksums and any content."""
    pieces = [encode_header(5, 2, summary), *(piece for part in parts for piece in part)]
    before = blake2b(b"".join(pieces), digest_size=16)
    size = sum(map(len, pieces)) + 52
    end, digest = encode_end(len(parts), 0, size, before)
    return Snapshot(5, 2, size, digest), b"".join((*pieces, end))


def part_of(data: bytes, raw_bytes: int) -> tuple[bytes, bytes]:
    packed = len(data).to_bytes(4, "little") + raw_bytes.to_bytes(4, "little")
    return packed + zlib.crc32(packed + data).to_bytes(4, "little"), data


def test_decompression_is_bounded_by_declared_size() -> None:
    """The part is small but would expand to a large size, or is invalid, or has extra bytes at its end.

    The checksums are valid.
    """
    summary = fold(HISTORY).encode()
    bomb = zlib.compress(bytes(50 << 20), 9)
    for data, raw_bytes, why in (
        (bomb, PART_BYTES_MAX, "another length than it states"),
        (zlib.compress(b"a" * 99), 100, "another length than it states"),
        (zlib.compress(b"a" * 100)[:-1], 100, "another length than it states"),
        (zlib.compress(b"a" * 100) + b"x", 100, "another length than it states"),
        (b"no zlib", 100, "the part is damaged: "),
        (b"a" * 100, 99, "the part is damaged"),
        (b"", 0, "the part is damaged"),
        (zlib.compress(bytes(2 << 20)), 2 << 20, "the part is damaged"),
    ):
        assert why in refused(*made_of(summary, part_of(data, raw_bytes)))


def test_wrong_counts_are_rejected() -> None:
    """Each part must also end before the end block begins."""
    summary = fold(HISTORY).encode()
    assert "the end does not match" in refused(*made_of(summary, encode_part(b"abc")))
    short = encode_part(b"abcdef")
    assert "the part is damaged" in refused(*made_of(summary, (short[0], short[1][:-1])))
    assert "the part is damaged" in refused(*made_of(summary, (b"\1\0\0\0", b"\1")))


@pytest.mark.parametrize("summary", [b"", b"summ", bytes.fromhex("9590000000" + "90")])
def test_invalid_summary_is_rejected(summary: bytes) -> None:
    """The checksums are valid, but the summary is missing, invalid or without a configuration."""
    assert "invalid summary" in refused(*made_of(summary))


def test_newer_format_is_rejected() -> None:
    """This applies to a file from a peer and to one in the directory.

    The error for the latter refers to the program version, not to damage.
    """
    newer = bytearray(DATA)
    newer[8] = 2
    assert "has format version 2, this totora knows 1: upgrade it" in refused(SNAPSHOT, bytes(newer))
    with pytest.raises(ConfigurationError, match=rf"/disk/{NAME} has format version 2, .*: upgrade it"):
        opened(disk_of({NAME: bytes(newer)}))


# -- damage


def test_bit_flip_in_file_is_detected() -> None:
    """The damage is found when the directory is opened or when the file is read.

    The error contains the position, and no file is removed.
    """
    for offset in range(len(DATA)):
        for bit in range(0, 8, sized(small=3, large=1)):
            disk = flipped(offset, bit)
            try:
                files = opened(disk)
            except ConfigurationError:
                assert 8 <= offset < 12, "the format version"
                continue
            if files.damaged:
                assert files.found() == []
                (damage,) = files.damaged
            else:
                (found,) = files.found()
                assert found == SNAPSHOT, "header and end are sound"
                with pytest.raises(StorageError) as raised:
                    list(files.parts(found))
                damage = raised.value
            assert damage.path == f"/disk/{NAME}"
            assert damage.offset is not None
            assert damage.offset <= offset
            assert "not used; restore the file from a copy" in str(damage)
            assert files.newest(lambda damage: None) is None
            assert len(files_of(disk)) == 1
            assert disk.open_files == []


def test_wrong_file_size_is_detected() -> None:
    for data in (*(DATA[:size] for size in range(len(DATA))), DATA + b"\0", DATA + DATA):
        files = opened(disk_of({NAME: data}))
        assert files.found() == []
        assert len(files.damaged) == 1


def test_foreign_file_is_detected() -> None:
    """The file contains random bytes, another snapshot, or this snapshot under another name."""
    for data in (random.Random(1).randbytes(3_000), bytes(3_000)):
        (damage,) = opened(disk_of({NAME: data})).damaged
        assert "at offset 0: not a snapshot of a totora log, or its header is damaged" in str(damage)
    (damage,) = opened(disk_of({snapshot_name(6): DATA})).damaged
    assert f"/disk/{snapshot_name(6)} at offset 0: it is {NAME} under another name" in str(damage)


def test_file_replaced_during_use_is_detected() -> None:
    """The file is replaced by another valid one, replaced by a shorter one, or removed."""
    other = bytes_of([*HISTORY[:-1], batch(5, 3)])[1]
    for data in (other, DATA[:40], DATA[:-60]):
        disk = disk_of({NAME: DATA})
        files = opened(disk)
        disk.names[NAME].data[:] = data
        with pytest.raises(StorageError, match=NAME):
            list(files.parts(SNAPSHOT))
        with pytest.raises(StorageError, match=NAME):
            files.summary(SNAPSHOT)
    disk = disk_of({NAME: DATA})
    files = opened(disk)
    disk.remove(NAME)
    for read in (files.summary, files.verify, lambda found: files.read(found, 0, 1)):
        with pytest.raises(StorageError, match="No such file"):
            read(SNAPSHOT)


def test_file_truncated_during_read_is_detected() -> None:
    """The file ends after any of its parts."""
    rng = random.Random(1)
    parts = [rng.randbytes(300_000) for _ in range(3)]
    snapshot, data = bytes_of(HISTORY, parts)
    for size in (100, len(data) - 52 - 2 * 300_012, 300_005, 700_000):
        disk = disk_of({NAME: data})
        reading = opened(disk).parts(snapshot)
        assert next(reading) == parts[0]
        disk.truncate(NAME, size)
        with pytest.raises(StorageError, match=NAME):
            list(reading)


def test_unreadable_file_counts_as_damaged() -> None:
    """There is a bad sector in its header or in its middle. An older snapshot may be used."""
    for failing in (1, 5):
        disk = disk_of({NAME: DATA})
        take(opened(disk), HISTORY[:2])
        left = failing

        def fault(what: str, name: str) -> None:
            nonlocal left
            if (what, name) == ("pread", NAME):
                left -= 1
                if left < 0:
                    raise OSError(5, "Input/output error")

        disk.fault = fault
        files = opened(disk)
        errors = list(files.damaged)
        newest = files.newest(errors.append)
        assert newest is not None
        assert newest[0].last_included_index == 4
        assert [str(damage) for damage in errors] == [
            f"/disk/{NAME}: Input/output error: check the disk and start the node again"
        ]


def test_removed_or_replaced_snapshot_is_not_sent() -> None:
    """A node that requests it does not get bytes of another snapshot."""
    disk = disk_of({NAME: DATA})
    files = opened(disk)
    other = take(files, HISTORY, [b"other"])
    assert other.last_included_index == SNAPSHOT.last_included_index
    with pytest.raises(StorageError, match="is not there any more: ask for a newer one"):
        files.read(SNAPSHOT, 0, 10)
    reading = files.parts(other)
    assert files.read(other, 0, 8) == b"TOTORASN"
    newer = take(files, [*HISTORY, batch(6, 2)])
    assert next(reading) == b"other"
    files.remove_older([newer])
    assert list(reading) == [], "who has it open reads it to the end"
    with pytest.raises(StorageError, match="is not there any more"):
        files.read(other, 0, 8)


def test_newest_intact_snapshot_is_chosen() -> None:
    """If the newest snapshot is damaged, an older one is used and the damage is reported."""
    disk = disk_of({NAME: DATA})
    files = opened(disk)
    older = take(files, HISTORY[:2])
    errors: list[StorageError] = []
    newest = files.newest(errors.append)
    assert newest is not None
    assert newest[0] == SNAPSHOT
    assert newest[1].encode() == fold(HISTORY).encode()
    disk.flip(NAME, len(DATA) - 70)
    newest = files.newest(errors.append)
    assert newest is not None
    assert newest[0] == older
    assert [damage.path for damage in errors] == [f"/disk/{NAME}"]


def test_summary_is_a_copy() -> None:
    """Changes to the copy do not affect the file."""
    files = opened(disk_of({NAME: DATA}))
    files.summary(SNAPSHOT).append(batch(6, 2))
    summary: LogSummary = files.summary(SNAPSHOT)
    assert summary.last_user_index == 5
    assert summary.configuration == CONFIGURATION


def test_intact_snapshot_is_kept_over_damaged_one() -> None:
    """At the start the newest snapshot was damaged and the previous one was used.

    The next new snapshot does not remove the valid ones.
    """
    disk = WatchedDisk()
    intact = take(opened(disk), HISTORY[:2])
    corrupted = take(opened(disk), HISTORY[:3])
    name = snapshot_name(corrupted.last_included_index)
    disk.flip(name, len(files_of(disk)[name]) // 2)
    files = opened(disk)
    newest = files.newest(lambda damage: None)
    assert newest is not None
    assert newest[0] == intact
    assert files.found() == [intact], "neither sent to peers nor copied into a backup"
    latest = take(files, HISTORY)
    files.remove_older(files.found()[:2])
    assert opened(disk).found() == [latest, intact]


# -- disk space


def test_snapshot_leaves_room_for_the_log() -> None:
    """All nodes take snapshots at the same indexes, so their disks become full together.

    A snapshot can wait, but the log cannot.
    """
    disk = WatchedDisk()
    files = SnapshotFiles(disk)
    files.log_needs_bytes = lambda: 300_000
    disk.capacity_bytes = 5 << 20
    writer = files.begin(5, 2, fold(HISTORY).encode())
    least = disk.free_bytes()
    rng = random.Random(1)

    def fill_disk() -> None:
        nonlocal least
        while True:
            writer.write(rng.randbytes(100_000))
            least = min(least, disk.free_bytes())

    with pytest.raises(StorageError, match="no space left: free at least") as raised:
        fill_disk()
    assert 300_000 <= least < 500_000
    assert is_shortage(raised.value)
    assert "start the node again" not in str(raised.value)
    assert (disk.names, disk.open_files) == ({}, [])


@pytest.mark.parametrize(
    ("suffix", "file_mib", "left_mib"), [("snapshot", 8, 6), ("snapshot", 1, 2), ("checkpoint", 8, 8)]
)
def test_file_leaves_room_for_a_machine_on_disk(suffix: str, file_mib: int, left_mib: int) -> None:
    """A snapshot frees the log, so it may use more of the reserve than a checkpoint, and a small one even more."""
    disk = WatchedDisk()
    files = SnapshotFiles(disk, suffix)
    files.room.reserve_bytes, files.room.pending_bytes = 7 << 20, lambda: 1 << 20
    snapshot = Snapshot(5, 2, file_mib << 20, b"")
    disk.capacity_bytes = ((file_mib + left_mib) << 20) - 1
    with pytest.raises(StorageError, match="no space left: free at least"):
        files.receive(snapshot)
    disk.capacity_bytes += 1
    files.receive(snapshot).abandon()
    assert not files.room.borrowed_bytes


@pytest.mark.parametrize("free_bytes", [len(DATA) - 1, len(DATA) + 299_999])
def test_download_is_refused_without_space(free_bytes: int) -> None:
    """The size is known before the first piece arrives. If there is enough space, it is allocated immediately."""
    disk = WatchedDisk()
    files = SnapshotFiles(disk)
    files.log_needs_bytes = lambda: 300_000
    disk.capacity_bytes = free_bytes
    with pytest.raises(StorageError, match="no space left: free at least"):
        files.receive(SNAPSHOT)
    assert (disk.names, disk.open_files) == ({}, [])
    disk.capacity_bytes = 300_000 + len(DATA)
    incoming = files.receive(SNAPSHOT)
    assert disk.free_bytes() == 300_000
    incoming.write(0, DATA)
    incoming.finish()
    assert files.found() == [SNAPSHOT]


def test_descriptor_exhaustion_is_not_corruption() -> None:
    disk = disk_of({NAME: DATA})

    def fault(what: str, name: str) -> None:
        if what == "open":
            raise OSError(errno.EMFILE, "Too many open files")

    files = opened(disk)
    disk.fault = fault
    with pytest.raises(StorageError, match="no file descriptor is left"):
        files.newest(lambda damage: None)
    with pytest.raises(StorageError, match="no file descriptor is left"):
        opened(disk)
    disk.fault = None
    newest = files.newest(lambda damage: None)
    assert newest is not None
    assert newest[0] == SNAPSHOT


def test_removal_continues_after_error() -> None:
    """The error is reported at the end. Otherwise later snapshots would fill the disk."""
    disk = WatchedDisk()
    files = opened(disk)
    taken = [take(files, HISTORY[:count]) for count in (1, 2, 3)]
    stuck = snapshot_name(taken[0].last_included_index)

    def fault(what: str, name: str) -> None:
        if (what, name) == ("remove", stuck):
            raise OSError(errno.EPERM, "Operation not permitted")

    disk.fault = fault
    with pytest.raises(StorageError, match=f"{stuck}: Operation not permitted"):
        files.remove_older([taken[2]])
    assert sorted(disk.names) == [stuck, snapshot_name(taken[2].last_included_index)]


def test_unread_parts_have_the_content_of_the_parts() -> None:
    parts = [b"x" * 100_000, random.Random(1).randbytes(300), b"y"]
    snapshot, data = bytes_of(HISTORY, parts)
    for part, unread in zip(parts, opened(disk_of({NAME: data})).unread_parts(snapshot), strict=True):
        assert unread.beginning
        assert part.startswith(unread.beginning)
        assert (unread.size_bytes, unread.read()) == (len(part), part)


def test_damage_of_an_unread_part_is_found_when_it_is_read() -> None:
    part = random.Random(1).randbytes(300)
    snapshot, data = bytes_of(HISTORY, [part])
    disk = disk_of({NAME: data})
    disk.flip(NAME, data.index(part) + 299, 0)
    found = opened(disk).unread_parts(snapshot)
    with pytest.raises(Damage, match="the part is damaged"):
        next(found).read()
    found.close()
