"""Tests of backup files: a file is complete or absent, all damage is detected, and it can be restored."""

import errno
import os
import random
from pathlib import Path

import pytest

from tests.machinery.disks import durable_copy
from tests.machinery.marks import needs_linux
from tests.raft.storage.compacted import Compacted, take
from tests.raft.storage.crashing import Crash, crashes_before, end
from tests.raft.storage.directory import TYPES, WatchedDisk, disk_of, files_of
from tests.raft.storage.model import CONFIGURATION
from totora.errors import ConfigurationError, RaftError, StorageError
from totora.offline.backup import BackupContents, BackupWriter, Details, open_backup
from totora.offline.frozen import frozen
from totora.offline.restoring import plan, restore
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.configuration import Configuration, Member
from totora.raft.core.effects import HardState, Persist
from totora.raft.core.skipping import resume_index, skips_to
from totora.raft.core.summary import LogSummary, Snapshot
from totora.raft.storage.identity import open_directory
from totora.raft.storage.snapshots import SnapshotFiles
from totora.raft.system.disk import RealDisk
from totora.sim.env.disk import Inode, MemoryDisk

OLD = b"o" * 16
MEMBERS = tuple(Member(id, "127.0.0.1", 7000 + id, bytes([id]) * 16) for id in (1, 2, 3))
FOUNDED = Configuration(MEMBERS, frozenset((1, 2, 3)), cluster_id=OLD, version=4, removed=(7, 9))
FINGERPRINT = b"f" * 16
SEGMENT_BYTES = 64 << 10
NOW_NS = 1_800_000_000 * 10**9
LENGTH = 12
PARTS = [b"a" * 1_000, random.Random(1).randbytes(3_000)]


def log() -> list[Batch]:
    """Return a log with a configuration, entries of two terms and of a session, and a second configuration between them."""
    batches = [
        Batch.build(Kind.CONFIGURATION, 1, 1, 1, join_payloads([FOUNDED.encode()])),
        Batch.build(Kind.ENTRIES, 1, 2, 2, join_payloads([b"one", b"two"]), session=77, sequence=1),
        Batch.build(Kind.ENTRIES, 1, 4, 1, join_payloads([b"x" * 500]), session=77, sequence=3),
        Batch.build(Kind.NOOP, 2, 5, 1, join_payloads([b""])),
        Batch.build(Kind.CONFIGURATION, 2, 6, 1, join_payloads([FOUNDED.encode()])),
    ]
    batches += [Batch.build(Kind.ENTRIES, 3, n, 1, join_payloads([b"%d" % n])) for n in range(7, LENGTH + 1)]
    return batches


def summary_of(batches: list[Batch]) -> LogSummary:
    summary = LogSummary(Configuration.unknown())
    for batch in batches:
        summary.append(batch)
        summary.settle(batch.last_index)
    return summary


def snapshot_at(index: int) -> tuple[Snapshot, bytes]:
    """Return the file of a snapshot."""
    disk = MemoryDisk()
    kept = [batch for batch in log() if batch.last_index <= index]
    writer = SnapshotFiles(disk).begin(index, kept[-1].term, summary_of(kept).encode())
    for part in PARTS:
        writer.write(part)
    snapshot = writer.finish()
    (data,) = files_of(disk).values()
    return snapshot, data


def details_of(snapshot: Snapshot | None) -> Details:
    return Details(2, OLD, FINGERPRINT, LENGTH, 3, snapshot, 10**18)


def write(disk: MemoryDisk, at: int = 0, *, replace: bool = False) -> BackupContents:
    """Write a backup whose snapshot ends at entry `at`. 0 means no snapshot."""
    snapshot, data = snapshot_at(at) if at else (None, b"")
    before = files_of(disk).get("backup")
    writer = BackupWriter(disk, "backup", details_of(snapshot), replace=replace)
    for offset in range(0, len(data), 700):
        writer.write_piece(data[offset : offset + 700])
    for batch in log():
        if batch.first_index > at:
            writer.write_batch(batch)
    assert files_of(disk).get("backup") == before, "it gets its name at the end"
    return writer.finish()


def part_of(disk: MemoryDisk) -> str:
    """Return the name of the unfinished backup file."""
    (name,) = (name for name in disk.names if name.endswith(".part"))
    return name


