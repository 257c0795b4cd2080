"""A snapshot is verified in steps, between which its file may be removed or replaced."""

import errno
import random

import pytest

from totora import StorageError
from totora.raft.storage.snapshots import STEP_BYTES, SnapshotFiles
from totora.sim.env.disk import MemoryDisk

STEPS = 4
PART_BYTES = STEP_BYTES // 8


def write(files, index, seed=1):
    writer, chance = files.begin(index, 1, b""), random.Random(seed)
    for _ in range(STEPS * STEP_BYTES // PART_BYTES):
        writer.write(chance.randbytes(PART_BYTES))
    return writer.finish()


@pytest.fixture
def files(monkeypatch):
    monkeypatch.setattr("totora.raft.storage.snapshots.time_in", lambda summary: 0)
    return SnapshotFiles(MemoryDisk())


def test_small_parts_share_a_step(files):
    snapshot, damages = write(files, 5), []
    assert len(list(files.check_in_steps(snapshot, damages.append))) == STEPS
    assert (files.found(), damages) == ([snapshot], [])


@pytest.mark.parametrize("from_end_bytes", [1, 1_000, 2 * STEP_BYTES])
def test_damage_is_found(files, from_end_bytes):
    snapshot, damages = write(files, 5), []
    files.disk.flip(files.name_of(snapshot), snapshot.size_bytes - from_end_bytes)
    list(files.check_in_steps(snapshot, damages.append))
    assert (files.found(), len(damages)) == ([], 1)


@pytest.mark.parametrize("next_index", [5, 6], ids=["replaced", "removed"])
def test_check_of_a_file_that_is_gone_ends_without_damage(files, next_index):
    damages = []
    steps = files.check_in_steps(write(files, 5), damages.append)
    next(steps)
    later = write(files, next_index, seed=2)
    files.remove_older([later])
    assert len(list(steps)) <= 1
    assert (files.found(), damages) == ([later], [])


def test_lack_of_descriptors_is_no_damage(files):
    def refuse(what, name):
        raise OSError(errno.EMFILE, "Too many open files")

    snapshot, damages = write(files, 5), []
    steps = files.check_in_steps(snapshot, damages.append)
    next(steps)
    files.disk.fault = refuse
    with pytest.raises(StorageError, match="file descriptor"):
        list(steps)
    assert (files.found(), damages) == ([snapshot], [])
