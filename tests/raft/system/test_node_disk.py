"""The files of a data directory stay readable after its deletion."""

import shutil

from totora.raft.storage.identity import IDENTITY, LOCK
from totora.raft.storage.segment import opened
from totora.raft.system.node_disk import NodeDisk

SNAPSHOT = "00000000000000000005.snapshot"


def test_snapshot_is_readable_before_the_regular_check_has_noticed_the_deletion(tmp_path):
    """A verification opens the file for each step, and would otherwise reject the last copy as damaged."""
    directory = tmp_path / "data"
    directory.mkdir()
    for name in IDENTITY, SNAPSHOT:
        (directory / name).write_bytes(b"content")
    disk = NodeDisk(str(directory))
    lock = disk.lock(LOCK)
    try:
        shutil.rmtree(directory)
        with opened(disk, SNAPSHOT) as file:
            assert file.pread(7, 0) == b"content"
    finally:
        lock.release()