@pytest.fixture(params=[0, 4, LENGTH], ids=["whole log", "snapshot and log", "snapshot alone"])
def at(request: pytest.FixtureRequest) -> int:
    at: int = request.param
    return at


# -- the file --------------------------------------------------------------------------------------


def test_backup_round_trip(at: int) -> None:
    disk = WatchedDisk()
    report = write(disk, at)
    assert (disk.list(), disk.open_files) == (["backup"], [])
    with open_backup(disk, "backup") as backup:
        read = backup.verify()
        assert list(backup.batches()) == [batch for batch in log() if batch.first_index > at]
        if at:
            assert list(backup.snapshot()[1]) == PARTS
    assert disk.open_files == []
    assert (read.details, read.batches, read.entries, read.size_bytes) == (
        report.details,
        report.batches,
        report.entries,
        len(files_of(disk)["backup"]),
    )
    assert read.entries == sum(
        batch.count for batch in log() if batch.kind == Kind.ENTRIES and batch.first_index > at
    )
    assert read.summary.encode() == summary_of(log()).encode()
    assert read.details.first_index == at + 1


def test_backup_is_on_stable_storage() -> None:
    """Its name is durable too: a power failure may follow as soon as the backup is reported as complete."""
    disk = MemoryDisk("/disk")
    written = write(disk, 4)
    with open_backup(durable_copy(disk), "backup") as backup:
        assert backup.verify().size_bytes == written.size_bytes


def test_overwrite_is_opt_in() -> None:
    disk = MemoryDisk()
    write(disk)
    before = files_of(disk)
    with pytest.raises(ConfigurationError, match="there already"):
        write(disk, 4)
    assert files_of(disk) == before
    write(disk, 4, replace=True)
    assert disk.list() == ["backup"]
    assert files_of(disk) != before


@pytest.mark.parametrize("last_moment", [False, True])
def test_concurrently_created_file_is_not_replaced(last_moment: bool) -> None:
    disk = MemoryDisk()
    writer = BackupWriter(disk, "backup", details_of(None))
    for batch in log():
        writer.write_batch(batch)

    def appear(what: str, name: str) -> None:
        if what == "rename":
            disk.fault = None
            disk.names["backup"] = Inode(bytearray(b"mine"), bytearray(b"mine"))

    if last_moment:
        disk.fault = appear
    else:
        appear("rename", "backup")
    with pytest.raises(ConfigurationError, match="there already"):
        writer.finish()
    assert files_of(disk) == {"backup": b"mine"}


def test_abandoned_backup_leaves_no_files() -> None:
    disk = WatchedDisk()
    writer = BackupWriter(disk, "backup", details_of(None))
    writer.write_batch(log()[0])
    assert writer.size_bytes == len(files_of(disk)[part_of(disk)])
    writer.abandon()
    writer.abandon()
    assert (disk.list(), disk.open_files) == ([], [])


@pytest.mark.parametrize("second_ends", ["first", "last", "never"])
def test_concurrent_backups_are_independent(second_ends: str) -> None:
    """Two jobs write to the same name at the same time. The file with this name is always a complete backup of one of them."""
    disk = WatchedDisk()
    write(disk, 4)
    first = BackupWriter(disk, "backup", details_of(None), replace=True)
    for batch in log()[:3]:
        first.write_batch(batch)
    second = BackupWriter(disk, "backup", details_of(None), replace=True)
    for batch in log():
        second.write_batch(batch)
    if second_ends == "first":
        second.finish()
        assert _verify(files_of(disk)["backup"]).details.snapshot is None
    for batch in log()[3:]:
        first.write_batch(batch)
    assert first.finish().entries == _verify(files_of(disk)["backup"]).entries
    if second_ends == "last":
        second.finish()
    second.abandon()
    assert _verify(files_of(disk)["backup"]).details.snapshot is None
    assert (disk.list(), disk.open_files) == (["backup"], [])


