"""`Hiding`: keeps other programs from reading an open database, while the node's own connections go on.

Each SQLite connection holds a shared lock on a range of bytes of the file. The node takes an exclusive lock on one of
these bytes, so other processes get "database is locked". Such a lock never conflicts with those of its own process.

The lock ends with the process. So a file that must stay hidden after a crash also loses the permissions of other users,
and gets a marker file.
"""

from __future__ import annotations

import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...raft.system.files import lock_byte, remove_if_present
from .flushing import Flushing

_SHARED_BYTE: Final = 0x4000_0002
"""The first of the bytes that each connection locks for reading (https://www.sqlite.org/lockingv3.html)."""
_MARK: Final = "hidden"
"""The name of the marker file. It is empty, because the disk may be full, and has the former mode of the database."""


class Hiding:
    """Hides and shows one open database. A new object hides it at once, unless another program has it open.

    Create it after the first read of a connection that stays open, because that read would replace the lock. Its methods
    raise OSError if the storage fails.

    is_locked: whether other processes can neither have nor get a connection. Any thread may read this.
    is_marked: whether `hide` was called, and `show` not since, even before a restart. Any thread may read this too.
    """

    def __init__(self, path: Path, flushing: Flushing) -> None:
        self._path: Final = path
        self._flushing: Final = flushing
        self._mark: Final = path.with_name(_MARK)
        self.is_marked = self._mark.exists()
        self.is_locked = self._lock(is_exclusive=True)
        if self.is_marked:
            self.hide()  # The file may have been replaced since, by one with the usual permissions.

    def hide(self) -> None:
        """Hide the database until `show`. If another program has a connection, `is_locked` stays false."""
        mode = stat.S_IMODE(self._path.stat().st_mode)
        if not self.is_marked:
            self._mark.touch()
            self._mark.chmod(mode)
        self._path.chmod(mode & stat.S_IRWXU)
        self.is_locked, self.is_marked = self._lock(is_exclusive=True), True

    def show(self) -> None:
        """Let other programs read the database."""
        if self.is_marked:
            # SQLite gives a new WAL and its index the permissions of the database, which were restricted.
            with suppress(FileNotFoundError):
                mode = stat.S_IMODE(self._mark.stat().st_mode)
                for suffix in "", "-wal", "-shm":
                    Path(f"{self._path}{suffix}").chmod(mode)
            remove_if_present(self._mark)
        self._lock(is_exclusive=False)
        self.is_locked = self.is_marked = False

    def _lock(self, *, is_exclusive: bool) -> bool:
        descriptor = self._flushing.descriptor()
        return descriptor is not None and lock_byte(descriptor, _SHARED_BYTE, is_exclusive=is_exclusive)
