"""The batch is the unit of the log. It is encoded once, and has the same bytes on every disk and in every message.

A batch contains entries of one term that were appended together. It is atomic: it is never split, merged or cut. So conflicts and
truncations always start at the beginning of a batch. The header, version 1, has 64 bytes in little-endian order:

    offset  size  field
    0       4     checksum         zlib.crc32 of all bytes after it, including the body
    4       1     version          1
    5       1     kind             `Kind`; later releases may add kinds, and a node stops if it does not know one
    6       1     rules            rules for the execution of the entries, see `rules.RULES`; 0: those of release 0.1.0
    7       1     versions_ahead   see `versions.versions_ahead`; releases before 0.5.0 read it as the upper byte of the rules
    8       4     body_bytes       length of the body
    12      4     count            number of entries, at least 1
    16      8     term
    24      8     first_index      index of the first entry
    32      8     session          0: none (a batch of the leader itself)
    40      8     sequence         number of the first entry within the session, from 1
    48      8     leader_time_ns   wall clock at the start of the term plus the time since then, in ns since the epoch; 0: unknown
    56      4     machine_version  version of the state machine for which the commands are; 0: none
    60      4     correction_s     what the members' clocks add to leader_time_ns, with sign; 0 in earlier releases

The body contains `count` lengths (4 bytes each), followed by the encoded entries.
"""

import struct
import zlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from ...errors import ProtocolError
from ...types import LogIndex, Term

UNCOMMITTED_BYTES_MAX: Final = 64 << 20
"""The maximum size of the uncommitted entries. The leader refuses proposals that exceed it."""

_HEADER: Final = struct.Struct("<IBBBBIIQQQQQIi")
_CHECKSUM: Final = struct.Struct("<I")
_LENGTH: Final = struct.Struct("<I")
HEADER_BYTES: Final = _HEADER.size
VERSION: Final = 1
BYTE_MAX: Final = 0xFF
"""The highest value of `Batch.rules` and `Batch.versions_ahead`, which have one byte each in the header."""


class Kind(IntEnum):
    """The kind of the entries in a batch."""

    NOOP = 1
    """An entry without user data. A new leader appends one, so that it can commit the entries before it (section 8)."""
    ENTRIES = 2
    """Entries of users."""
    CONFIGURATION = 3
    """The members of the cluster (section 6)."""
    EFFECTS = 4
    """A chunk of the changes that the calls in the following batches made when the leader executed them.

    Only logs that require feature level 7 have this kind.
    """


def join_payloads(payloads: Sequence[bytes]) -> bytes:
    """Encode the body of a batch with these entries."""
    return b"".join((struct.pack(f"<{len(payloads)}I", *map(len, payloads)), *payloads))


def split_payloads(body: memoryview, count: int) -> list[memoryview]:
    """Return the entries in the body of a batch. Raises ProtocolError if the lengths do not match the body."""
    return _cut(body, 4 * count, _lengths_in(body, count))


def _lengths_in(body: memoryview, count: int) -> tuple[int, ...]:
    _check_count(body, count)
    lengths = struct.unpack_from(f"<{count}I", body)
    _check_end(body, 4 * count + sum(lengths))
    return lengths


def _cut(body: memoryview, at: int, lengths: Sequence[int]) -> list[memoryview]:
    payloads = []
    for length in lengths:
        end = at + length
        payloads.append(body[at:end])
        at = end
    return payloads


def _check_count(body: memoryview, count: int) -> None:
    if count < 1 or 4 * count > len(body):
        raise ProtocolError("batch", f"a body of {len(body)} bytes cannot hold {count} entries")


def _check_end(body: memoryview, end: int) -> None:
    if end != len(body):
        raise ProtocolError("batch", f"entries take {end} bytes, the body has {len(body)}")


def _each_payload(body: memoryview, count: int) -> Iterator[memoryview]:
    _check_count(body, count)
    start = lengths_bytes = 4 * count
    for (length,) in _LENGTH.iter_unpack(body[:lengths_bytes]):
        end = start + length
        yield body[start:end]
        start = end
    _check_end(body, start)