def test_next_backup_removes_leftovers() -> None:
    """Other files with similar names stay, and so does a backup that is still being written."""
    disk = WatchedDisk()
    BackupWriter(disk, "backup", details_of(None)).write_batch(log()[0])
    left = part_of(disk)
    disk.process_died()
    mine = {name: name.encode() for name in ("backup.tmp", "backup.5.part", "backup.x.part", "other.7.part")}
    for name, data in mine.items():
        disk.names[name] = Inode(bytearray(data), bytearray(data))
    unfinished = BackupWriter(disk, "backup", details_of(None))
    assert left not in disk.names or files_of(disk)[left] != b""
    for batch in log():
        unfinished.write_batch(batch)
    write(disk, 4)
    assert sorted(disk.names) == sorted({"backup", *mine, unfinished.part})
    unfinished.abandon()
    assert {name: files_of(disk)[name] for name in mine} == mine
    assert sorted(disk.list()) == sorted({"backup", *mine})


@pytest.mark.slow
@pytest.mark.parametrize("crash", ["lost", "kept", "torn", "killed"])
def test_crash_leaves_the_former_backup_or_the_new_one(crash: Crash) -> None:
    """The test crashes before each disk operation. If there was no previous backup, there is none or the complete new one."""
    former = MemoryDisk()
    write(former, 4)
    for files in ({}, files_of(former)):
        number = 0
        while True:
            disk = disk_of(files)

            def script(disk: MemoryDisk = disk, files: dict[str, bytes] = files) -> None:
                write(disk, replace=bool(files))

            if not crashes_before(number, disk, script):
                break
            end(disk, crash, random.Random(number))
            found = files_of(disk).get("backup")
            assert found is not None or not files
            if found is not None and found != files.get("backup"):
                assert _verify(found).details.snapshot is None
            write(disk, 4, replace=True)
            left = [name for name, data in files_of(disk).items() if data.startswith(b"TOTORABK")]
            assert left == ["backup"], "at most a file is left whose first bytes never reached the disk"
            number += 1
        assert number > 10


@needs_linux("posix_fadvise")
def test_backup_is_read_back_from_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The data is read from the disk, not from the kernel's cache, which does not show failed writes."""
    asked: list[str] = []
    fadvise, pread = os.posix_fadvise, os.pread

    def forget(descriptor: int, offset: int, size: int, advice: int) -> None:
        assert (offset, size, advice) == (0, 0, os.POSIX_FADV_DONTNEED)
        asked.append("forget")
        fadvise(descriptor, offset, size, advice)

    def read(descriptor: int, size: int, offset: int) -> bytes:
        asked.append("read")
        return pread(descriptor, size, offset)

    writer = BackupWriter(RealDisk(str(tmp_path)), "backup", details_of(None))
    for batch in log():
        writer.write_batch(batch)
    monkeypatch.setattr(os, "posix_fadvise", forget)
    monkeypatch.setattr(os, "pread", read)
    writer.finish()
    assert asked[0] == "forget"
    assert "read" in asked


def test_corrupt_backup_is_not_published() -> None:
    """A batch is missing, or the log ends too early. The backup is verified before it gets its name."""
    for missing in (3, LENGTH):
        disk = WatchedDisk()
        writer = BackupWriter(disk, "backup", details_of(None))
        for batch in log():
            if not batch.first_index <= missing <= batch.last_index:
                writer.write_batch(batch)
        with pytest.raises(StorageError, match=r"does not follow|the log ends before"):
            writer.finish()
        assert (disk.list(), disk.open_files) == ([], [])


def test_full_disk_raises_and_leaves_no_files() -> None:
    disk = WatchedDisk()
    writer = BackupWriter(disk, "backup", details_of(None))
    disk.capacity_bytes = disk.used_bytes
    with pytest.raises(StorageError, match="free at least"):
        writer.write_batch(log()[0])
    writer.abandon()
    assert disk.list() == []


def test_backup_leaves_room_for_a_node_on_its_disk() -> None:
    disk = WatchedDisk()
    writer = BackupWriter(disk, "backup", details_of(None))
    disk.capacity_bytes = 7 << 20
    writer._put(bytes(1 << 20))
    with pytest.raises(StorageError, match="free at least"):
        writer._put(bytes(1 << 20))
    writer.abandon()


def writer_without_directory_sync(code: int, *, replace: bool = False) -> tuple[MemoryDisk, BackupWriter]:
    class Share(WatchedDisk):
        def sync_dir(self) -> None:
            raise OSError(code, os.strerror(code))

    disk = Share()
    writer = BackupWriter(disk, "backup", details_of(None), replace=replace)
    for batch in log():
        writer.write_batch(batch)
    return disk, writer


