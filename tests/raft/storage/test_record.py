"""Tests of the binary format of records: the layout is fixed, and a record is valid only at the position at
which it was written.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.raft.storage.model import batch
from totora.errors import ProtocolError
from totora.raft.core.effects import HardState
from totora.raft.storage.record import (
    RECORD_HEADER_BYTES,
    RecordType,
    encode_hard_state,
    encode_index,
    encode_record,
    find_record,
    read_record,
)
from totora.raft.storage.recovery import _ZEROS, _filled, _last_salt_end
from totora.raft.storage.segment import SegmentHeader
from totora.types import NUMBER_MAX

SALT, SEGMENT, OFFSET = 0x11223345, 7, 5_000

GOLDEN = bytes.fromhex(
    "45332211"  # salt
    "22ee7aba"  # checksum of the segment number, the offset and all following bytes
    "10000000"  # length of the payload
    "88130000"  # synced
    "2a00000000000000"  # commit_index
    "02"  # type: hard state
    "00000000000000"
    "0900000000000000"  # current_term
    "0300000000000000"  # voted_for
)


def encoded(
    kind: RecordType = RecordType.HARD_STATE,
    payload: bytes = encode_hard_state(HardState(9, 3)),
    *,
    offset: int = OFFSET,
    synced: int = OFFSET,
    commit_index: int = 42,
) -> bytes:
    return encode_record(SALT, SEGMENT, offset, kind, payload, synced, commit_index) + payload


def test_layout_is_fixed() -> None:
    """The expected bytes are those of version 1. Every release that writes version 1 can read the same logs."""
    assert encoded().hex() == GOLDEN.hex()
    assert RECORD_HEADER_BYTES == 32


def test_record_round_trip() -> None:
    """The record is at the start of the data or between other bytes."""
    for before in (b"", b"abc"):
        data = memoryview(before + GOLDEN + b"behind")
        record = read_record(data, len(before), SALT, SEGMENT, OFFSET)
        assert record is not None
        assert (record.type, record.offset, record.end) == (RecordType.HARD_STATE, OFFSET, OFFSET + 48)
        assert (record.synced, record.commit_index) == (OFFSET, 42)
        assert record.hard_state() == HardState(9, 3)


@given(
    term=st.integers(0, NUMBER_MAX),
    voted_for=st.none() | st.integers(1, NUMBER_MAX),
    index=st.integers(0, NUMBER_MAX),
    synced=st.integers(0, 2**32 - 1),
    commit_index=st.integers(0, NUMBER_MAX),
)
def test_random_fields_round_trip(
    term: int, voted_for: int | None, index: int, synced: int, commit_index: int
) -> None:
    """The test covers hard states and truncations, up to the largest possible numbers."""
    hard_state = HardState(term, voted_for)
    for kind, payload in (
        (RecordType.HARD_STATE, encode_hard_state(hard_state)),
        (RecordType.TRUNCATION, encode_index(index)),
    ):
        data = encoded(kind, payload, synced=synced, commit_index=commit_index)
        record = read_record(memoryview(data), 0, SALT, SEGMENT, OFFSET)
        assert record is not None
        assert (record.synced, record.commit_index) == (synced, commit_index)
        if kind == RecordType.HARD_STATE:
            assert record.hard_state() == hard_state
        else:
            assert record.truncate_after() == index


def test_flipped_record_is_rejected() -> None:
    """The test flips every single bit of the header and of the payload."""
    for bit in range(8 * len(GOLDEN)):
        data = bytearray(GOLDEN)
        data[bit // 8] ^= 1 << bit % 8
        assert read_record(memoryview(data), 0, SALT, SEGMENT, OFFSET) is None, f"bit {bit}"


def test_flipped_batch_fails_a_checksum() -> None:
    """The checksum of the record covers its header and that of the batch.

    The checksum of the batch covers its body. No byte is covered twice.
    """
    whole = encoded(RecordType.BATCH, batch(5, 3, count=2).data)
    summed_by_record = RECORD_HEADER_BYTES + 64
    for bit in range(8 * len(whole)):
        data = bytearray(whole)
        data[bit // 8] ^= 1 << bit % 8
        record = read_record(memoryview(data), 0, SALT, SEGMENT, OFFSET)
        assert (record is None) == (bit // 8 < summed_by_record), f"bit {bit}"
        if record is not None:
            with pytest.raises(ProtocolError, match="checksum"):
                record.batch()


def test_record_is_valid_only_at_its_position() -> None:
    """A record is invalid at another offset, in another segment and in a later use of the file, because the
    checksum depends on all of these.
    """
    data = memoryview(GOLDEN)
    assert read_record(data, 0, SALT, SEGMENT, OFFSET) is not None
    assert read_record(data, 0, SALT, SEGMENT, OFFSET + 1) is None
    assert read_record(data, 0, SALT, SEGMENT + 1, OFFSET) is None
    assert read_record(data, 0, SALT + 2, SEGMENT, OFFSET) is None


def test_truncated_record_is_rejected() -> None:
    """The record ends at any byte."""
    for size in range(len(GOLDEN)):
        assert read_record(memoryview(GOLDEN)[:size], 0, SALT, SEGMENT, OFFSET) is None


def test_unknown_record_type_is_rejected() -> None:
    """The record is valid, but a later version wrote it."""
    data = encode_record(SALT, SEGMENT, OFFSET, 99, b"x", OFFSET, 0) + b"x"  # type: ignore[arg-type]
    assert read_record(memoryview(data), 0, SALT, SEGMENT, OFFSET) is None


def test_record_after_corruption_is_found() -> None:
    """The search finds a record at any offset and skips bytes that only look like the start of a record."""
    salt = SALT.to_bytes(4, "little")
    garbage = b"\x01" * 100 + salt + b"\x02" * 50 + salt
    at = len(garbage)
    data = garbage + encoded(offset=OFFSET + at) + bytes(20)
    for start in (0, 5, 100, at):
        record = find_record(data, start, SALT, SEGMENT, OFFSET)
        assert record is not None
        assert record.offset == OFFSET + at
    assert find_record(data, at + 1, SALT, SEGMENT, OFFSET) is None
    assert find_record(bytes(500), 0, SALT, SEGMENT, OFFSET) is None


def test_torn_batch_after_corruption_is_found() -> None:
    """Its header is complete and contains correct information about synced data."""
    torn = bytearray(encoded(RecordType.BATCH, batch(5, size=600).data, synced=4_900))
    torn[-1] ^= 1
    record = find_record(bytes(torn), 0, SALT, SEGMENT, OFFSET)
    assert record is not None
    assert record.synced == 4_900


@pytest.mark.parametrize("zeros", [0, 1, len(_ZEROS) - 1, len(_ZEROS), 3 * len(_ZEROS) + 7])
@pytest.mark.parametrize("salt", [0x01020304, 0x00020304, 0x00000001])
def test_salt_before_trailing_zeros_is_found(zeros: int, salt: int) -> None:
    """The salt may end with zeros, so that it is not clear where the following zeros begin."""
    header = SegmentHeader(salt, bytes(16), 1, 0, 0, 1, 0, 0, HardState(), 1 << 20)
    data = b"\7" * 100 + salt.to_bytes(4, "little") + bytes(zeros)
    assert _last_salt_end(data, header, _filled(data)) == 104
