"""Messages as JSON in datagrams: what is said arrives, what is damaged does not."""

import contextlib
import json
import random
from typing import Any, Final

import msgspec
import pytest

from tests.machinery.sizes import sized
from tests.raft.links.udp.datagrams import KINDS, _OrNone, batch, example, with_checksum
from totora.config import UDP_BATCH_BYTES_MAX
from totora.errors import ProtocolError
from totora.raft.core.batch import HEADER_BYTES
from totora.raft.core.messages import AppendEntries, Propose, ProposeRejected, RequestVote
from totora.raft.wire.handshake import Hello, Refusal
from totora.raft.wire.json_datagrams import DATAGRAM_BYTES_MAX, Datagram, decode_datagram, encode_datagram
from totora.types import NUMBER_MAX

HELLO: Final = Hello("totora", 1, 1, "control", b"c" * 16, b"l" * 16, 2, b"s" * 16, 3, b"f" * 16, "h", 1, 1)


def sent(content: Any, hears: bool = True) -> bytes:
    return encode_datagram(HELLO, hears, content)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
@pytest.mark.parametrize("number", [0, 1, NUMBER_MAX])
def test_message_round_trip(kind: type[Any], number: int) -> None:
    message = example(kind, number)
    assert decode_datagram(sent(message)).message() == message


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
def test_optional_members_may_be_missing(kind: type[Any]) -> None:
    message = example(kind, 1)
    for field in msgspec.structs.fields(kind):
        if field.type == _OrNone:
            message = msgspec.structs.replace(message, **{field.name: None})
    assert decode_datagram(sent(message)).message() == message


def test_datagram_is_json_with_field_names_of_paper() -> None:
    fields = json.loads(sent(RequestVote(5, 2, 7, 4)))
    assert fields["from"] == 2
    assert fields["to"] == 1
    assert fields["message"] == {
        "type": "RequestVote",
        "term": 5,
        "candidate_id": 2,
        "last_log_index": 7,
        "last_log_term": 4,
        "transfer": False,
        "round": 0,
    }


def test_datagram_carries_hello() -> None:
    datagram = decode_datagram(sent(None, hears=False))
    expected = msgspec.structs.replace(HELLO, host="192.0.2.1", port=7)
    assert datagram.hello(("192.0.2.1", 7)) == expected
    assert datagram.hears is False
    assert datagram.message() is None
    assert datagram.refusal() is None


def test_refusal_round_trip() -> None:
    refusal = Refusal("cluster", "belongs to another cluster")
    datagram = decode_datagram(sent(refusal))
    assert datagram.refusal() == refusal
    assert datagram.message() is None


def test_control_characters_in_a_refusal_are_not_shown() -> None:
    datagram = decode_datagram(sent(Refusal("cluster", "\x1b[2J")))
    with pytest.raises(ProtocolError, match="control characters"):
        datagram.refusal()


@pytest.mark.parametrize("entry_bytes", [0, 1, 2, 3])
def test_largest_message_fits_datagram(entry_bytes: int) -> None:
    """One batch of the largest size, or as many small ones: base64 rounds each up. With the longest numbers."""
    size_bytes = HEADER_BYTES + 4 + entry_bytes
    for batches in (
        (batch(UDP_BATCH_BYTES_MAX),),
        (batch(size_bytes),) * (UDP_BATCH_BYTES_MAX // size_bytes),
    ):
        message = AppendEntries(
            NUMBER_MAX, NUMBER_MAX, NUMBER_MAX, NUMBER_MAX, NUMBER_MAX, NUMBER_MAX, batches
        )
        hello = msgspec.structs.replace(
            HELLO, node_id=NUMBER_MAX, to=NUMBER_MAX, incarnation=NUMBER_MAX, wall_ns=NUMBER_MAX
        )
        assert len(encode_datagram(hello, False, message)) <= DATAGRAM_BYTES_MAX
    call = Propose(
        NUMBER_MAX,
        NUMBER_MAX,
        NUMBER_MAX,
        1,
        NUMBER_MAX,
        NUMBER_MAX,
        bytes(UDP_BATCH_BYTES_MAX - HEADER_BYTES),
        NUMBER_MAX,
        NUMBER_MAX,
    )
    assert len(sent(call)) <= DATAGRAM_BYTES_MAX


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
@pytest.mark.parametrize("number", [-1, NUMBER_MAX + 1, 10**40])
def test_out_of_range_numbers_are_rejected(kind: type[Any], number: int) -> None:
    fields = json.loads(sent(example(kind, 1)))
    del fields["checksum"]
    for name, value in fields["message"].items():
        if type(value) is int:
            message = {**fields["message"], name: number}
            datagram = decode_datagram(with_checksum(json.dumps({**fields, "message": message})))
            with pytest.raises(ProtocolError):
                datagram.message()


def test_damaged_batch_is_refused_even_under_a_right_checksum() -> None:
    fields = json.loads(sent(AppendEntries(7, 2, 0, 0, 0, 1, (batch(),))))
    del fields["checksum"]
    text = fields["message"]["batches"][0]
    fields["message"]["batches"][0] = "AAAA" + text[4:]
    with pytest.raises(ProtocolError, match="checksum"):
        decode_datagram(with_checksum(json.dumps(fields))).message()


def test_later_additions_are_ignored() -> None:
    """Its envelope is understood, so that its version can be judged; its message is decoded only then."""
    fields = json.loads(sent(RequestVote(5, 2, 7, 4)))
    del fields["checksum"]
    fields["message"]["priority"] = fields["zone"] = 3
    assert decode_datagram(with_checksum(json.dumps(fields))).message() == RequestVote(5, 2, 7, 4)
    fields["message"] = {"type": "Unheard", "of": 1}
    datagram = decode_datagram(with_checksum(json.dumps(fields)))
    assert datagram.sender == 2
    with pytest.raises(ProtocolError):
        datagram.message()


def test_bit_flips_are_detected() -> None:
    data = sent(ProposeRejected(5, 2, 7, "mismatch", False, 3, 4))
    for bit in range(8 * len(data)):
        flipped = bytearray(data)
        flipped[bit // 8] ^= 1 << bit % 8
        with pytest.raises(ProtocolError):
            decode_datagram(bytes(flipped))


def all_of(datagram: Datagram) -> None:
    datagram.hello(("h", 1))
    datagram.refusal()
    datagram.message()


@pytest.mark.slow
def test_fuzz_with_valid_checksum() -> None:
    rng = random.Random(1)
    junk: list[Any] = [
        None,
        -1,
        1.5,
        "",
        "x" * 600,
        [],
        {},
        [[1]],
        True,
        {"type": "RequestVote"},
        2**64,
        "/w==",
    ]
    for _ in range(sized(small=2_000, large=10_000)):
        fields = json.loads(sent(example(rng.choice(KINDS), 1)))
        del fields["checksum"]
        target = rng.choice([fields, fields["message"]])
        target[rng.choice(list(target))] = rng.choice(junk)
        with contextlib.suppress(ProtocolError):
            all_of(decode_datagram(with_checksum(json.dumps(fields))))
    for text in (
        "{}",
        '{"totora":1}',
        "{" + "[" * 60_000,
        "x",
        '{"from":"\ud800"}'.encode("utf-16", "ignore").hex(),
    ):
        with pytest.raises(ProtocolError):
            all_of(decode_datagram(with_checksum(text)))
