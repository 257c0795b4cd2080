"""`FileNote`: a small file whose content outlives the process."""

import os
import weakref
from typing import Any, Final

from ..storage.file_names import ATTEMPTS
from .files import file_calls


class _WrittenThrough(bytearray):
    """A byte array that writes itself to a file after each assignment.

    A memory-mapped file would not do, because it would end the process on a full copy-on-write disk.
    """

    file: int

    def __setitem__(self, where: Any, content: Any, /) -> None:
        super().__setitem__(where, content)
        try:
            file_calls.pwrite(self.file, self, 0)
        except OSError:
            # A failed write is ignored, because the node also works without the crash note.
            return


class FileNote:
    """Implements `ports.CrashNote` with a file in a data directory.

    It is never synced, so a power failure may leave any content.
    """

    def __init__(self, directory: str) -> None:
        self._path: Final = os.path.join(directory, ATTEMPTS)

    def open(self, size_bytes: int) -> bytearray:
        memory = _WrittenThrough(size_bytes)
        try:
            memory.file = file_calls.open(self._path, os.O_RDWR | os.O_CREAT, 0o600)
            weakref.finalize(memory, os.close, memory.file).atexit = False
            stored = file_calls.pread(memory.file, size_bytes, 0)
            # The assignment writes the whole file, which reserves its disk space.
            memory[:] = stored.ljust(size_bytes, b"\0")
        except OSError:
            return bytearray(size_bytes)
        return memory
