"""Files on Windows, with the behaviour of POSIX that the storage relies on. Only `files` imports this."""

import sys

assert sys.platform == "win32", "type checkers skip the rest of this module on other systems"

import ctypes
import errno
import mmap
import msvcrt
import os
import shutil
import stat
import time
from collections.abc import Callable
from contextlib import suppress
from ctypes.wintypes import DWORD, HANDLE, LPCWSTR, LPVOID
from pathlib import Path
from typing import Final

from .native_threads import new_lock

ATTEMPTS_MAX: Final = 40
RETRY_S: Final = 0.05
"""The pause between two attempts to replace or remove a file.

A file cannot be replaced while it is open, and virus scanners open each new file for a moment.
"""

LOCKED_OFFSET: Final = 1 << 40
"""The offset of the byte that `lock_file` locks.

It is far beyond the end, because nobody else can read a locked byte.
"""

_GENERIC_READ: Final = 0x8000_0000
_GENERIC_WRITE: Final = 0x4000_0000
_SHARE_READ_WRITE_DELETE: Final = 7
_CREATE_NEW: Final = 1
_OPEN_EXISTING: Final = 3
_OPEN_ALWAYS: Final = 4
_ATTRIBUTE_NORMAL: Final = 0x80
_LOCK_VIOLATION: Final = 33
_DIRECTORY_NOT_EMPTY: Final = 145
_INVALID_HANDLE: Final = HANDLE(-1).value

_KERNEL: Final = ctypes.WinDLL("kernel32", use_last_error=True)
_create_file: Final = _KERNEL.CreateFileW
_create_file.argtypes = LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE
_create_file.restype = HANDLE
_lock_range: Final = _KERNEL.LockFile
_lock_range.argtypes = HANDLE, DWORD, DWORD, DWORD, DWORD

_seeking: Final = new_lock()
"""The lock that is held from a seek to the end of its read or write.

One lock serves all files, because duplicates share their position.
"""


def open(path: str, flags: int, mode: int = 0o777) -> int:  # noqa: A001
    """Open a binary file that can be renamed and deleted while it is open.

    flags: `O_RDONLY` or `O_RDWR`, with `O_CREAT` and `O_EXCL`.
    mode: is ignored. A new file gets the permissions of its directory.
    """
    access = _GENERIC_READ | (_GENERIC_WRITE if flags & os.O_RDWR else 0)
    if not flags & os.O_CREAT:
        creation = _OPEN_EXISTING
    elif flags & os.O_EXCL:
        creation = _CREATE_NEW
    else:
        creation = _OPEN_ALWAYS
    handle = _create_file(path, access, _SHARE_READ_WRITE_DELETE, None, creation, _ATTRIBUTE_NORMAL, None)
    if handle == _INVALID_HANDLE:
        error = ctypes.WinError(ctypes.get_last_error())
        error.filename = path
        raise error
    return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)


def pread(descriptor: int, size_bytes: int, offset: int) -> bytes:
    with _seeking:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, size_bytes)


def pwrite(descriptor: int, data: bytes | bytearray | memoryview, offset: int) -> int:
    with _seeking:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)


def replace(source: str | Path, target: str | Path) -> None:
    _displace(target, lambda: os.replace(source, target))


def unlink(path: str | Path) -> None:
    _displace(path, lambda: os.unlink(path))


def remove_tree(directory: Path) -> None:
    _displace(directory, lambda: shutil.rmtree(directory))


def _displace(path: str | Path, operation: Callable[[], None]) -> None:
    """Repeat an operation that removes this file, until the file is neither open nor read-only."""
    for _ in range(ATTEMPTS_MAX - 1):
        try:
            return operation()
        except OSError as error:
            # Also retry if a directory is not empty, because a deleted file stays in it until the last program closes
            # the file.
            if not isinstance(error, PermissionError) and error.winerror != _DIRECTORY_NOT_EMPTY:
                raise
        # If the file cannot be made writable, the last attempt of the operation raises the error.
        with suppress(OSError):
            os.chmod(path, stat.S_IREAD | stat.S_IWRITE)
        time.sleep(RETRY_S)
    return operation()


def lock_file(descriptor: int) -> None:
    high, low = divmod(LOCKED_OFFSET, 1 << 32)
    if _lock_range(msvcrt.get_osfhandle(descriptor), low, high, 1, 0):
        return
    if (code := ctypes.get_last_error()) == _LOCK_VIOLATION:
        raise BlockingIOError(errno.EAGAIN, "the file is locked")
    raise ctypes.WinError(code)


def read_locked_file(path: Path) -> bytes:
    """Read a file even if a database has locked parts of it.

    Such locks refuse ordinary reads, but not a memory mapping.
    """
    with suppress(PermissionError):
        return path.read_bytes()
    with path.open("rb") as file:
        if not os.fstat(file.fileno()).st_size:
            return b""  # An empty file cannot be mapped.
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapping:
            return mapping[:]
