"""A segment: one file of the log, with a header block, records, and a footer once it is sealed.

    0                header block, 4 KiB (`SegmentHeader`)
    4096             records (see `record`)
    ...              footer, which is also a record, if the segment is sealed
    size - 16        trailer, if the segment is sealed: salt, offset of the footer, checksum

The file is allocated and filled with zeros before it is needed (see `reserve`).

Each segment names its predecessor and the index at which it continues the log. So the whole log can be found from the newest
segment. Entries in the predecessor from that index on are truncated. Files that cannot be reached in this way are removed. If a
predecessor is missing, the log begins after it, provided that a snapshot replaces the earlier entries.
"""

import errno
import struct
import zlib
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import msgspec

from ...errors import ConfigurationError, StorageError
from ...ports import Disk, File
from ...reasons import Reason, with_reason
from ...types import LogIndex, Term
from ..core.effects import HardState
from .record import Record, RecordType, read_record

FIRST_RECORD: Final = 4096
SPARSE_BYTES: Final = 64 << 10
"""The approximate distance between two batches whose offsets are recorded in the index of their segment."""

FORMAT_VERSION: Final = 1
_MAGIC: Final = b"TOTORAWL"
_HEADER: Final = struct.Struct("<8sII16sQQQQQQQQQ")
_CHECKSUM: Final = struct.Struct("<I")
_TRAILER: Final = struct.Struct("<IIII")
TRAILER_BYTES: Final = _TRAILER.size
_ZEROS: Final = bytes(1 << 20)


RESTORE_FILE: Final = "restore the file from a copy of this directory"
"""The advice for a damaged file that does not change any more."""

REPLACE_NODE: Final = "replace this node by a new one; an older copy lacks votes or entries"
"""The advice for damage at the end of the log, where a vote or an acknowledged entry may have been lost."""

ALLOW_ACCESS: Final = (
    "let this user write there (if totora has run as root, give the files back with chown -R)"
)
"""The advice if the access to a file is denied."""

_FULL: Final = (errno.ENOSPC, errno.EDQUOT)
_NO_DESCRIPTOR: Final = (errno.EMFILE, errno.ENFILE)


def is_of_the_disk(error: OSError) -> bool:
    """Whether the disk failed or is full, or no file descriptor is left. The settings of the node are not the cause then."""
    return error.errno in (*_FULL, *_NO_DESCRIPTOR, errno.EIO)


def is_shortage(error: BaseException) -> bool:
    """Whether a StorageError means only that there was no disk space or no file descriptor.

    Earlier writes are not affected. Preparations and reads may be tried again later.
    """
    cause = error.__cause__
    return (
        isinstance(error, StorageError)
        and isinstance(cause, OSError)
        and cause.errno in (*_FULL, *_NO_DESCRIPTOR)
    )


def storage_error(
    disk: Disk, name: str, offset: int | None, error: OSError, need_bytes: int = 0, *, ends: bool = True
) -> StorageError:
    """Turn an OSError into a StorageError that tells the operator what to do.

    ends: whether a lack of disk space or file descriptors also stops the node.
    """
    if error.errno in _FULL:
        why = f"no space left: free at least {need_bytes:,} bytes there"
    elif error.errno in _NO_DESCRIPTOR:
        why = "no file descriptor is left: allow more open files (ulimit -n)"
    elif error.errno == errno.EACCES:
        why, ends = f"{error.strerror}: {ALLOW_ACCESS}", True
    else:
        why, ends = f"{error.strerror or error}: check the disk", True
    if ends:
        why += " and start the node again"
    failure = StorageError(f"{disk.path}/{name}" if name else disk.path, offset, why)
    return with_reason(failure, Reason.NEEDS_RESTART if ends else "")


@contextmanager
def named(
    disk: Disk, name: str, offset: int | None = None, need_bytes: int = 0, *, ends: bool = True
) -> Generator[None]:
    """Turn an OSError in this block into a StorageError that names the file. For the parameters, see `storage_error`."""
    try:
        yield
    except OSError as error:
        raise storage_error(disk, name, offset, error, need_bytes, ends=ends) from error


@contextmanager
def opened(disk: Disk, name: str) -> Generator[File]:
    """Open a file for this block only. So a log with many segments does not need as many file descriptors."""
    file = disk.open(name)
    try:
        yield file
    finally:
        file.close()


@dataclass(slots=True, frozen=True)
class SegmentHeader:
    """The header block of a segment.

    predecessor: the number of the segment before; 0: there is none.
    predecessor_end: the offset up to which the records of the predecessor were synced.
    first_index: the index at which this segment continues the log.
    prev_log_index, prev_log_term: the entry before the first one. If they are (0, 0) and `first_index` is not 1, that entry is
        not known, and the log cannot begin here.
    hard_state: the hard state when the segment began.
    size_bytes: the size of the file when the segment began. A smaller file was cut off.
    """

    salt: int
    store_id: bytes
    number: int
    predecessor: int
    predecessor_end: int
    first_index: LogIndex
    prev_log_index: LogIndex
    prev_log_term: Term
    hard_state: HardState
    size_bytes: int

    def encode(self) -> bytes:
        packed = _HEADER.pack(
            _MAGIC,
            FORMAT_VERSION,
            self.salt,
            self.store_id,
            self.number,
            self.predecessor,
            self.predecessor_end,
            self.first_index,
            self.prev_log_index,
            self.prev_log_term,
            self.hard_state.current_term,
            self.hard_state.voted_for or 0,
            self.size_bytes,
        )
        return (packed + _CHECKSUM.pack(zlib.crc32(packed))).ljust(FIRST_RECORD, b"\0")

    @property
    def can_begin(self) -> bool:
        """Whether the log can begin with this segment, after a snapshot."""
        return self.first_index == self.prev_log_index + 1


