"""Tests of the binary format of batches (core/batch.py): the layout is fixed, and damaged data is detected."""

import ast
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

import totora
from totora.errors import ProtocolError
from totora.raft.core.batch import HEADER_BYTES, Batch, Kind, join_payloads, split_payloads

GOLDEN = bytes.fromhex(
    "751d1c47"  # checksum
    "01"  # version
    "02"  # kind: entries
    "0000"  # rules
    "0e000000"  # body_bytes
    "02000000"  # count
    "0700000000000000"  # term
    "2a00000000000000"  # first_index
    "efcdab8967452301"  # session
    "0500000000000000"  # sequence
    "15cd5b0700000000"  # leader_time_ns
    "03000000"  # machine_version
    "00000000"
    "0200000004000000"  # two lengths
    "616263646566"  # "ab", "cdef"
)

u64 = st.integers(0, 2**64 - 1)


def golden() -> Batch:
    return Batch.build(
        Kind.ENTRIES,
        7,
        42,
        2,
        join_payloads([b"ab", b"cdef"]),
        session=0x0123456789ABCDEF,
        sequence=5,
        leader_time_ns=123_456_789,
        machine_version=3,
    )


def test_layout_is_fixed() -> None:
    """The expected bytes are those of version 1. Every release that writes version 1 can read the same logs."""
    assert HEADER_BYTES == 64
    assert golden().data.hex() == GOLDEN.hex()


def test_batch_round_trip() -> None:
    """The parsed batch is also equal to the original."""
    batch = Batch.parse(GOLDEN)
    assert (batch.kind, batch.term, batch.first_index, batch.last_index, batch.count) == (2, 7, 42, 43, 2)
    assert (batch.session, batch.sequence) == (0x0123456789ABCDEF, 5)
    assert (batch.leader_time_ns, batch.machine_version) == (123_456_789, 3)
    assert [bytes(payload) for payload in batch.payloads()] == [b"ab", b"cdef"]
    assert batch == golden()
    assert hash(batch) == hash(golden())
    assert batch != GOLDEN
    assert repr(batch) == "<Batch kind=2 term=7 42..43>"


def test_payloads_are_not_copied() -> None:
    """The payloads are views of the batch's own bytes."""
    assert all(payload.obj is GOLDEN for payload in Batch.parse(GOLDEN).payloads())


@given(
    payloads=st.lists(st.binary(max_size=40), min_size=1, max_size=20),
    kind=st.integers(0, 255),
    term=st.integers(1, 2**63 - 1),
    first_index=st.integers(1, 2**63 - 1),
    session=u64,
    sequence=u64,
)
def test_random_batch_round_trip(
    payloads: list[bytes], kind: int, term: int, first_index: int, session: int, sequence: int
) -> None:
    """This includes unknown kinds, because later versions may add kinds."""
    body = join_payloads(payloads)
    built = Batch.build(kind, term, first_index, len(payloads), body, session=session, sequence=sequence)
    parsed = Batch.parse(built.data)
    assert [getattr(parsed, name) for name in Batch.__slots__] == [
        getattr(built, name) for name in Batch.__slots__
    ]
    assert [bytes(payload) for payload in parsed.payloads()] == payloads
    assert list(parsed.each_payload()) == parsed.payloads()
    offset, lengths = parsed.payload_layout()
    assert (parsed.data[offset:], lengths) == (b"".join(payloads), tuple(map(len, payloads)))


