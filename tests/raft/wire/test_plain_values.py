"""Small dictionaries and lists are checked by msgspec alone. The walk in Python defines what is accepted, and how."""

import datetime as dt
import enum
import random
import sys
import tracemalloc
import uuid
from collections import OrderedDict, namedtuple
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any, Literal

import msgspec
import pytest

from tests.machinery.sizes import sized
from totora.errors import EntryTooLarge, InvalidRequest, RaftError
from totora.raft.wire.entries import EntryCodec
from totora.schema.depth import DEPTH_MAX
from totora.schema.sizes import SMALL_BYTES_MAX, encode_small


class Point(msgspec.Struct):
    x: int


@dataclass
class Row:
    x: int


class Level(enum.IntEnum):
    LOW = 1


class Text(str):
    __slots__ = ()


class Incomparable(list):
    __hash__ = None

    def __eq__(self, other):
        raise ArithmeticError("it cannot be compared")


TYPES = [
    Any,
    dict,
    list,
    dict[str, Any],
    list[dict[str, Any]],
    dict[str, int],
    dict[int, str],
    list[int],
    list[float],
    list[bytes],
    list[str | None],
    list[set[int]],
    list[Literal[1, 2] | str],
    list[Annotated[int, msgspec.Meta(ge=1)]],
    list[Decimal],
    list[uuid.UUID],
    list[dt.datetime],
    list[Level],
    list[Point],
    list[tuple[int, ...]],
    dict[str, list[int]] | list[str] | None,
]
KEYS = ["a", "b", "", 1, True, 1.0, None, b"a", (1,), Level.LOW, Text("c")]
LEAVES = [
    *KEYS,
    *(0, -1, 2**63, 2**64, 0.5, -0.0, float("nan"), "é", "\ud800", "x" * 300, "x" * SMALL_BYTES_MAX),
    *(bytearray(b"a"), memoryview(b"a"), msgspec.Raw(b"\x01"), msgspec.Raw(b"\xc1"), msgspec.UNSET),
    *(Decimal("1.0"), uuid.UUID(int=1), dt.date(2030, 1, 2), dt.datetime.fromisoformat("2030-01-02")),
    dt.datetime(2030, 1, 2, tzinfo=dt.UTC),
    dt.datetime(2030, 1, 2, tzinfo=dt.timezone(dt.timedelta(hours=1))),
    *(Point(1), Row(1), namedtuple("Pair", "x")(1), {1}, frozenset(), Incomparable(), object()),
]


def nested(depth):
    value = []
    for _ in range(depth - 1):
        value = [value]
    return value


def random_value(rng, leaves, depth=3):
    shape = rng.random()
    if not depth or (depth < 3 and shape < 0.6):
        return rng.choice(leaves)
    parts = [random_value(rng, leaves, depth - 1) for _ in range(rng.randrange(4))]
    kind = rng.choice([list, list, list, dict, dict, dict, tuple, OrderedDict])
    if issubclass(kind, dict):
        return kind((rng.choice(KEYS if rng.random() < 0.2 else "abc"), part) for part in parts)
    return kind(parts)


def edge_values():
    cycle = []
    cycle.append(cycle)
    yield cycle
    yield from ([leaf] for leaf in LEAVES)
    yield from ({key: leaf} for key in KEYS for leaf in (1, "a"))
    yield from map(nested, (DEPTH_MAX - 1, DEPTH_MAX, DEPTH_MAX + 1, 2 * SMALL_BYTES_MAX))
    yield from (["x" * (SMALL_BYTES_MAX - less)] for less in range(2, 7))


@pytest.mark.slow
@pytest.mark.parametrize("entry_type", TYPES, ids=str)
def test_bytes_copies_warnings_and_refusals_are_those_of_the_walk(entry_type):
    warnings = []
    codec = EntryCodec(entry_type, warn=warnings.append)

    def outcome(encode, value):
        warnings.clear()
        try:
            return repr(encode(value)), warnings.copy()
        except RaftError as error:
            return type(error), str(error)

    def walk_with_copy(value):
        payload = codec._encode_any(value)
        return payload, codec.read_back(payload)

    rng = random.Random(str(entry_type))
    values = [random_value(rng, rng.sample(LEAVES, 2)) for _ in range(sized(small=100, large=3_000))]
    for value in (*edge_values(), *values):
        assert outcome(codec.encode, value) == outcome(codec._encode_any, value)
        assert outcome(codec.encode_with_copy, value) == outcome(walk_with_copy, value)


@pytest.mark.parametrize("method", ["encode", "encode_with_copy"])
def test_calls_do_not_grow_with_the_parts_of_a_small_value(method):
    encode = getattr(EntryCodec(list[dict[str, Any]], warn=pytest.fail), method)

    def calls_for(value):
        events, before = [], sys.getprofile()
        sys.setprofile(lambda _frame, event, _argument: events.append(event))
        try:
            encode(value)
        finally:
            sys.setprofile(before)
        return len(events)

    event = {"type": "order", "user": {"id": 5, "name": "Emma"}, "tags": ["a", "b"]}
    assert calls_for([event] * 40) < calls_for([event] * 10) + 30


@pytest.mark.parametrize("method", ["encode", "encode_with_copy"])
def test_many_references_to_one_text_are_refused_without_their_encoding(method):
    encode = getattr(EntryCodec(list[Any], warn=pytest.fail), method)
    value = [["x" * 5_000] * 1_000] * 1_000
    tracemalloc.start()
    try:
        with pytest.raises(EntryTooLarge):
            encode(value)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()
    with pytest.raises(InvalidRequest, match="nested more than"):
        encode(nested(DEPTH_MAX + 1))


def test_encoder_of_msgspec_ends_at_the_size_of_the_buffer():
    assert len(encode_small(bytes(SMALL_BYTES_MAX - 3))) == SMALL_BYTES_MAX
    with pytest.raises(BufferError):
        encode_small(bytes(SMALL_BYTES_MAX - 2))
