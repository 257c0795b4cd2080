"""The file CLOSED describes the newest segment as a footer would, so that a start need not read all its records.

It is written at a clean stop if the segment has many entries. It is only a cache: it is not synced,
and is ignored if it is damaged or if anything was written to the segment afterwards.
"""

from __future__ import annotations

import zlib
from contextlib import closing, suppress
from typing import Final

import msgspec

from ...ports import Disk, File
from ..core.effects import HardState
from .segment import Footer, SegmentHeader, name_of, opened

CLOSED: Final = "CLOSED"

ENTRIES_MIN: Final = 4_096
"""A segment with fewer entries is read quickly enough."""

_READ_BYTES: Final = 64 << 10


class Closed(msgspec.Struct, frozen=True, array_like=True):
    """end: the offset after the last record. committed: the summary up to the commit index in the footer."""

    end: int
    hard_state: HardState
    footer: Footer
    committed: bytes


def _checksum(header: SegmentHeader, data: bytes) -> bytes:
    """A checksum that is only valid for this segment."""
    return zlib.crc32(data, header.salt ^ header.number).to_bytes(4, "little")


def write_closed(disk: Disk, header: SegmentHeader, closed: Closed) -> None:
    """Describe a segment whose records are durable."""
    data = msgspec.msgpack.encode(closed)
    with suppress(OSError):
        if CLOSED in disk.list():
            disk.remove(CLOSED)
        with closing(disk.open(CLOSED, create=True)) as file:
            file.pwrite([_checksum(header, data), data], 0)


def read_closed(disk: Disk, header: SegmentHeader) -> tuple[Closed, int, bytes] | None:
    """The description of this segment, and the offset and the data of its last records, from a committed one on.

    None: the whole segment must be read.
    """
    try:
        with opened(disk, CLOSED) as file:
            data = file.pread(file.size(), 0)
        if data[:4] != _checksum(header, data[4:]):
            return None
        closed = msgspec.msgpack.decode(data[4:], type=Closed)
        start = max(offset for index, offset in closed.footer.sparse if index <= closed.footer.commit_index)
        with opened(disk, name_of(header.number)) as file:
            if _has_records(file, header, closed.end):
                return None
            return closed, start, file.pread(closed.end - start, start)
    except (OSError, ValueError):
        return None


def _has_records(file: File, header: SegmentHeader, start: int) -> bool:
    """Whether a record begins after this offset, valid or not. Each begins with the salt."""
    salt = header.salt.to_bytes(4, "little")
    zeros = bytes(_READ_BYTES + len(salt) - 1)  # Comparing is much faster than searching.
    chunks = (file.pread(len(zeros), at) for at in range(start, file.size(), _READ_BYTES))
    return any(chunk != zeros and salt in chunk for chunk in chunks)
