"""The snapshot files of a log without a state machine are written again if they are damaged."""

import errno

import pytest

from totora import StorageError
from totora.raft.core.configuration import Configuration
from totora.raft.core.summary import LogSummary
from totora.raft.storage.summary_files import SummaryFiles
from totora.sim.env.disk import MemoryDisk


def written(*parts):
    """A disk with one snapshot, and its files after a restart."""
    disk, summary = MemoryDisk("/data"), LogSummary(Configuration.unknown())
    summary.log_bytes = 123
    SummaryFiles(disk).begin(5, 1, summary.encode()).write_all(parts)
    files = SummaryFiles(disk)
    files.open()
    return disk, files, files.found()[0]


def test_damaged_file_gets_the_same_bytes_again():
    disk, files, snapshot = written()
    before, damages = files.read(snapshot, 0, 1_000), []
    disk.flip(files.name_of(snapshot), 40)
    assert files.check(snapshot, damages.append).log_bytes == 123
    assert (len(damages), files.read(snapshot, 0, 1_000)) == (1, before)
    assert (files.sizes(5), files.sizes(6)) == ({snapshot: 123}, {})


def test_state_of_a_machine_is_not_replaced_by_an_empty_one():
    disk, files, snapshot = written(b"state")
    disk.flip(files.name_of(snapshot), 40)
    assert files.check(snapshot, lambda damage: None) is None
    assert not files.found()


def test_shortage_is_no_damage():
    disk, files, snapshot = written()

    def fault(what, name):
        raise OSError(errno.EMFILE, "Too many open files")

    disk.fault, damages = fault, []
    with pytest.raises(StorageError):
        files.check(snapshot, damages.append)
    assert (damages, files.found()) == ([], [snapshot])


def with_a_later_snapshot(*, has_copy):
    """A disk whose log begins after the oldest of two snapshots, and the name and the bytes of that one."""
    disk, files, oldest = written()
    files.begin(9, 1, LogSummary(Configuration.unknown()).encode()).write_all(())
    if has_copy:
        files.copy_oldest(oldest)
    return disk, files.name_of(oldest), files.read(oldest, 0, 1_000)


@pytest.mark.parametrize("is_missing", [True, False])
def test_lost_oldest_snapshot_is_written_again_from_its_copy(is_missing):
    disk, name, before = with_a_later_snapshot(has_copy=True)
    if is_missing:
        disk.remove(name)
    else:
        disk.flip(name, 40)
    files = SummaryFiles(disk)
    files.inspect()
    assert "written again from its copy" in files.recover_oldest(5)
    assert files.read(files.oldest(5, ()), 0, 1_000) == before


def test_damaged_oldest_snapshot_without_a_copy_is_reported():
    disk, name, _ = with_a_later_snapshot(has_copy=False)
    disk.flip(name, 40)
    files = SummaryFiles(disk)
    files.inspect()
    with pytest.raises(StorageError, match="would lack the entries up to 9"):
        files.recover_oldest(5)
