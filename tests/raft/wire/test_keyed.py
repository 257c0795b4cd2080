"""From `Rule.KEYED_RESULTS` on, the checksum of a result ties each value to its key or field."""

import zlib
from collections import Counter, OrderedDict
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import pydantic
import pytest

from totora.raft.wire.results import KeptOutcome, TypedResult, encode_results
from totora.rules import RULES, Rule
from totora.state.apply.batches import encode_outcomes


class Plain(msgspec.Struct, frozen=True):
    ann: Any
    bob: Any


class Renamed(msgspec.Struct, rename={"first": "ann", "second": "bob"}):
    first: Any
    second: Any
    third: Any = msgspec.UNSET


class Positional(msgspec.Struct, array_like=True):
    ann: Any
    bob: Any


class Sparse(msgspec.Struct, omit_defaults=True):
    ann: Any
    bob: Any
    added: int = 0


class Won(Plain, tag=True):
    pass


class Lost(Plain, tag=True):
    pass


class Empty(msgspec.Struct, tag=True):
    pass


class Named(NamedTuple):
    ann: Any
    bob: Any


@dataclass
class Data:
    ann: Any
    bob: Any


class Model(pydantic.BaseModel):
    ann: Any = None
    bob: Any = None


class Color(Enum):
    RED = "red"


class Level(IntEnum):
    HIGH = 300


def encoded(value):
    return msgspec.Raw(msgspec.msgpack.encode(value))


def digest(result, rules=Rule.KEYED_RESULTS):
    """It must not depend on the other results of the batch."""
    alone = encode_outcomes([result], rules)[1]
    for other in "text", object():
        assert encode_outcomes([result, other], rules)[1][:1] == alone
    return alone[0]


PAIRS = {
    "dictionary": lambda a, b: {"ann": a, "bob": b},
    "counter": lambda a, b: Counter(ann=a, bob=b),
    "key and value": lambda a, b: {a: b},
    "numbers as keys": lambda a, b: {1: a, 2: b},
    "records as keys": lambda a, b: {Plain(1, 2): a, Plain(2, 1): b},
    "struct": Plain,
    "array-like struct": Positional,
    "struct without defaults": Sparse,
    "named tuple": Named,
    "dataclass": Data,
    "model": lambda a, b: Model(ann=a, bob=b),
    "floats": lambda a, b: {"ann": a + 0.5, "bob": b + 0.5},
    "rows": lambda a, b: [{"name": "ann", "prize": a}, {"name": "bob", "prize": b}],
    "items": lambda a, b: [("ann", a), ("bob", b)],
    "lists as values": lambda a, b: {"ann": [a, 0], "bob": [b, 0]},
    "tags": lambda a, b: [Won(a, 0), Lost(b, 0)],
    "text": lambda a, b: [f"{a} {b}"],
    "decimal": lambda a, b: Decimal(f"{a}.{b}"),
    "encoded": lambda a, b: encoded({"ann": a, "bob": b}),
}
PLACES = {
    "alone": lambda value: value,
    "list": lambda value: [1, value],
    "dictionary": lambda value: {"outer": {"inner": value}},
    "struct": lambda value: Won(value, None),
    "named tuple": lambda value: Named(value, None),
    "dataclass": lambda value: Data(value, None),
    "model": lambda value: Model(ann=value),
}


@pytest.mark.parametrize("pair", PAIRS)
def test_exchanged_values_change_the_checksum(pair):
    """One byte misses one difference of 256, so a few misses are expected."""
    make = PAIRS[pair]
    for name, place in PLACES.items():
        missed = [a for a in range(11, 51) if digest(place(make(a, 90))) == digest(place(make(90, a)))]
        assert len(missed) <= 3, name


