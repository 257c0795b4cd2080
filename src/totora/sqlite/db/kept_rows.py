"""Keeps the unread rows of a cursor, so that no statement is running while a command changes the database.

SQLite does not define what a running statement sees of such a change. It may report a deleted row as a damaged file, or abort
the statement because of an earlier command of the transaction, which other replicas have in another one.
"""

import sqlite3
import struct
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

Row = tuple[Any, ...]
type TakeRows = Callable[[Iterator[Row]], None]

KEPT_BYTES_MAX: Final = 256 << 20
"""The limit for the unread rows that are buffered for a cursor. A recursive statement may have rows without end."""
MEMORY_BYTES_MAX: Final = 256 << 10
"""The size above which the buffered unread rows of a cursor go into a temporary file."""

_SIZE: Final = struct.Struct("<I")
_ENCODE: Final = msgspec.msgpack.Encoder().encode
_DECODE: Final = msgspec.msgpack.Decoder(tuple[Any, ...]).decode


class KeptRows:
    """The unread rows of a cursor, in memory or in a temporary file. Its methods raise OSError if that file fails.

    error: why the cursor has ended early. It is raised only if the command reads that far.
    """

    def __init__(self, directory: Path) -> None:
        self._file = tempfile.SpooledTemporaryFile(MEMORY_BYTES_MAX, dir=str(directory))  # noqa: SIM115
        self._unread_count = 0
        self.error: sqlite3.Error | None = None

    def fill(self, cursor: sqlite3.Cursor) -> None:
        """Read and buffer all remaining rows of the cursor. If it raises an error, the earlier rows are kept."""
        size_bytes = 0
        try:
            for data in map(_ENCODE, cursor):
                size_bytes += self._file.write(_SIZE.pack(len(data)) + data)
                self._unread_count += 1
                if size_bytes > KEPT_BYTES_MAX:
                    raise sqlite3.NotSupportedError(
                        f"this cursor had over {KEPT_BYTES_MAX >> 20} MiB of unread rows when the command changed "
                        "the database: read them in parts, with LIMIT"
                    )
        finally:
            self._file.seek(0)

    def __iter__(self) -> KeptRows:
        return self

    def __next__(self) -> Row:
        if self._unread_count == 0:
            raise self.error or StopIteration
        self._unread_count -= 1
        (size_bytes,) = _SIZE.unpack(self._file.read(_SIZE.size))
        return _DECODE(self._file.read(size_bytes))

    def close(self) -> None:
        self._file.close()