@pytest.mark.parametrize("code", [errno.EINVAL, errno.ENOTSUP])
def test_backup_succeeds_where_directories_cannot_be_synced(code: int) -> None:
    disk, writer = writer_without_directory_sync(code)
    writer.finish()
    with open_backup(disk, "backup") as backup:
        assert backup.verify().batches == len(log())


@pytest.mark.parametrize(("replace", "left"), [(False, []), (True, ["backup"])])
def test_failed_directory_sync_is_named_and_keeps_only_a_replacement(replace: bool, left: list[str]) -> None:
    disk, writer = writer_without_directory_sync(errno.EIO, replace=replace)
    with pytest.raises(StorageError, match=r"directory cannot be synced: .*: check the disk"):
        writer.finish()
    assert disk.list() == left


# -- damage ----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_bit_flips_are_detected(at: int) -> None:
    """The error contains the file and the position."""
    disk = MemoryDisk()
    write(disk, at)
    data = files_of(disk)["backup"]
    rng = random.Random(at)
    for offset in {0, 9, 13, 17, 21, len(data) - 1, *(rng.randrange(len(data)) for _ in range(150))}:
        corrupted = bytearray(data)
        corrupted[offset] ^= 1 << rng.randrange(8)
        with pytest.raises((StorageError, ConfigurationError)) as raised:
            _verify(bytes(corrupted))
        assert "/disk/backup" in str(raised.value)


def test_truncation_is_detected(at: int) -> None:
    disk = MemoryDisk()
    write(disk, at)
    data = files_of(disk)["backup"]
    for size in {0, 10, 19, 40, len(data) - 1, *range(0, len(data), 97)}:
        with pytest.raises(StorageError) as raised:
            _verify(data[:size])
        assert (raised.value.path, raised.value.offset is None) == ("/disk/backup", False)
    with pytest.raises(StorageError):
        _verify(data + b"\0")


def test_newer_format_is_not_reported_as_corruption() -> None:
    disk = MemoryDisk()
    write(disk)
    data = bytearray(files_of(disk)["backup"])
    data[8] = 3
    with pytest.raises(ConfigurationError, match=r"version 3.*upgrade"):
        _verify(bytes(data))


def test_log_of_other_cluster_is_detected() -> None:
    disk = MemoryDisk()
    writer = BackupWriter(disk, "backup", Details(2, b"x" * 16, FINGERPRINT, LENGTH, 3, None, 0))
    for batch in log():
        writer.write_batch(batch)
    with pytest.raises(StorageError, match="another cluster"):
        writer.finish()


def _verify(data: bytes) -> BackupContents:
    with open_backup(disk_of({"backup": data}), "backup") as backup:
        return backup.verify()


# -- restoring -------------------------------------------------------------------------------------


def _restored(at: int, node_id: int = 1, target: MemoryDisk | None = None) -> MemoryDisk:
    disk, target = MemoryDisk(), target or WatchedDisk("/restored")
    write(disk, at)
    with open_backup(disk, "backup") as backup:
        wanted = plan(backup, node_id, ("10.0.0.1", 7009) if node_id == 9 else None)
        restore(backup, wanted, target, random.Random(7), SEGMENT_BYTES, NOW_NS)
    return target


