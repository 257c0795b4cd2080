"""Prepares the file for the next segment before it is needed. Its space is allocated, then filled with zeros in small slices.

    reserve.tmp      allocated, and being filled
    reserve          ready

A sync of a file that was written before takes half as long as that of a growing file. A segment may also use a file that is not
completely filled.

Earlier releases kept removed segments as the reserve, so the file may contain old records. They are never read, because each
segment has its own salt.
"""

import errno
from contextlib import AbstractContextManager, suppress
from typing import Final

from ...errors import StorageError
from ...ports import Disk, File
from .room import COMMIT_BYTES, Room
from .segment import is_shortage, named, zero_fill

RESERVE: Final = "reserve"
SLICE_BYTES: Final = 256 << 10
SPARE_BYTES: Final = 64 << 10
"""The extra disk space to keep free for the IDENTITY file, and for footers that make their segments larger."""

_UNFINISHED: Final = "reserve.tmp"


class Reserve:
    """Prepares the file for the next segment.

    The methods raise StorageError with the name of the file and the space that is needed.

    filled_bytes: how much of the new file is filled with zeros, or -1 if no file is being prepared.
    """

    def __init__(self, disk: Disk, segment_bytes: int, room: Room) -> None:
        self._room = room
        self._disk = disk
        self._segment_bytes = segment_bytes
        self._filling: File | None = None
        self.filled_bytes = -1
        self.ready = False

    @property
    def allocated_bytes(self) -> int:
        """The disk space that the next segment already has."""
        return self._segment_bytes if self.ready or self._filling is not None else 0

    @property
    def missing_bytes(self) -> int:
        """The disk space that must still be allocated for the next segment, and for files that grow."""
        # If the log waits for space, the snapshot that would free it must not wait for the log.
        if self._room.postponed_bytes:
            return SPARE_BYTES
        return SPARE_BYTES + self._segment_bytes - self.allocated_bytes

    def find(self) -> None:
        """Look for a file that an earlier start has prepared for the next segment, and remove an unfinished one."""
        with self._named(RESERVE, self._segment_bytes):
            names = self._disk.list()
            if _UNFINISHED in names:
                self._disk.remove(_UNFINISHED)
            self.ready = RESERVE in names

    def extend(self) -> None:
        """Allocate the file for the next segment if necessary, and fill one slice with zeros. Slices are small, because
        writes wait.

        After a shortage of disk space or file descriptors, the unfinished file is removed. The call may be repeated later.
        """
        try:
            with self._named(RESERVE, self._segment_bytes, ends=False):
                if self._filling is None:
                    self._leave_room()
                    self._begin(self._segment_bytes)
                self._fill()
        except StorageError as error:
            if is_shortage(error):
                self._drop()
            raise

    def _leave_room(self) -> None:
        """Raise OSError if another segment would take the space that a state machine on disk needs sooner."""
        room = self._room
        if room.reserve_bytes:
            kept_bytes = max(COMMIT_BYTES, room.reserve_bytes - room.borrowed_bytes) + room.pending_bytes()
            must_wait = self._disk.free_bytes() < self._segment_bytes + kept_bytes
            room.postponed_bytes = self._segment_bytes if must_wait and room.is_guarded else 0
            if must_wait:
                raise OSError(errno.ENOSPC, "too little space left")

    def _drop(self) -> None:
        with suppress(OSError):
            self.close()
            if _UNFINISHED in self._disk.list():
                self._disk.remove(_UNFINISHED)

    def take(self, size_bytes: int) -> File:
        """Return an open file of at least `size_bytes` for a new segment. The caller renames and closes it."""
        with self._named(RESERVE, size_bytes):
            if self._filling is not None:
                self._finish()
            file = self._open(size_bytes) if self.ready else None
            if file is None:
                if self._room.is_guarded and self._disk.free_bytes() < size_bytes + SPARE_BYTES:
                    self._room.clear()
                # Sync the size before the rename: a file with the final name is used without another sync.
                self._begin(size_bytes).sync()
                self._finish()
                file = self._disk.open(RESERVE)
            self.ready = False
            return file

    def close(self) -> None:
        filling, self._filling, self.filled_bytes = self._filling, None, -1
        if filling is not None:
            filling.close()

    def need_bytes(self, size_bytes: int) -> int:
        """Return the free space that is needed for a segment of this size and the prepared file for its successor."""
        return (
            max(size_bytes, self._segment_bytes)
            + self._segment_bytes
            + SPARE_BYTES
            + self._room.reserve_bytes
        )

    def _named(self, name: str, size_bytes: int, *, ends: bool = True) -> AbstractContextManager[None]:
        return named(self._disk, name, need_bytes=self.need_bytes(size_bytes), ends=ends)

    def _open(self, size_bytes: int) -> File | None:
        """Open the prepared file for the next segment.

        Returns None if it is too small: the segment size was changed, or the file was cut off.
        """
        file = self._disk.open(RESERVE)
        fits = False
        try:
            fits = file.size() >= size_bytes
        finally:
            if not fits:
                file.close()
        return file if fits else None

    def _begin(self, size_bytes: int) -> File:
        self.ready = False
        names = self._disk.list()
        for leftover in (_UNFINISHED, RESERVE):
            if leftover in names:
                self._disk.remove(leftover)
        file = self._disk.open(_UNFINISHED, create=True)
        self._filling, self.filled_bytes = file, 0
        file.allocate(size_bytes)
        return file

    def _fill(self) -> None:
        assert self._filling is not None, "a reserve is created before it is filled"
        file, end = self._filling, min(self.filled_bytes + SLICE_BYTES, self._segment_bytes)
        zero_fill(file, self.filled_bytes, end)
        file.sync()
        self.filled_bytes = end
        if end == self._segment_bytes:
            self._finish()

    def _finish(self) -> None:
        """Give the reserve file its final name, so that it can become the next segment.

        It need not be completely filled with zeros, but syncs of the segment then take longer.
        """
        self.close()
        # The rename need not be durable before the file is used: a missing file is created again.
        self._disk.rename(_UNFINISHED, RESERVE)
        self.ready = True
