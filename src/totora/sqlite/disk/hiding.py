"""`Hiding`: keeps other programs from reading an open database, while the node's own connections go on.

Each SQLite connection holds a shared lock on a range of bytes of the file. The node takes an exclusive lock on one of
these bytes, so other processes get "database is locked". Such a lock never conflicts with those of its own process.

The lock begins only after SQLite has opened the file, and ends with the process. So a new file, and one that must stay
hidden after a crash, also loses the permissions of other users, and gets a marker file.
"""

import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...raft.system.files import lock_byte, remove_if_present
from .files import DatabaseFile
from .flushing import Flushing

_SHARED_BYTE: Final = 0x4000_0002
"""The first of the bytes that each connection locks for reading (https://www.sqlite.org/lockingv3.html)."""
_MARK: Final = "hidden"
"""The name of the marker file. It is empty, because the disk may be full, and has the former mode of the database."""
_SQLITE_MODE: Final = 0o644
"""The mode with which SQLite creates a database, before the umask applies."""


def settle_unseen(file: DatabaseFile) -> bool:
    """Call `DatabaseFile.settle`, but keep other users from opening a new database until `Hiding` has locked it.

    A reader reconnects as soon as the former file fails it, and so would often come before the lock. Returns the argument
    `stays_hidden` of `Hiding`.
    """
    stays_hidden = file.path.with_name(_MARK).exists()
    if file.complete.exists():
        _restrict(file.complete)
    file.settle()
    if stays_hidden or not file.path.exists():
        _restrict(file.path)
    return stays_hidden


class Hiding:
    """Hides and shows one open database. A new object hides it at once, unless another program has it open.

    Create it after the first read of a connection that stays open, because that read would replace the lock. Its methods
    raise OSError if the storage fails.

    stays_hidden: whether the database had the marker file before this opening.
    is_locked: whether other processes can neither have nor get a connection. Any thread may read this.
    is_marked: whether `hide` was called, and `show` not since, even before a restart. Any thread may read this too.
    """

    def __init__(self, path: Path, flushing: Flushing, *, stays_hidden: bool) -> None:
        self._path: Final = path
        self._flushing: Final = flushing
        self.is_marked = stays_hidden
        self.is_locked = self._lock(is_exclusive=True)
        if not stays_hidden:
            _permit(path)

    def hide(self) -> None:
        """Hide the database until `show`. If another program has a connection, `is_locked` stays false."""
        _restrict(self._path)
        self.is_locked, self.is_marked = self._lock(is_exclusive=True), True

    def show(self) -> None:
        """Let other programs read the database."""
        _permit(self._path)
        self._lock(is_exclusive=False)
        self.is_locked = self.is_marked = False

    def _lock(self, *, is_exclusive: bool) -> bool:
        descriptor = self._flushing.descriptor()
        return descriptor is not None and lock_byte(descriptor, _SHARED_BYTE, is_exclusive=is_exclusive)


def _restrict(path: Path) -> None:
    """Let only its owner open a database, and keep its former mode in the marker file. A missing one is created empty."""
    if not path.exists():
        path.touch(_SQLITE_MODE)
    mode, mark = stat.S_IMODE(path.stat().st_mode), path.with_name(_MARK)
    if not mark.exists():
        mark.touch()
        _set_mode(mark, mode)
    _set_mode(path, mode & stat.S_IRWXU)


def _permit(path: Path) -> None:
    """Undo `_restrict`, if the marker file exists."""
    if (mark := path.with_name(_MARK)).exists():
        # SQLite gives a new WAL and its index the permissions of the database, which were restricted.
        for suffix in "", "-wal", "-shm":
            _set_mode(Path(f"{path}{suffix}"), stat.S_IMODE(mark.stat().st_mode))
        remove_if_present(mark)


def _set_mode(path: Path, mode: int) -> None:
    # Some file systems, such as FAT, refuse any change of a mode. A node must still run on them, with the lock alone.
    with suppress(FileNotFoundError, PermissionError):
        path.chmod(mode)
