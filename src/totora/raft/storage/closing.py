"""The file CLOSED describes the newest segment as a footer would, so that a start need not read all its records.

It is written at a clean stop if the segment has many entries. It is only a cache: it is not synced,
and is ignored if it is damaged or if anything was written to the segment afterwards.
"""

import zlib
from contextlib import closing, suppress
from typing import Final

import msgspec

from ...ports import Disk, File
from ..core.effects import HardState
from .segment import Footer, SegmentHeader, name_of, opened

CLOSED: Final = "CLOSED"

ENTRIES_MIN: Final = 4_096
"""The number of entries in the newest segment from which a clean stop describes that segment in the file CLOSED.

The next start reads fewer entries quickly enough without that file.
"""

_READ_BYTES: Final = 64 << 10


class Closed(msgspec.Struct, frozen=True, array_like=True):
    """The content of the file CLOSED: the newest segment as it was at a clean stop.

    end: the offset after the last record.
    committed: the encoded summary of the log up to the commit index in the footer.
    """

    end: int
    hard_state: HardState
    footer: Footer
    committed: bytes


def _checksum(header: SegmentHeader, data: bytes) -> bytes:
    """Return a checksum of `data` that depends on the segment, so that the file of another segment is ignored."""
    return zlib.crc32(data, header.salt ^ header.number).to_bytes(4, "little")


def write_closed(disk: Disk, header: SegmentHeader, closed: Closed) -> None:
    """Write the file CLOSED for a segment whose records are durable. Errors are ignored, because it is a cache."""
    data = msgspec.msgpack.encode(closed)
    with suppress(OSError):
        if CLOSED in disk.list():
            disk.remove(CLOSED)
        with closing(disk.open(CLOSED, create=True)) as file:
            file.pwrite([_checksum(header, data), data], 0)


def read_closed(disk: Disk, header: SegmentHeader) -> tuple[Closed, int, bytes] | None:
    """Read the file CLOSED, or return None if it is damaged or outdated, so that the whole segment must be read.

    Returns its content, and the offset and the data of the segment's last records, from a committed batch on.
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
    except OSError, ValueError:
        return None


def _has_records(file: File, header: SegmentHeader, start: int) -> bool:
    """Whether a record begins after this offset, valid or not.

    Each begins with the segment's random marker, the salt.
    """
    salt = header.salt.to_bytes(4, "little")
    # Chunks of only zeros are skipped, because comparing them is much faster than searching them for the marker with
    # which records begin.
    zeros = bytes(_READ_BYTES + len(salt) - 1)
    chunks = (file.pread(len(zeros), at) for at in range(start, file.size(), _READ_BYTES))
    return any(chunk != zeros and salt in chunk for chunk in chunks)
