"""The operations on files that differ between POSIX and Windows.

`file_calls` has `open`, `pread`, `pwrite`, `replace` and `unlink`, with the behaviour of POSIX. There it is the module `os`
itself, so that a write costs no further call.
"""

import errno
import gc
import os
import shutil
import sys
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import Final

from ...types import ENDLESS_BYTES
from .platforms import IS_POSIX

__all__ = [
    "BINARY",
    "CLOSE_RELEASES_ALL_LOCKS",
    "TEMPORARY_VARIABLES",
    "file_calls",
    "free_bytes",
    "lock_byte",
    "lock_file",
    "read_locked_file",
    "remove_if_present",
    "remove_tree",
    "spare_bytes_of",
    "temporary_directory",
]

BINARY: Final[int] = getattr(os, "O_BINARY", 0)
"""A flag for `os.open`. Without it, Windows converts the ends of lines, and takes the byte 26 for the end of the file."""

CLOSE_RELEASES_ALL_LOCKS: Final = IS_POSIX
"""Whether closing any descriptor of a file releases the locks that SQLite holds on it in this process."""

TEMPORARY_VARIABLES: Final = ("SQLITE_TMPDIR", "TMPDIR") if IS_POSIX else ("TMP", "TEMP", "USERPROFILE")
"""The environment variables in which SQLite looks for a temporary directory, in its order."""

SPARE_SHARE: Final = 0.1
SPARE_BYTES_MAX: Final = 2 << 30

if sys.platform == "win32":
    from . import windows_files as file_calls
    from .windows_files import lock_file, read_locked_file, remove_tree

    def lock_byte(descriptor: int, offset: int, *, is_exclusive: bool) -> bool:
        """Do nothing, because on Windows such a lock would shut out the connections of this process too."""
        return True
else:
    import fcntl

    file_calls = os

    def lock_file(descriptor: int) -> None:
        """Lock a file until the descriptor is closed. Raises BlockingIOError if it is locked."""
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def lock_byte(descriptor: int, offset: int, *, is_exclusive: bool) -> bool:
        """Lock one byte of a file as SQLite does, in place of this process's lock on it. Returns whether that worked."""
        try:
            fcntl.lockf(
                descriptor, (fcntl.LOCK_EX if is_exclusive else fcntl.LOCK_SH) | fcntl.LOCK_NB, 1, offset
            )
        except BlockingIOError, PermissionError:
            return False
        return True

    def read_locked_file(path: Path) -> bytes:
        """Read a whole file, even if a database has locked parts of it."""
        return path.read_bytes()

    def remove_tree(directory: Path) -> None:
        shutil.rmtree(directory)


def free_bytes(directory: str) -> int:
    """Return the free space of a file system. It has no limit if it reports no size, as some on a network do."""
    disk = shutil.disk_usage(directory)
    return disk.free if disk.total else ENDLESS_BYTES


def spare_bytes_of(total_bytes: int) -> int:
    """Return the space that should stay free on a disk of this size. It gives an operator time to react."""
    return min(int(SPARE_SHARE * total_bytes), SPARE_BYTES_MAX)


def remove_if_present(path: str | Path) -> None:
    with suppress(FileNotFoundError):
        file_calls.unlink(path)


@contextmanager
def temporary_directory(prefix: str) -> Generator[str]:
    """Create a directory that is removed after the block. Windows cannot remove open files, so those stay without an
    error.

    For example, a stored machine need not have `close`.
    """
    try:
        gettempdir()
    except FileNotFoundError as error:
        # Python raises FileNotFoundError whatever the cause. Replace it, because it would be reported as a wrong
        # setting.
        why = "no directory for temporary files can be written, because its disk is full or read-only"
        raise OSError(errno.ENOSPC, why) from error
    directory = TemporaryDirectory(prefix=prefix, ignore_cleanup_errors=not IS_POSIX)
    try:
        yield directory.name
    finally:
        directory.cleanup()
        if os.path.exists(directory.name):
            # A garbage collection closes the files of unused objects, so that a second attempt can remove them.
            gc.collect()
            directory.cleanup()