class Batch:
    """A batch: the fields of its header, and the encoded header and body (`data`). Batches are never modified.

    size_bytes: the size of `data`.
    """

    __slots__ = (
        "correction_s",
        "count",
        "data",
        "first_index",
        "kind",
        "last_index",
        "leader_time_ns",
        "machine_version",
        "rules",
        "sequence",
        "session",
        "size_bytes",
        "term",
        "versions_ahead",
    )

    def __init__(self, data: bytes, fields: tuple[int, ...]) -> None:
        (
            _,
            _,
            self.kind,
            self.rules,
            self.versions_ahead,
            body_bytes,
            self.count,
            self.term,
            self.first_index,
            self.session,
            self.sequence,
            self.leader_time_ns,
            self.machine_version,
            self.correction_s,
        ) = fields
        self.last_index: LogIndex = self.first_index + self.count - 1
        self.data = data
        self.size_bytes = HEADER_BYTES + body_bytes

    @classmethod
    def build(
        cls,
        kind: int,
        term: Term,
        first_index: LogIndex,
        count: int,
        body: bytes,
        *,
        session: int = 0,
        sequence: int = 0,
        leader_time_ns: int = 0,
        machine_version: int = 0,
        rules: int = 0,
        versions_ahead: int = 0,
        correction_s: int = 0,
    ) -> Batch:
        """Encode a new batch. All new batches are created here."""
        fields = (
            0,
            VERSION,
            kind,
            rules,
            versions_ahead,
            len(body),
            count,
            term,
            first_index,
            session,
            sequence,
            leader_time_ns,
            machine_version,
            correction_s,
        )
        header = _HEADER.pack(*fields)[4:]
        checksum = _CHECKSUM.pack(zlib.crc32(body, zlib.crc32(header)))
        return cls(b"".join((checksum, header, body)), fields)

    def with_payloads(self, payloads: Sequence[bytes]) -> Batch:
        """Return a batch with other entries, and otherwise the same header. This is for copies of a log."""
        return Batch.build(
            self.kind,
            self.term,
            self.first_index,
            len(payloads),
            join_payloads(payloads),
            session=self.session,
            sequence=self.sequence,
            leader_time_ns=self.leader_time_ns,
            machine_version=self.machine_version,
            rules=self.rules,
            versions_ahead=self.versions_ahead,
            correction_s=self.correction_s,
        )

    def upto(self, last_index: LogIndex) -> Batch:
        """Return the batch without its entries after `last_index`. This is only for copies of a log."""
        if self.last_index <= last_index:
            return self
        assert self.kind == Kind.ENTRIES, "other batches have one entry"
        return self.with_payloads(list(map(bytes, self.payloads_between(self.first_index, last_index))))

    @property
    def utc_ns(self) -> int:
        """The time of the batch by the clocks of the members, in nanoseconds since the epoch."""
        return self.leader_time_ns + self.correction_s * 1_000_000_000

    @classmethod
    def parse(cls, data: bytes) -> Batch:
        """Decode and verify a batch. Raises ProtocolError if `data` is not exactly one valid batch."""
        size_bytes = len(data)
        if size_bytes < HEADER_BYTES:
            raise ProtocolError("batch", f"{size_bytes} bytes are less than a header")
        fields = _HEADER.unpack_from(data)
        checksum, version, _, _, _, body_bytes, count, term, first_index = fields[:9]
        if version != VERSION:
            raise ProtocolError("batch", f"version {version} is not known here (only {VERSION} is)")
        if size_bytes != HEADER_BYTES + body_bytes:
            raise ProtocolError("batch", f"{size_bytes} bytes do not match a body of {body_bytes}")
        if zlib.crc32(memoryview(data)[4:]) != checksum:
            raise ProtocolError("batch", "checksum does not match")
        if count < 1 or term < 1 or first_index < 1:
            raise ProtocolError(
                "batch", f"count {count}, term {term}, first index {first_index} must be positive"
            )
        return cls(data, fields)

    def payloads(self) -> list[memoryview]:
        """Return the encoded entries, without copying them."""
        return split_payloads(memoryview(self.data)[HEADER_BYTES:], self.count)

    def only_payload(self) -> bytes:
        """Return a copy of the entry of a single-entry batch. Raises ProtocolError if its length does not match."""
        payload = self.data[HEADER_BYTES + 4 :]
        if self.data[HEADER_BYTES : HEADER_BYTES + 4] != _LENGTH.pack(len(payload)):
            raise ProtocolError("batch", f"a body of {self.size_bytes - HEADER_BYTES} bytes is not one entry")
        return payload

    def payload_layout(self) -> tuple[int, tuple[int, ...]]:
        """Return the offset of the first entry in `data`, and the length of each. They follow without gaps."""
        return HEADER_BYTES + 4 * self.count, _lengths_in(memoryview(self.data)[HEADER_BYTES:], self.count)

    def payloads_between(self, start: LogIndex, end: LogIndex) -> list[memoryview]:
        """Return the encoded entries with indexes from `start` to `end`, both included. Other entries are not read."""
        skip, stop = max(0, start - self.first_index), min(self.count, end + 1 - self.first_index)
        if skip == 0 and stop == self.count:
            return self.payloads()
        if skip >= stop:
            return []
        body = memoryview(self.data)[HEADER_BYTES:]
        _check_count(body, self.count)
        lengths = struct.unpack_from(f"<{stop}I", body)
        return _cut(body, 4 * self.count + sum(lengths[:skip]), lengths[skip:])

    def each_payload(self) -> Iterator[memoryview]:
        """Iterate over the encoded entries. A batch may contain too many to process them in one turn of the event loop."""
        return _each_payload(memoryview(self.data)[HEADER_BYTES:], self.count)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Batch) and self.data == other.data

    def __hash__(self) -> int:
        return hash(self.data)

    def __repr__(self) -> str:
        return f"<Batch kind={self.kind} term={self.term} {self.first_index}..{self.last_index}>"


@dataclass(slots=True)
class LogClock:
    """Computes the age of a log from the times in the headers of its batches. It is the same on every node that has this log.

    Sessions, leases and keys expire when the log reaches a certain age. So they expire at the same position in the log on every
    node, whatever the clocks of the nodes show.

    The time between two batches of the same term counts. The time between two terms does not. All times of a term are from one
    leader, and they never jump (`Leader.epoch_ns`). The difference between two terms would include the difference between
    the clocks of two hosts. So a log is never older than the time that has passed.

    term: the term of the latest batch.
    time_ns: the latest leader time in this term. 0: unknown.
    age_ns: the age of the log.
    """

    term: Term = 0
    time_ns: int = 0
    age_ns: int = 0

    def advance(self, term: Term, leader_time_ns: int) -> int:
        """Add the next batch, and return the new age of the log.

        leader_time_ns: the time in the header of the batch. 0: it contains no time.
        """
        if term != self.term or not self.time_ns:
            self.term, self.time_ns = term, leader_time_ns
        elif leader_time_ns > self.time_ns:
            self.age_ns += leader_time_ns - self.time_ns
            self.time_ns = leader_time_ns
        return self.age_ns

    def copy(self) -> LogClock:
        return LogClock(self.term, self.time_ns, self.age_ns)
