"""A schema accepts the same stored values as the decoder of its type."""

import enum
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import msgspec
import pytest

from totora.raft.wire.entries import EntryCodec
from totora.schema.fitting import has_type

pytestmark = pytest.mark.slow


class Size(enum.Enum):
    SMALL = "a"


class Pair(NamedTuple):
    left: int
    right: str = ""


@dataclass
class Tree:
    n: int
    child: "Tree | None" = None


class Cat(msgspec.Struct, tag=True):
    n: int = 0


class Dog(msgspec.Struct, tag=True):
    n: str


class Row(msgspec.Struct, array_like=True, tag=True):
    n: int = 0


HINTS = [
    *(int, float, bool, str | None, bytes, Any, date, datetime, Decimal, UUID, Size, Literal[1, "b"]),
    *(list[int], set[int], tuple[int, str], dict[str, int], dict[int, Any], list[int] | int),
    *(Annotated[int, msgspec.Meta(ge=1)], Annotated[list[int], msgspec.Meta(max_length=1)]),
    *(Pair, Tree, Cat, Cat | Dog, Row),
]
VALUES = [
    *(
        None,
        True,
        0,
        1,
        1.5,
        "a",
        "b",
        "1.5",
        b"a",
        date(2000, 1, 2),
        datetime(2000, 1, 2, tzinfo=UTC),
        UUID(int=1),
    ),
    *([], [1], [1, 2], [1, "a"], ["a"], ["Row"], ["Row", 1], ["Row", "a"]),
    *({}, {1: 1}, {"n": 1}, {"n": "a"}, {"n": 1, "child": {"n": 2}}, {"n": 1, "child": {}}),
    *({"type": "Cat"}, {"type": "Dog"}, {"type": "Dog", "n": "a"}, {"type": "Cow"}),
]


def accepts(check, *arguments):
    try:
        return check(*arguments) is not False
    except ValueError:
        return False


@pytest.mark.parametrize("hint", HINTS, ids=str)
def test_schema_agrees_with_the_decoder(hint):
    codec = EntryCodec(list[hint])
    for value in VALUES:
        data = msgspec.msgpack.encode([value])
        expected = accepts(codec.decode, data)
        assert accepts(has_type, codec.schema, codec.schema.kind, data) == expected, value
