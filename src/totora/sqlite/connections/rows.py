"""`Rows`: encodes the rows of a statement while SQLite computes them. Those that exceed a message go into a file."""

import sqlite3
from collections.abc import Callable, Iterator
from hashlib import sha256
from operator import length_hint
from typing import Final, NamedTuple, NoReturn

import msgspec

from ...raft.wire.results import RESULTS_BYTES_MAX
from ...schema.depth import array_head
from ..db.kept_rows import Row
from .result_files import ResultFile, group_head

ENCODED_BYTES_MAX: Final = RESULTS_BYTES_MAX - 4_096
"""The maximum encoded size of a statement with its parameters, and of an answer.

The rest of a frame is for the messages around them.
"""

RESULT_BYTES_MAX: Final = 2 << 30
"""The maximum encoded size of all rows of a read. A recursive statement could otherwise produce rows without end."""

_ENCODE: Final = msgspec.msgpack.Encoder().encode


class Sizes(NamedTuple):
    """The sizes by which a large result is divided. The simulator uses small ones.

    answer_bytes: a larger answer has its rows in a file.
    piece_bytes: how much of that file a client fetches at a time.
    group_bytes: a group of rows ends after this size. Its decoded rows may need 30 times as much. The file's digest
        depends on this value.
    """

    answer_bytes: int = ENCODED_BYTES_MAX
    piece_bytes: int = 1 << 20
    group_bytes: int = 64 << 10


class Overflow(NamedTuple):
    """Says where the rows of a read go if they are too large for one message: into a temporary file.

    new_file: creates the file for the rows, or returns None if only their digest is needed.
    keep: is called with the digest and the complete file.
    """

    sizes: Sizes
    new_file: Callable[[], ResultFile | None]
    keep: Callable[[bytes, ResultFile], None]


def too_many_rows(limit_bytes: int, case: str = "") -> str:
    return (
        f"a result holds {limit_bytes:,} bytes{case}, but these rows have more: "
        "return fewer columns, or fewer rows at a time with WHERE or LIMIT"
    )


class Rows:
    """Collects and encodes the rows of a statement, with memory for only one message and one row.

    overflow: where rows go that exceed a message. With None, they must fit into one.

    The methods raise sqlite3.DataError if the rows are too large, and NoRoomForResult if their file cannot be written.
    """

    def __init__(self, overflow: Overflow | None) -> None:
        self._overflow: Final = overflow
        self._sizes: Final = overflow.sizes if overflow else _DEFAULT_SIZES
        self.count = 0
        self.is_too_large = False
        self._size_bytes = 0
        self._groups: Final[list[tuple[int, bytes]]] = []
        """The encoded groups of rows that are still in memory, each with its number of rows."""
        self._output: _Output | None = None

    def take(self, rows: Iterator[Row]) -> None:
        group: list[bytes] = []
        size_bytes, group_bytes = 0, self._sizes.group_bytes
        for row in rows:
            # Check a large row before encoding it, because the encoder would end the process if it lacked memory.
            # `length_hint` returns the length of a text or a blob.
            if (hint_bytes := sum(map(length_hint, row))) > group_bytes:
                self._require_row(hint_bytes)
                self._make_room(hint_bytes)
            group.append(_ENCODE(row))
            del row  # A large row would otherwise stay in memory beside the next.
            size_bytes += len(group[-1])
            if size_bytes >= group_bytes:
                self._add(group, size_bytes)
                group, size_bytes = [], 0
        if group:
            self._add(group, size_bytes)

    def _add(self, group: list[bytes], size_bytes: int) -> None:
        self._require_row(len(group[-1]))
        self._groups.append((len(group), b"".join(group)))
        self._make_room(size_bytes)
        self._size_bytes += size_bytes
        self.count += len(group)

    def _require_row(self, size_bytes: int) -> None:
        if size_bytes > ENCODED_BYTES_MAX:
            sizes = f"{ENCODED_BYTES_MAX:,} bytes, but one has at least {size_bytes:,}"
            self._refuse(f"a row of a result holds {sizes}: return fewer columns, or parts with substr()")

    def _make_room(self, size_bytes: int) -> None:
        if self._size_bytes + size_bytes > RESULT_BYTES_MAX:
            self._refuse(too_many_rows(RESULT_BYTES_MAX))
        if self._size_bytes + size_bytes > self._sizes.answer_bytes:
            self._write()

    def _write(self) -> _Output:
        if self._overflow is None:
            self._refuse(too_many_rows(ENCODED_BYTES_MAX, " if its statement writes"))
        self._output = output = self._output or _Output(self._overflow)
        for count, data in self._groups:
            output.append(group_head(count, len(data)))
            output.append(data)
        self._groups.clear()
        return output

    def in_message(self, encode: Callable[[msgspec.Raw], bytes]) -> bytes | None:
        """Return a message with all rows, or None if they do not fit. In that case, call `in_file`.

        encode: makes the message from the encoded array of the rows.
        """
        if self._output is not None:
            return None
        parts = [data for _, data in self._groups]
        message = encode(msgspec.Raw(b"".join((array_head(self.count), *parts))))
        return message if len(message) <= self._sizes.answer_bytes else None

    def in_file(self) -> tuple[bytes, int]:
        """Write the remaining rows into the file, pass it to `Overflow.keep`, and return its digest and its size."""
        return self._write().finish()

    def close(self) -> None:
        """Free an unfinished file at once, because a traceback may keep this object."""
        if self._output is not None and self._output.file is not None:
            self._output.file.close()

    def _refuse(self, why: str) -> NoReturn:
        self.is_too_large = True
        raise sqlite3.DataError(why)


class _Output:
    """The temporary file of a large result while it is being written, with the digest of its content."""

    def __init__(self, overflow: Overflow) -> None:
        self.file = overflow.new_file()
        self._keep: Final = overflow.keep
        self._digest: Final = sha256()
        self._size_bytes = 0

    def append(self, data: bytes) -> None:
        self._digest.update(data)
        self._size_bytes += len(data)
        if self.file is not None:
            self.file.append(data)

    def finish(self) -> tuple[bytes, int]:
        digest = self._digest.digest()
        if self.file is not None:
            self._keep(digest, self.file)
            self.file = None
        return digest, self._size_bytes


_DEFAULT_SIZES: Final = Sizes()