def test_bit_flips_are_detected() -> None:
    """The test flips each bit of header and body, one at a time."""
    for bit in range(8 * len(GOLDEN)):
        damaged = bytearray(GOLDEN)
        damaged[bit // 8] ^= 1 << bit % 8
        with pytest.raises(ProtocolError):
            Batch.parse(bytes(damaged))


def test_truncation_and_padding_are_detected() -> None:
    """The test removes any number of bytes from either end, or adds bytes."""
    for size in range(len(GOLDEN)):
        with pytest.raises(ProtocolError):
            Batch.parse(GOLDEN[:size])
        with pytest.raises(ProtocolError):
            Batch.parse(GOLDEN[size + 1 :])
    with pytest.raises(ProtocolError, match="do not match a body"):
        Batch.parse(GOLDEN + b"\0")


@given(st.binary(max_size=200))
def test_random_bytes_are_rejected(noise: bytes) -> None:
    """The test parses random bytes, alone and in place of any part of a valid batch."""
    with pytest.raises(ProtocolError):
        Batch.parse(noise)
    at = len(noise) % len(GOLDEN)
    damaged = GOLDEN[:at] + noise + GOLDEN[at + len(noise) :]
    if damaged != GOLDEN:
        with pytest.raises(ProtocolError):
            Batch.parse(damaged)


def test_unknown_version_is_reported() -> None:
    """Another version may have another checksum, so the checksum is not verified."""
    with pytest.raises(ProtocolError, match="version 2"):
        Batch.parse(GOLDEN[:4] + b"\2" + GOLDEN[5:])


@pytest.mark.parametrize(("term", "first_index", "count"), [(0, 1, 1), (1, 0, 1), (1, 1, 0)])
def test_invalid_fields_with_valid_checksum_are_rejected(term: int, first_index: int, count: int) -> None:
    """Terms, indexes and counts begin at 1."""
    batch = Batch.build(Kind.ENTRIES, term, first_index, count, join_payloads([b"x"]))
    with pytest.raises(ProtocolError, match="must be positive"):
        Batch.parse(batch.data)


@pytest.mark.parametrize(
    ("body", "count"),
    [
        (b"", 1),
        (b"\1\0\0\0", 1),
        (b"\1\0\0\0xy", 1),
        (b"\1\0\0\0x", 2),
        (b"\1\0\0\0x", 0),
        (b"\xff\xff\xff\xffx", 1),
    ],
)
def test_lengths_that_do_not_add_up_are_refused(body: bytes, count: int) -> None:
    """There are too few bytes for the lengths, too few or too many for the entries, or none at all."""
    with pytest.raises(ProtocolError, match="bytes"):
        split_payloads(memoryview(body), count)
    batch = Batch.build(Kind.ENTRIES, 1, 1, count, body)
    with pytest.raises(ProtocolError, match="bytes"):
        list(batch.each_payload())
    with pytest.raises(ProtocolError, match="bytes"):
        batch.payload_layout()


@given(st.binary(max_size=8))
@example(join_payloads([b""]))
@example(join_payloads([b"one"]))
def test_only_payload_agrees_with_payloads(body: bytes) -> None:
    batch = Batch.build(Kind.ENTRIES, 1, 1, 1, body)
    if body == join_payloads([body[4:]]):
        assert [batch.only_payload()] == batch.payloads()
    else:
        with pytest.raises(ProtocolError, match="not one entry"):
            batch.only_payload()


@given(st.lists(st.binary(max_size=20), min_size=1))
def test_payload_round_trip(payloads: list[bytes]) -> None:
    """This includes empty payloads."""
    assert [bytes(p) for p in split_payloads(memoryview(join_payloads(payloads)), len(payloads))] == payloads


@example([b"a", b"bc", b""], 11, 11)
@example([b"a"], 11, 40)
@given(st.lists(st.binary(max_size=20), min_size=1), st.integers(0, 40), st.integers(0, 40))
def test_payload_subrange_is_extracted(payloads: list[bytes], start: int, end: int) -> None:
    """The range may also begin before the batch, end after it, or not overlap it."""
    first = 10
    made = Batch.build(Kind.ENTRIES, 1, first, len(payloads), join_payloads(payloads))
    wanted = [payload for index, payload in enumerate(payloads, first) if start <= index <= end]
    assert [bytes(payload) for payload in made.payloads_between(start, end)] == wanted


def test_batch_too_short_for_its_lengths_has_no_payloads() -> None:
    made = Batch.build(Kind.ENTRIES, 1, 1, 3, b"\1\0\0\0")
    with pytest.raises(ProtocolError, match="cannot hold 3 entries"):
        made.payloads_between(2, 2)


def test_source_always_sets_version_and_rules():
    """With the defaults, entries would be executed as in the first release."""
    texts = [path.read_text() for path in Path(totora.__file__).parent.rglob("*.py")]
    nodes = [node for text in texts if "Batch.build(" in text for node in ast.walk(ast.parse(text))]
    calls = [node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) == "Batch.build"]
    assert calls
    for call in calls:
        assert {"machine_version", "rules"} <= {each.arg for each in call.keywords}, ast.unparse(call)


def test_other_payloads_keep_the_header():
    fields = {"session": 5, "sequence": 6, "leader_time_ns": 7, "machine_version": 8, "rules": 9}
    batch = Batch.build(Kind.ENTRIES, 3, 4, 1, join_payloads([b"a"]), **fields)
    assert batch.with_payloads([b"b", b""]) == Batch.build(
        Kind.ENTRIES, 3, 4, 2, join_payloads([b"b", b""]), **fields
    )


@pytest.mark.parametrize("count", [1, 2, 3, 4])
def test_copy_of_a_batch_ends_at_an_entry(count: int) -> None:
    payloads = [b"a", b"", b"c"]
    copy = Batch.build(Kind.ENTRIES, 2, 5, 3, join_payloads(payloads), session=7, sequence=9).upto(4 + count)
    assert list(map(bytes, copy.each_payload())) == payloads[:count]
    assert (copy.term, copy.first_index, copy.session, copy.sequence) == (2, 5, 7, 9)
