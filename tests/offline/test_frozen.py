"""Tests of reading a closed data directory. The result is the same as after a start, but no byte of the directory changes."""

import errno
import random

import pytest

from tests.raft.storage.compacted import Past, bytes_of, compacted_past
from tests.raft.storage.crashing import Crash, Crashed, crashes_before, end
from tests.raft.storage.directory import (
    TYPES,
    WatchedDisk,
    Writer,
    closed_directory,
    disk_of,
    files_of,
    open_node,
    record_spans,
    segments_of,
)
from tests.raft.storage.model import CONFIGURATION, batch
from totora.errors import ConfigurationError, StorageError
from totora.offline.frozen import frozen
from totora.raft.core.configuration import Configuration
from totora.raft.storage.identity import open_directory
from totora.raft.storage.record import RecordType
from totora.raft.storage.segment import FIRST_RECORD
from totora.raft.storage.snapshots import snapshot_name
from totora.sim.env.disk import Inode, MemoryDisk

FILES, MODEL = closed_directory()


def rng() -> random.Random:
    return random.Random(1)


def test_content_matches_normal_open() -> None:
    with frozen(disk_of(FILES), rng()) as found:
        started = open_node(disk_of(FILES))
        assert found.identity.node_id == 1
        assert found.identity.store_id == started.directory.identity.store_id
        assert found.recovered.hard_state == started.recovered.hard_state
        assert (found.recovered.last_index, found.recovered.commit_index) == (
            started.recovered.last_index,
            started.recovered.commit_index,
        )
        assert list(found.batches(1, 1 << 40)) == MODEL.batches
        assert list(found.batches(5, 7)) == MODEL.batches[4:7]
        assert list(found.batches(1 << 40, 1 << 41)) == []
        assert list(found.damages()) == []


def test_nothing_changes_and_nothing_stays_open() -> None:
    """A start would prepare the next segment and increment the number of starts."""
    files = {name: data for name, data in FILES.items() if not name.startswith("reserve")}
    disk = disk_of(files)
    with frozen(disk, rng()) as found:
        assert list(found.batches(1, 1 << 40)) == MODEL.batches
    assert files_of(disk) == files
    assert disk.open_files == []
    assert disk.locks == set()
    assert not {"create", "pwrite", "rename", "remove", "sync", "sync_dir"} & {
        what for what, _, _ in disk.operations
    }


def test_torn_tail_is_not_repaired() -> None:
    """A start would truncate it."""
    disk = WatchedDisk()
    opened = open_node(disk)
    Writer(opened.log).write(100, 200)
    files = files_of(disk)
    name = segments_of(files)[-1]
    torn = bytearray(files[name])
    torn[opened.log._offset - 10] ^= 1
    files[name] = bytes(torn)
    again = disk_of(files)
    with frozen(again, rng()) as found:
        assert found.recovered.last_index == 1
    assert files_of(again) == files


def test_corruption_in_old_segment_is_reported() -> None:
    """The segment is damaged at two positions. The first one is reported, and no entries are returned from there on."""
    files = dict(FILES)
    name = segments_of(files)[0]
    corrupted = bytearray(files[name])
    corrupted[FIRST_RECORD + 60] ^= 1
    corrupted[FIRST_RECORD + 900] ^= 1
    files[name] = bytes(corrupted)
    with frozen(disk_of(files), rng()) as found:
        (damage,) = found.damages()
        assert f"/{name} at offset 4,1" in str(damage)
        with pytest.raises(StorageError, match=name):
            list(found.batches(1, 1 << 40))


def compacted() -> tuple[dict[str, bytes], Past]:
    """Return a closed directory with a compacted log and two snapshots."""
    disk = WatchedDisk()
    directory = open_directory(disk, rng(), 1, CONFIGURATION, TYPES)
    directory.begin()
    sample = compacted_past(disk, rng(), directory.store_id)
    sample.snapshot(15)
    sample.node.log.close()
    directory.release()
    return files_of(disk), sample


def test_compacted_log_is_read() -> None:
    """The directory does not change."""
    files, sample = compacted()
    disk = disk_of(files)
    with frozen(disk, rng()) as found:
        base = found.recovered.base_index
        assert base > 0
        assert found.recovered.snapshot is not None
        assert found.recovered.snapshot.last_included_index == 15
        assert found.recovered.hard_state == sample.history.hard_state
        assert list(found.batches(1, 1 << 40)) == sample.history.batches[base:]
        assert list(found.damages()) == []
    assert files_of(disk) == files
    assert disk.open_files == []


def test_unfinished_snapshots_are_kept() -> None:
    """A start would remove them."""
    files = {**FILES, "snapshot.tmp": b"x", "incoming.tmp": b"y"}
    disk = disk_of(files)
    with frozen(disk, rng()) as found:
        assert list(found.damages()) == []
    assert files_of(disk) == files


@pytest.mark.parametrize("index", [9, 15])
@pytest.mark.parametrize("fraction", [10, 0.6, -10])
def test_damage_in_a_snapshot_is_reported(index: int, fraction: float) -> None:
    """The damage is in the header, the middle or the end, of the newest snapshot or of an older one."""
    files, sample = compacted()
    name = snapshot_name(index)
    size = len(files[name])
    disk = disk_of(files)
    disk.flip(name, {10: 20, 0.6: size - 70, -10: size - 10}[fraction])
    with frozen(disk, rng()) as found:
        assert found.recovered.snapshot is not None
        assert found.recovered.snapshot.last_included_index == (9 if index == 15 else 15)
        assert list(found.batches(16, 17)) == sample.history.batches[15:17]
        (damage,) = found.damages()
        assert damage.path == f"/disk/{name}"
        assert damage.offset is not None


