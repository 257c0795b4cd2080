"""Makes a database safe to use again after a checkpoint or its sync has failed.

After a failed sync, Linux keeps the unwritten pages in its cache, but never writes them, and the next sync succeeds.
A restarted node would trust these pages, and get wrong rows once they leave the cache. The WAL still has all that the
file may lack, so the next opening writes the WAL again, and lets SQLite copy all of it again.

Building a new file would need an intact snapshot and room for a second database, which a failing disk may not have.
"""

import os
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from ...raft.system.disk import RealDisk
from ...raft.system.files import CLOSE_RELEASES_ALL_LOCKS, file_calls, remove_if_present

_MARK: Final = "copy-failed"
"""The name of the file that marks a failure. It is empty, because the disk may be full."""
_STEP_BYTES: Final = 1 << 20
_INDEX_HEADERS_BYTES: Final = 96
"""The size of both copies of the header of the WAL's index (https://www.sqlite.org/walformat.html)."""


def mark_failed_copy(path: Path) -> None:
    """Tell the next opening of this database that a checkpoint has failed."""
    # The mark needs no sync, because it is lost only together with the cache. An error would hide the first one.
    with suppress(OSError):
        path.with_name(_MARK).touch()


def recover_from_failed_copy(path: Path) -> None:
    """Write the WAL again, and make SQLite forget what it has copied, if `mark_failed_copy` has marked the database.

    The node may have no open connection. Raises OSError if the disk fails, and then the next call begins again.
    """
    if not path.with_name(_MARK).exists():
        return
    with suppress(FileNotFoundError), closing(RealDisk(str(path.parent)).open(f"{path.name}-wal")) as wal:
        for offset in range(0, wal.size(), _STEP_BYTES):
            wal.pwrite([wal.pread(_STEP_BYTES, offset)], offset)
        wal.sync()
    # The index counts the copied pages, and outlives the node if another program has the database open. SQLite builds
    # it again if its headers are invalid. Removing it would leave that program with other locks than the node.
    with suppress(FileNotFoundError):
        index = file_calls.open(f"{path}-shm", os.O_RDWR)
        os.write(index, bytes(_INDEX_HEADERS_BYTES))
        # The other connection may be in this process, and must keep its locks. That costs a descriptor per failure.
        if not CLOSE_RELEASES_ALL_LOCKS:
            os.close(index)
    remove_if_present(path.with_name(_MARK))
