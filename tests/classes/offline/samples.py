"""Types of every kind that rows and values support, and random values of them."""

from __future__ import annotations

import enum
import math
import random
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import msgspec
import pydantic
from msgspec.msgpack import Ext

from totora import evolved


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Right(enum.IntFlag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: float = 0.0


class Options(TypedDict):
    size: int
    raw: NotRequired[bytes]


class Circle(msgspec.Struct, tag=True, rename="camel", omit_defaults=True):
    outer_radius: float
    label: str | msgspec.UnsetType = msgspec.UNSET


class Square(msgspec.Struct, tag=True):
    side: Annotated[int, msgspec.Meta(ge=0)]


class Packed(msgspec.Struct, array_like=True, tag=7, frozen=True):
    name: str
    data: bytes = b""


@evolved(renamed={"cents": "amount"})
@dataclass
class Account:
    cents: int
    tags: set[str] = field(default_factory=set)
    parent: Account | None = None


class Cat(pydantic.BaseModel):
    kind: Literal["cat"] = "cat"
    lives: int = pydantic.Field(9, ge=0, alias="Lives")
    photo: bytes = b""
    password: pydantic.SecretStr | None = None


class Dog(pydantic.BaseModel):
    kind: Literal["dog"] = "dog"
    home: pydantic.AnyUrl
    born: datetime
    weights: dict[int, float]
    friend: Cat | None = None


TEXTS = [
    "",
    "pear",
    "NaN",
    "$pairs",
    "$float",
    "12",
    'a"b\\c',
    "line\r\nend",
    "\x1b[2J\x9b\u202e\u2028",
    "\0é😀",
]


def text(rng: random.Random) -> str:
    return rng.choice(TEXTS)


def integer(rng: random.Random) -> int:
    return rng.choice([0, -1, 2**53 + 1, 2**64 - 1, -(2**63), rng.randrange(1_000)])


def number(rng: random.Random) -> float:
    return rng.choice([0.1, -0.0, 1.0, 1e300, 5e-324, math.nan, math.inf, -math.inf, rng.random()])


def binary(rng: random.Random) -> bytes:
    return rng.choice([text(rng).encode(), rng.randbytes(5), b"\xff"])


def moment(rng: random.Random) -> datetime:
    return datetime(2026, 1, 31, tzinfo=UTC) + timedelta(microseconds=rng.randrange(10**12))


def several(rng, make):
    return [make(rng) for _ in range(rng.randrange(4))]


def one_of(*makers):
    return lambda rng: rng.choice(makers)(rng)


def mapping(key, value):
    return lambda rng: {each: value(rng) for each in several(rng, key)}


def pair(rng):
    return text(rng), integer(rng)


def anything(rng):
    return one_of(
        *(text, integer, number, binary, moment, lambda _: None, lambda _: True, lambda _: Ext(3, b"\xff")),
        lambda rng: several(rng, anything),
        mapping(one_of(text, text, integer, binary, pair), anything),
    )(rng)


def account(rng):
    return Account(integer(rng), set(several(rng, text)), account(rng) if rng.random() < 0.3 else None)


def packed(rng):
    return Packed(text(rng), binary(rng))


def point(rng):
    return Point(integer(rng), rng.random())


def cat(rng):
    return rng.choice([Cat(), Cat(Lives=9, photo=binary(rng)), Cat(password=text(rng))])


def dog(rng):
    weights = mapping(integer, number)(rng)
    return Dog(home="https://example.org/a?b", born=moment(rng), weights=weights, friend=cat(rng))


SAMPLES = {
    "text": (str, text),
    "integer": (int, integer),
    "number": (float, number),
    "binary": (bytes, binary),
    "buffer": (bytearray, lambda rng: bytearray(binary(rng))),
    "scalar": (
        int | float | str | bool | None,
        one_of(integer, number, text, lambda _: None, lambda _: False),
    ),
    "moment": (datetime, one_of(moment, lambda rng: moment(rng).replace(tzinfo=None))),
    "day": (date, lambda rng: moment(rng).date()),
    "hour": (
        time,
        lambda rng: moment(rng).time().replace(tzinfo=rng.choice([None, timezone(timedelta(hours=2))])),
    ),
    "duration": (timedelta, lambda rng: moment(rng) - moment(rng)),
    "identifier": (UUID, lambda rng: UUID(int=rng.getrandbits(128))),
    "price": (
        Decimal,
        lambda rng: Decimal(rng.choice(["1.10", "-0", "1E+30", "NaN", "0.1234567890123456789012"])),
    ),
    "colour": (Colour, lambda rng: rng.choice(list(Colour))),
    "rights": (Right, lambda rng: Right(rng.randrange(4))),
    "literal": (Literal["a", 1], lambda rng: rng.choice(["a", 1])),
    "pair": (tuple[str, int], pair),
    "numbers": (tuple[float, ...], lambda rng: tuple(several(rng, number))),
    "members": (frozenset[tuple[str, int]], lambda rng: frozenset(several(rng, pair))),
    "by_text": (dict[str, bytes] | float, one_of(mapping(text, binary), number)),
    "by_integer": (dict[int, str], mapping(integer, text)),
    "by_either": (dict[int | str, str], mapping(one_of(integer, text), text)),
    "by_bytes": (dict[bytes, int], mapping(binary, integer)),
    "by_pair": (dict[tuple[str, int], float], mapping(pair, number)),
    "by_time": (dict[datetime, int], mapping(moment, integer)),
    "by_record": (dict[Packed, Point], mapping(packed, point)),
    "array_or_map": (Packed | dict[str, int], one_of(packed, mapping(text, integer))),
    "options": (Options, lambda rng: rng.choice([{"size": 1}, {"size": 2, "raw": binary(rng)}])),
    "shape": (
        Circle | Square,
        lambda rng: rng.choice([Circle(number(rng)), Circle(1.5, text(rng)), Square(3)]),
    ),
    "account": (Account, account),
    "pet": (Cat | Dog, one_of(cat, dog)),
    "cats": (list[Cat], lambda rng: several(rng, cat)),
    "anything": (Any, anything),
}
"""By name: a type, and a function that makes a random value."""


def described(value: Any) -> Any:
    """All data of a value with its classes, so that NaN equals NaN, and 1 differs from 1.0."""
    if isinstance(value, pydantic.BaseModel):
        return type(value), described(vars(value)), sorted(value.model_fields_set)
    if isinstance(value, pydantic.SecretStr):
        return type(value), value.get_secret_value()
    if isinstance(value, Account):
        return Account, described([value.cents, value.tags, value.parent])
    if isinstance(value, dict):
        return [(described(key), described(inner)) for key, inner in value.items()]
    if isinstance(value, list | tuple):
        return type(value), list(map(described, value))
    if isinstance(value, set | frozenset):
        return type(value), sorted(map(repr, value))
    return (value.code, bytes(value.data)) if isinstance(value, Ext) else repr(value)