def test_pending_reset_is_reflected() -> None:
    """The log ends before its snapshot, so a start would restart it there. The result is that of the restarted log."""
    files, sample = compacted()
    history = [*sample.history.batches, *(batch(index, 5) for index in range(18, 30))]
    disk = disk_of(files | {snapshot_name(29): bytes_of(history)[1]})
    before = files_of(disk)
    with frozen(disk, rng()) as found:
        assert (found.recovered.base_index, found.recovered.base_term) == (29, 5)
        assert found.recovered.last_index == 29
        assert list(found.batches(1, 1 << 40)) == []
        assert list(found.damages()) == []
    assert files_of(disk) == before


def test_invalid_directory_is_reported() -> None:
    with (
        pytest.raises(ConfigurationError, match="/disk is not a data directory: it has no IDENTITY"),
        frozen(WatchedDisk(), rng()),
    ):
        pass


def test_corrupt_tail_error_matches_normal_open() -> None:
    files = dict(FILES)
    name = segments_of(files)[-1]
    corrupted = bytearray(files[name])
    corrupted[FIRST_RECORD + 5] ^= 1
    files[name] = bytes(corrupted)
    disk = disk_of(files)
    with pytest.raises(StorageError, match=name), frozen(disk, rng()):
        pass
    assert disk.open_files == []


def test_directory_in_use_is_untouched() -> None:
    disk = WatchedDisk()
    opened = open_node(disk)
    with (
        pytest.raises(ConfigurationError, match="is in use: stop the node, or ask it"),
        frozen(disk, rng()),
    ):
        pass
    opened.close()
    disk.names["LOCK"] = Inode()
    with frozen(disk, rng()) as found:
        assert found.recovered.last_index == 0
        assert disk.locks == {"LOCK"}, "no node starts meanwhile"
    assert disk.locks == set()


@pytest.mark.parametrize("why", [errno.EROFS, errno.EACCES, errno.EPERM])
def test_unlockable_directory_is_read(why: int) -> None:
    """The directory is a copy on a read-only disk, so no node can run there."""
    disk = disk_of({**FILES, "LOCK": b""})
    disk.fault = lambda what, name: refuse(why) if what == "lock" else None
    with frozen(disk, rng()) as found:
        assert list(found.batches(1, 1 << 40)) == MODEL.batches


def test_other_lock_errors_propagate() -> None:
    disk = disk_of({**FILES, "LOCK": b""})
    disk.fault = lambda what, name: refuse(errno.EIO) if what == "lock" else None
    with pytest.raises(OSError, match="Input/output error"), frozen(disk, rng()):
        pass


def refuse(why: int) -> None:
    raise OSError(why, "Input/output error" if why == errno.EIO else "not here")


@pytest.mark.parametrize("configuration", [CONFIGURATION, Configuration.unknown()], ids=["listed", "found"])
def test_unstarted_directory_has_empty_log(configuration: Configuration) -> None:
    """The process was killed after it created the directory, or is still looking for the other nodes. This is not damage."""
    disk = MemoryDisk()
    open_directory(disk, rng(), 1, configuration, TYPES).release()
    with frozen(disk, rng()) as found:
        assert (found.recovered.last_index, found.recovered.summary.configuration) == (0, configuration)
        assert list(found.batches(1, 1 << 40)) == []
        assert list(found.damages()) == []


@pytest.mark.parametrize("crash", ["lost", "kept", "torn", "killed"])
def test_crash_in_first_start_is_not_corruption(crash: Crash) -> None:
    """The test crashes before each disk operation."""
    number = 0
    while True:
        disk = WatchedDisk()

        def start(disk: MemoryDisk = disk) -> None:
            open_node(disk)

        if not crashes_before(number, disk, start):
            break
        end(disk, crash, random.Random(number))
        if "IDENTITY" in disk.names:
            with frozen(disk, rng()) as found:
                assert found.recovered.last_index == 0
                assert [str(damage) for damage in found.damages()] == []
        number += 1
    assert number > 15


def test_empty_directory_after_first_start_is_reported() -> None:
    """The process was killed before it wrote the identity file."""
    disk = disk_of({"LOCK": b"", "IDENTITY.tmp": b"{"})
    with pytest.raises(ConfigurationError, match="holds nothing yet"), frozen(disk, rng()):
        pass


def test_footer_is_optional_until_next_segment_exists() -> None:
    """A crash happened before the footer was written. The next start writes it, and from then on a missing footer is an error."""
    disk = WatchedDisk()
    writer = Writer(open_node(disk).log)
    writer.fill()
    first, second = "000000000001.log", "000000000002.log"

    def kill(what: str, name: str) -> None:
        if what == "pwrite" and second in disk.names:
            raise Crashed

    disk.fault = kill
    with pytest.raises(Crashed):
        writer.write(10)
    disk.fault = None
    disk.crash(random.Random(1), "lost")
    without = files_of(disk)
    assert record_spans(without[first])[-1].type != RecordType.FOOTER
    with frozen(disk, rng()) as found:
        assert [str(damage) for damage in found.damages()] == []
    Writer(open_node(disk).log, writer.possible[0]).write(20)
    disk.crash(random.Random(1), "lost")
    with frozen(disk, rng()) as found:
        assert [str(damage) for damage in found.damages()] == []
    with frozen(disk_of(files_of(disk) | {first: without[first]}), rng()) as found:
        (damage,) = found.damages()
        assert damage.path == f"/disk/{first}"


def test_losing_all_segments_is_corruption() -> None:
    disk = WatchedDisk()
    open_node(disk).close()
    for name in segments_of(disk):
        disk.remove(name)
    with pytest.raises(StorageError, match="all segments of the log are missing"), frozen(disk, rng()):
        pass