class Footer(msgspec.Struct, array_like=True):
    """The content of a sealed segment in short, so that the segment need not be read to open the log.

    sparse: (first index, offset) of one batch about every 64 KiB, and of each batch that follows a truncation.
    summary: `LogSummary.encode` of the whole log up to `last_index`; empty: it was not known, or the disk was full.
    """

    first_index: LogIndex
    last_index: LogIndex
    commit_index: LogIndex
    runs: list[tuple[LogIndex, Term]]
    sparse: list[tuple[LogIndex, int]]
    largest_batch_bytes: int
    summary: bytes


FOOTER_BYTES: Final = 1 + 4 * 9 + 2 * 5 + 2
"""The largest size of a footer without a summary and without the items of its lists. A number takes up to 9 bytes."""

FOOTER_PAIR_BYTES: Final = 1 + 2 * 9
"""The largest encoded size of an item of `Footer.runs` or `Footer.sparse`."""

_FOOTER_ENCODER: Final = msgspec.msgpack.Encoder()
_FOOTER_DECODER: Final = msgspec.msgpack.Decoder(Footer)


def encode_footer(footer: Footer) -> bytes:
    return _FOOTER_ENCODER.encode(footer)


def encode_trailer(salt: int, footer_offset: int) -> bytes:
    checksum = zlib.crc32(_TRAILER.pack(salt, footer_offset, 0, 0))
    return _TRAILER.pack(salt, footer_offset, checksum, 0)


def name_of(number: int) -> str:
    return f"{number:012d}.log"


def number_of(name: str) -> int | None:
    """Return the number in a segment's file name, from 1, or None if this is not the name of a segment."""
    stem, _, end = name.partition(".")
    if end != "log" or len(stem) != 12 or not (stem.isascii() and stem.isdigit()):
        return None
    return int(stem) or None


def read_header(
    disk: Disk, name: str, file: File, store_id: bytes, remedy: str = RESTORE_FILE
) -> SegmentHeader:
    """Read and check the header block. remedy: the advice in the message if it is damaged.

    Raises StorageError for damage, and ConfigurationError for a newer version or a segment of another data directory.
    """
    path = f"{disk.path}/{name}"
    block = file.pread(FIRST_RECORD, 0)
    if len(block) < FIRST_RECORD:
        raise StorageError(path, len(block), f"the file is cut off here: {remedy}")
    magic, version, salt, owner, number, predecessor, end, first, prev, prev_term, term, vote, size = (
        _HEADER.unpack_from(block)
    )
    if magic != _MAGIC:
        raise StorageError(path, 0, f"not a segment of a totora log, or its header is damaged: {remedy}")
    if version > FORMAT_VERSION:
        raise ConfigurationError(
            f"{path} has format version {version}, this totora knows {FORMAT_VERSION}: upgrade it"
        )
    if _CHECKSUM.unpack_from(block, _HEADER.size)[0] != zlib.crc32(block[: _HEADER.size]):
        raise StorageError(path, 0, f"the header is damaged: {remedy}")
    if owner != store_id:
        raise ConfigurationError(f"{path} belongs to another data directory: put it back where it was")
    if number != number_of(name):
        raise ConfigurationError(
            f"{path} is segment {number} under another name: rename it to {name_of(number)}"
        )
    if file.size() < size:
        raise StorageError(path, file.size(), f"the file is cut off here, it had {size:,} bytes: {remedy}")
    hard_state = HardState(term, vote or None)
    return SegmentHeader(salt, owner, number, predecessor, end, first, prev, prev_term, hard_state, size)


def read_footer(file: File, header: SegmentHeader) -> tuple[Footer, int] | None:
    """Read the footer. Returns it with its offset, which is also the end of the records.

    Returns None if the segment has no complete footer. The records contain all information of the footer.
    """
    size = file.size()
    trailer = file.pread(TRAILER_BYTES, max(0, size - TRAILER_BYTES))
    if len(trailer) < TRAILER_BYTES:
        return None
    salt, offset, checksum, _ = _TRAILER.unpack(trailer)
    if salt != header.salt or zlib.crc32(_TRAILER.pack(salt, offset, 0, 0)) != checksum:
        return None
    data = memoryview(file.pread(size - TRAILER_BYTES - offset, offset))
    record = read_record(data, 0, header.salt, header.number, offset)
    if record is None or record.type != RecordType.FOOTER:
        return None
    return _FOOTER_DECODER.decode(record.payload), offset


def records_of(data: bytes, header: SegmentHeader, base: int) -> Iterator[Record]:
    """Yield the records in `data` up to the first invalid one. `base` is the offset of `data` in the segment."""
    view = memoryview(data)
    at = 0
    while (record := read_record(view, at, header.salt, header.number, base + at)) is not None:
        yield record
        at = record.end - base


def zero_fill(file: File, start: int, end: int) -> None:
    for offset in range(start, end, len(_ZEROS)):
        file.pwrite([_ZEROS[: min(len(_ZEROS), end - offset)]], offset)
