"""The operations on files that differ between POSIX and Windows.

`file_calls` has `open`, `pread`, `pwrite`, `replace` and `unlink`, with the behaviour of POSIX. There it is the module `os`
itself, so that a write costs no further call.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

__all__ = ["BINARY", "file_calls", "free_bytes", "lock_file", "read_locked_file"]

BINARY: Final[int] = getattr(os, "O_BINARY", 0)
"""A flag for `os.open`. Without it, Windows converts the ends of lines, and takes the byte 26 for the end of the file."""

if sys.platform == "win32":
    from . import windows_files as file_calls
    from .windows_files import free_bytes, lock_file, read_locked_file
else:
    import fcntl

    file_calls = os

    def free_bytes(directory: str) -> int:
        found = os.statvfs(directory)
        return found.f_bavail * found.f_frsize

    def lock_file(descriptor: int) -> None:
        """Lock a file until the descriptor is closed. Raises BlockingIOError if it is locked."""
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def read_locked_file(path: Path) -> bytes:
        """The content of a file, even if a database has locked parts of it."""
        return path.read_bytes()
