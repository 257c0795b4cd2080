"""On a nearly full disk, the files that can wait leave their space to those that cannot."""

from contextlib import closing

import pytest

from tests.raft.storage.directory import WatchedDisk
from totora.errors import StorageError
from totora.raft.core.summary import Snapshot
from totora.raft.storage.reserve import SPARE_BYTES, Reserve
from totora.raft.storage.room import COMMIT_BYTES, Room
from totora.raft.storage.snapshots import SnapshotFiles

SEGMENT_BYTES = 1 << 16


@pytest.mark.parametrize("is_guarded", [False, True])
def test_next_segment_waits_until_it_leaves_the_reserve(is_guarded):
    """Meanwhile, a snapshot may use the segment's space only if the leader refuses entries that do not fit."""
    disk, room = WatchedDisk(), Room(COMMIT_BYTES)
    room.is_guarded, disk.capacity_bytes = is_guarded, COMMIT_BYTES + SEGMENT_BYTES - 1
    with closing(Reserve(disk, SEGMENT_BYTES, room)) as reserve:
        with pytest.raises(StorageError, match="no space left"):
            reserve.extend()
        assert reserve.missing_bytes == SPARE_BYTES + (0 if is_guarded else SEGMENT_BYTES)
        disk.capacity_bytes += 1
        reserve.extend()
        assert (reserve.allocated_bytes, room.postponed_bytes) == (SEGMENT_BYTES, 0)


def test_needed_segment_takes_the_space_of_a_download():
    disk = WatchedDisk()
    files = SnapshotFiles(disk)
    files.receive(Snapshot(5, 2, 4 * SEGMENT_BYTES, b""))
    files.room.is_guarded, disk.capacity_bytes = True, 4 * SEGMENT_BYTES
    assert files.room.borrowed_bytes == disk.capacity_bytes
    Reserve(disk, SEGMENT_BYTES, files.room).take(SEGMENT_BYTES).close()
    assert (disk.list(), disk.open_files, files.room.borrowed_bytes) == (["reserve"], [], 0)
