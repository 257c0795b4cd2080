"""The rows of an attribute as parts of a snapshot, and the checksum of their bytes."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final
from zlib import crc32

from msgspec import Raw

from ...schema.models import encode
from ...state.machine.checksums import OF_ROW, OF_ROWS
from .changes import Name
from .containers.rows import CHUNK_MAX, Rows, Span
from .history import Stream
from .pieces import collection_head

PART_BYTES: Final = 128 << 10
"""A table is split into parts for a snapshot. Each part ends with the row that reaches this size."""


class EncodedParts:
    """Produces the snapshot parts of an attribute as it is when this object is created. No row is decoded.

    Its checksum covers all keys and rows in their order, however they are divided into parts. It is computed anew each time, so
    it also shows damage to the memory of a row that no command has changed.

    checksums: complete after the function of each part was called, in their order.
    """

    def __init__(self, name: Name, rows: Rows, *, is_table: bool) -> None:
        self._label: Final = ".".join(name) + (OF_ROWS if is_table else OF_ROW)
        self._head, self._rows, self._is_table = head_of(*name), rows.copy(), is_table
        self.checksums: Final = {self._label: 0}

    def parts(self) -> Iterator[tuple[bytes, Callable[[], None]]]:
        """Yield each snapshot part with a function that adds it to the checksum.

        Another thread may call the function.
        """
        if not self._is_table:
            yield self._head + self._rows.first(), partial(self._add, self._rows.first())
            return
        for keys, rows in short_spans(self._rows.spans()) if self._rows.count else [([], [])]:
            part = part_of(self._head, keys, rows)
            start = len(self._head) + len(collection_head(True, len(keys)))
            yield part, partial(self._add, memoryview(part)[start:])

    def _add(self, data: bytes | memoryview) -> None:
        self.checksums[self._label] = crc32(data, self.checksums[self._label])


class StreamParts:
    """Produces the snapshot parts of an event stream, and the checksum of their bytes.

    Each part has some of the events, except for the last one, which has their positions.
    """

    def __init__(self, name: Name, stream: Stream) -> None:
        self._label, self._head, self._stream = ".".join(name) + OF_ROWS, head_of(*name), stream.copy()
        self.checksums: Final = {self._label: 0}

    def parts(self) -> Iterator[tuple[bytes, Callable[[], None]]]:
        events = self._stream.events
        chunks = (events[at : at + CHUNK_MAX] for at in range(0, len(events), CHUNK_MAX))
        for _, group in short_spans((each, each) for each in chunks):
            yield self._head + encode((list(map(Raw, group)), None)), partial(self._add, b"".join(group))
        last = encode(((), self._stream.history))
        yield self._head + last, partial(self._add, last)

    def _add(self, data: bytes) -> None:
        self.checksums[self._label] = crc32(data, self.checksums[self._label])


def head_of(owner: str, stored: str) -> bytes:
    """Encode the start of each snapshot part of an attribute: the names of its object and of the attribute."""
    return encode((owner, stored, None))[:-1]


def part_of(head: bytes, keys: list[Any], rows: list[bytes]) -> bytes:
    items = [head, collection_head(True, len(keys))] * (len(keys) + 1)
    items[2::2], items[3::2] = map(encode, keys), rows
    return b"".join(items)


def short_spans(spans: Iterable[Span]) -> Iterator[Span]:
    """Split spans of rows so that each has at most `PART_BYTES`, not counting its last row."""
    for keys, rows in spans:
        first = size_bytes = 0
        for at, row in enumerate(rows if sum(map(len, rows)) > PART_BYTES else (), 1):
            size_bytes += len(row)
            if size_bytes >= PART_BYTES:
                yield keys[first:at], rows[first:at]
                first, size_bytes = at, 0
        if first < len(keys):
            yield (keys[first:], rows[first:]) if first else (keys, rows)