@pytest.mark.slow
@pytest.mark.parametrize("node_id", [1, 9])
def test_restore_keeps_entries_sessions_and_state(at: int, node_id: int) -> None:
    """The cluster has the user entries, the sessions and the state of the state machine, but no data about the
    old cluster or its members.
    """
    disk = _restored(at, node_id)
    expected = summary_of(log())
    with frozen(disk, random.Random(1)) as found:
        recovered, identity = found.recovered, found.identity
        copied = list(found.batches(1, LENGTH + 1))
        skipped = list(found.batches(LENGTH + 2, recovered.last_index))
    *kept, added = copied
    assert (identity.node_id, identity.incarnation) == (node_id, 1)
    assert identity.fingerprint == FINGERPRINT.hex()
    next_index = resume_index(LENGTH + 1, NOW_NS)
    assert (recovered.base_index, recovered.commit_index, recovered.last_index) == (
        at,
        next_index - 1,
        next_index - 1,
    )
    assert {skips_to(batch) for batch in skipped} == {next_index}
    assert {skips_to(batch) for batch in copied} == {None}
    users = [batch for batch in kept if batch.kind != Kind.CONFIGURATION]
    assert users == [b for b in log() if b.first_index > at and b.kind != Kind.CONFIGURATION]
    assert (added.kind, added.first_index, added.term) == (Kind.CONFIGURATION, LENGTH + 1, 4)
    configuration = recovered.summary.configuration
    assert [member.id for member in configuration.members] == [node_id]
    assert configuration.voters == {node_id}
    assert configuration.members[0].store_id == bytes.fromhex(identity.store_id)
    assert configuration.members[0].address == (("10.0.0.1", 7009) if node_id == 9 else ("127.0.0.1", 7001))
    assert configuration.cluster_id not in (None, OLD)
    assert recovered.summary.cluster_id == configuration.cluster_id, "it is committed"
    assert not {1, 2, 3, 7, 9} - {node_id} - set(configuration.removed)
    assert node_id not in configuration.removed
    assert (recovered.hard_state.current_term, recovered.hard_state.voted_for) == (4, node_id)
    for batch in kept:
        if batch.kind == Kind.CONFIGURATION:
            assert Configuration.decode(batch.payloads()[0]) == configuration
    assert recovered.summary.last_user_index == expected.last_user_index
    assert [(s.number, list(s.runs)) for s in recovered.summary.sessions] == [
        (s.number, list(s.runs)) for s in expected.sessions
    ]
    files = SnapshotFiles(disk)
    files.inspect()
    if at:
        (snapshot,) = files.found()
        assert list(files.parts(snapshot)) == PARTS
        assert files.summary(snapshot).configuration == configuration


def test_restore_is_durable() -> None:
    """After a power failure at the end of the restore, the directory is complete."""
    disk = _restored(4)
    before = files_of(disk)
    for name in before:
        inode = disk.names[name]
        assert bytes(inode.durable) == bytes(inode.data), name
    assert set(disk.durable_names) >= set(before) - {"reserve"}


def test_nonempty_directory_is_untouched() -> None:
    disk = disk_of({"mine": b"precious"})
    with pytest.raises(ConfigurationError, match="not empty"):
        _restored(4, target=disk)
    assert files_of(disk)["mine"] == b"precious"


def test_full_disk_leaves_an_empty_directory() -> None:
    disk = WatchedDisk("/restored")
    disk.capacity_bytes = SEGMENT_BYTES // 2
    with pytest.raises(RaftError):
        _restored(4, target=disk)
    assert (sorted(disk.names), disk.open_files) == ([], [])


def test_restore_with_new_id_needs_address() -> None:
    disk = MemoryDisk()
    write(disk)
    with (
        open_backup(disk, "backup") as backup,
        pytest.raises(ConfigurationError, match="knows the members 1, 2, 3, and not node 5"),
    ):
        plan(backup, 5)


def test_backup_of_a_directory_begins_with_the_last_snapshot_up_to_its_entry() -> None:
    disk, target, rng = MemoryDisk(), MemoryDisk(), random.Random(1)
    directory = open_directory(disk, rng, 1, CONFIGURATION, TYPES)
    directory.begin()
    node = Compacted(disk, rng, store_id=directory.store_id)
    node.log.write([Persist(1, None, HardState(3, None), tuple(log()), LENGTH)])
    for index in 4, 8:
        take(node.files, [each for each in log() if each.last_index <= index])
    node.log.close()
    directory.release()
    with frozen(disk, rng) as found:
        for index, base in (3, 0), (4, 4), (7, 4), (8, 8), (LENGTH, 8):
            found.back_up(target, name := f"{index}.backup", index)
            with open_backup(target, name) as backup:
                assert backup.verify().details.first_index == base + 1
                assert list(backup.batches()) == [each for each in log() if each.first_index > base]


def test_backup_leaves_little_space_alone_but_tries_a_disk_that_reports_none(monkeypatch) -> None:
    """Root can still write to the reserved blocks of ext4 then."""
    writer = BackupWriter(MemoryDisk(), "backup", details_of(None))
    monkeypatch.setattr(MemoryDisk, "free_bytes", lambda _: 0)
    writer.write_piece(bytes(1 << 20))
    monkeypatch.setattr(MemoryDisk, "free_bytes", lambda _: 1 << 20)
    with pytest.raises(StorageError, match="space"):
        writer.write_piece(bytes(1 << 20))
