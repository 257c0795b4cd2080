"""`MappedNote`: a small file whose content outlives the process, although writing it costs no system call."""

from __future__ import annotations

import mmap
import os
from contextlib import suppress
from typing import Final

from ...storage.file_names import ATTEMPTS


class MappedNote:
    """`ports.CrashNote` in a data directory. It is never synced, so a power failure may leave any content."""

    def __init__(self, directory: str) -> None:
        self._path: Final = os.path.join(directory, ATTEMPTS)

    def open(self, size_bytes: int) -> mmap.mmap | bytearray:
        with suppress(OSError, ValueError):
            file = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600)
            try:
                # Writing to a page without space on the disk would end the process.
                content = os.pread(file, size_bytes, 0).ljust(size_bytes, b"\0")
                if os.pwrite(file, content, 0) == size_bytes:
                    return mmap.mmap(file, size_bytes)
            finally:
                os.close(file)
        return bytearray(size_bytes)  # The node works without it, for example on a full disk.
