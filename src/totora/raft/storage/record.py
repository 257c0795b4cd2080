"""The records of which a segment consists.

    offset  size  field
    0       4     magic         the salt of the segment: random, and new for each use of a file, so old records are never valid
    4       4     checksum      zlib.crc32 of segment number, offset, the rest of the header, and the protected payload
    8       4     length        size of the payload
    12      4     synced        everything in this segment before this offset was on stable storage when the record was written
    16      8     commit_index  a lower bound of the commit index; at most the last index of the log after this record
    24      1     type          `RecordType`
    25      7     reserved      0
    32            payload

The checksum protects the whole payload. In a batch, it protects only the header of the batch, and the batch's own checksum
protects the rest. So the checksum of each byte is computed only once. Numbers are little-endian. This module works on bytes, not
on files.
"""

import struct
import zlib
from enum import IntEnum
from typing import Final

import msgspec

from ...types import LogIndex
from ..core.batch import HEADER_BYTES as BATCH_HEADER_BYTES
from ..core.batch import VERSION as BATCH_VERSION
from ..core.batch import Batch
from ..core.effects import HardState

_HEADER: Final = struct.Struct("<IIIIQB7x")
_POSITION: Final = struct.Struct("<QQ")
_POSITION_AND_REST: Final = struct.Struct("<QQIIQB7x")
_HARD_STATE: Final = struct.Struct("<QQ")
_INDEX: Final = struct.Struct("<Q")
RECORD_HEADER_BYTES: Final = _HEADER.size


BATCH_VERSION_OFFSET: Final = 4


class RecordType(IntEnum):
    BATCH = 1
    HARD_STATE = 2
    TRUNCATION = 3
    """A record that removes all entries after its index. It affects only entries in the same segment."""
    FOOTER = 4
    MARK = 5
    """Everything before this record is on stable storage, for example because the log was closed cleanly."""


_TYPES: Final = {int(known): known for known in RecordType}


class Record(msgspec.Struct, gc=False):
    """A valid record that was read at `offset`. The garbage collector does not track records, because there may be very many."""

    type: RecordType
    offset: int
    end: int
    synced: int
    commit_index: LogIndex
    payload: memoryview

    def batch(self) -> Batch:
        """Decode the batch. Raises ProtocolError if its own checksum does not match."""
        return Batch.parse(bytes(self.payload))

    def hard_state(self) -> HardState:
        term, voted_for = _HARD_STATE.unpack(self.payload)
        return HardState(term, voted_for or None)

    def truncate_after(self) -> LogIndex:
        index: LogIndex = _INDEX.unpack(self.payload)[0]
        return index


def encode_hard_state(hard_state: HardState) -> bytes:
    return _HARD_STATE.pack(hard_state.current_term, hard_state.voted_for or 0)


def encode_index(index: LogIndex) -> bytes:
    return _INDEX.pack(index)


def encode_record(
    salt: int,
    segment: int,
    offset: int,
    kind: RecordType,
    payload: bytes,
    synced: int,
    commit_index: LogIndex,
) -> bytes:
    """Return the header of a record. The payload follows it unchanged."""
    length = len(payload)
    protected = payload[:BATCH_HEADER_BYTES] if kind == RecordType.BATCH else payload
    seed = zlib.crc32(_POSITION_AND_REST.pack(segment, offset, length, synced, commit_index, kind))
    checksum = zlib.crc32(protected, seed)
    return _HEADER.pack(salt, checksum, length, synced, commit_index, kind)


def read_record(data: memoryview, at: int, salt: int, segment: int, offset: int) -> Record | None:
    """Read the record at `data[at]`, which is at `offset` in the segment. Returns None if there is no valid record.

    The body of a batch is not verified here, but in `Record.batch`.
    """
    if len(data) - at < RECORD_HEADER_BYTES:
        return None
    magic, checksum, length, synced, commit_index, kind = _HEADER.unpack_from(data, at)
    start = at + RECORD_HEADER_BYTES
    end = start + length
    if magic != salt or end > len(data):
        return None
    has_body = kind == RecordType.BATCH and length > BATCH_HEADER_BYTES
    # The checksum is computed from the header as it is stored, so that it also covers the reserved bytes.
    protected = data[at + 8 : start + BATCH_HEADER_BYTES if has_body else end]
    seed = zlib.crc32(_POSITION.pack(segment, offset))
    if zlib.crc32(protected, seed) != checksum:
        return None
    known = _TYPES.get(kind)
    if known is None:
        return None
    return Record(known, offset, offset + end - at, synced, commit_index, data[start:end])


def is_of_later_version(data: bytes, at: int, salt: int, segment: int, offset: int) -> bool:
    """Whether `data[at]` begins a valid record that only a later version knows: another type, or another format of a batch."""
    if len(data) - at < RECORD_HEADER_BYTES:
        return False
    _, _, length, synced, commit_index, kind = _HEADER.unpack_from(data, at)
    payload = data[at + RECORD_HEADER_BYTES : at + RECORD_HEADER_BYTES + length]
    if len(payload) < length or encode_record(
        salt, segment, offset, kind, payload, synced, commit_index
    ) != bytes(data[at : at + RECORD_HEADER_BYTES]):
        return False
    if kind == RecordType.BATCH:
        return length > BATCH_VERSION_OFFSET and payload[BATCH_VERSION_OFFSET] > BATCH_VERSION
    return kind not in _TYPES


def find_record(
    data: bytes, start: int, salt: int, segment: int, base: int, end: int | None = None
) -> Record | None:
    """Find the next record with a valid header at or after `data[start]`. This is used to find records after damage.

    base: the offset of `data[0]` in the segment.
    end: the record must begin before this position.

    The body of a batch may be damaged. The fields in the header of the record are correct nevertheless.
    """
    magic = struct.pack("<I", salt)
    view = memoryview(data)
    at = data.find(magic, start, end)
    while at >= 0:
        record = read_record(view, at, salt, segment, base + at)
        if record is not None:
            return record
        at = data.find(magic, at + 1, end)
    return None