@pytest.mark.parametrize(
    "equal",
    [
        [[1, "a", 2.5], [2.5, 1, "a"], ("a", 2.5, 1), {1, "a", 2.5}, frozenset((1, "a", 2.5))],
        [[Named(1, 2), Named(3, 4)], [Positional(3, 4), Positional(1, 2)]],
        [
            {"ann": 1, "bob": [2, 3]},
            OrderedDict(bob=[3, 2], ann=1.0),
            Plain(1, {2, 3}),
            Renamed(1, [2, 3]),
            Sparse(1, [2, 3]),
            Data(1, (2, 3)),
            Model(ann=1, bob=[2, 3]),
            encoded({"bob": [3.0, 2], "ann": 1}),
        ],
        [Won(1, 2), encoded(Won(1, 2))],
        [Model(), Model(ann=None), encoded({"ann": None, "bob": None, "__unset__": ["bob"]})],
        [{1: 0}, {1.0: -0.0}],
        [float("nan"), -float("nan")],
        [300, 300.0, Level.HIGH, encoded(300)],
        ["red", Color.RED, encoded("red")],
        [b"a", bytearray(b"a"), encoded(b"a")],
        [None, encoded(None)],
    ],
    ids=lambda equal: repr(equal[0]),
)
def test_results_of_correct_replicas_have_one_checksum(equal):
    for name, place in PLACES.items():
        assert len({digest(place(each)) for each in equal}) == 1, name


def test_result_of_the_leader_has_the_checksum_of_its_value():
    value = {"ann": 1}
    assert digest(TypedResult(msgspec.msgpack.encode(value), b"")) == digest(value)


def test_result_that_cannot_be_decoded_has_a_checksum():
    results = [encoded({Plain(1, 2): number}) for number in range(10)]
    assert len(set(map(digest, results))) > 5


def many_results(pair, place):
    """Return a batch of results that have one class, unless they are encoded."""
    return [PLACES[place](PAIRS[pair](number, 90)) for number in range(11, 51)]


@pytest.mark.parametrize("place", PLACES)
def test_checksums_of_a_large_batch_are_those_of_its_results(place):
    """The records of such a batch take another path, which handles one field of all of them at a time."""
    odd = [None, True, 1.0, 2.5, b"a", Level.HIGH, [1], Won(1, 2), Model(), 1 << 63]
    batches = [
        *(many_results(pair, place) for pair in PAIRS),
        [PLACES[place](value) for value in odd * 2],
        [PLACES[place](value) for value in [*odd * 2, encoded({Plain(1, 2): 3})]],
        [PLACES[place](Renamed(1, 2, third)) for third in [3, msgspec.UNSET] * 10],
        [Empty()] * 20,
        [KeptOutcome(encode_results([number]), number) for number in range(20)],
    ]
    for results in batches:
        assert list(encode_outcomes(results, RULES)[1]) == list(map(digest, results)), results[0]


@pytest.mark.parametrize(
    ("rules", "checksum"), [(0, 3018877720), (Rule.MARKS, 3615899631), (Rule.KEYED_RESULTS, 1345083374)]
)
def test_checksums_of_large_batches_are_a_format(rules, checksum):
    """The numbers are those of release 0.19.0."""
    batches = [many_results(pair, place) for pair in PAIRS for place in PLACES]
    batches.append(["text", b"bytes", None, True] * 5)
    encodings = [msgspec.msgpack.encode(encode_outcomes(results, rules)) for results in batches]
    assert zlib.crc32(b"".join(encodings)) == checksum


def test_checksums_are_a_format():
    """The numbers of rules 10 are those of release 0.8.0."""
    times = [date(2020, 1, 2), datetime(2020, 1, 2, tzinfo=UTC)]
    results = [{"ann": 90, "bob": 10}, {"ann": 10, "bob": 90}, Named(1, 2.5), Won([], {}), times, UUID(int=7)]
    assert [digest(each, 10) for each in results] == [176, 176, 37, 193, 107, 130]
    assert [digest(each, 11) for each in results] == [32, 171, 97, 33, 175, 72]
