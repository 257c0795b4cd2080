"""For each pair of types: a value is refused exactly if the other type would not read the same value."""

import enum
from dataclasses import dataclass
from itertools import product
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import msgspec
import pytest
from msgspec import Meta, Struct

from tests.classes.upgrades.places import PLACES
from totora.schema.fitting import Fitting, Unfit
from totora.schema.schema_reader import schema_of


class Rights(enum.IntFlag):
    READ = 1
    WRITE = 2


class MoreRights(enum.IntFlag):
    READ = 1
    WRITE = 2
    OWN = 4


@dataclass(frozen=True)
class Item:
    id: int


@dataclass(frozen=True)
class NotedItem:
    id: int
    note: str = ""


class Point(NamedTuple):
    x: int


class NotedPoint(NamedTuple):
    x: int
    y: int = 0
    z: int = 0


class Cash(Struct, tag="cash"):
    cents: int


class Card(Struct, tag="card"):
    cents: int
    note: str = ""


class NotedCash(Struct, tag="cash"):
    cents: int
    note: str = ""


class Tree(Struct):
    children: "list[Tree]"


class NotedTree(Struct):
    children: "list[NotedTree]"
    note: str = ""


class Fields(TypedDict):
    id: int


class MoreFields(TypedDict):
    id: NotRequired[int]
    note: NotRequired[str]


class Limit(Struct, omit_defaults=True):
    cents: int = 1


class OtherLimit(Struct, omit_defaults=True):
    cents: int = 2


REFUSED = object()

CASES = [
    (int | None, int, {1: 1, None: REFUSED}.items()),
    (float, int, {2.0: 2, 2.5: REFUSED, 1e300: REFUSED}.items()),
    (UUID | None, UUID, [(UUID(int=1), UUID(int=1)), (None, REFUSED)]),
    (str, UUID, [("a", REFUSED)]),
    (Any, int, [(1, 1), ("a", REFUSED), ([1], REFUSED)]),
    (int, Annotated[int, Meta(le=5)], {5: 5, 6: REFUSED}.items()),
    (str, Annotated[str, Meta(pattern="^A b")], {"A b": "A b", "a b": REFUSED}.items()),
    (Literal["a", "b"], Literal["a"], {"a": "a", "b": REFUSED}.items()),
    (MoreRights, Rights, {MoreRights(3): Rights(3), MoreRights(5): REFUSED}.items()),
    (list[int], Annotated[list[int], Meta(max_length=1)], [([1], [1]), ([1, 2], REFUSED)]),
    (list[int], tuple[int, int], [([1, 2], (1, 2)), ([1], REFUSED)]),
    (list[int], set[int], [([1, 2], {1, 2}), ([1, 1], REFUSED)]),
    (NotedItem, Item, [(NotedItem(1), Item(1)), (NotedItem(1, "x"), REFUSED)]),
    (NotedPoint, Point, [(NotedPoint(1), Point(1)), (NotedPoint(1, 0, 2), REFUSED)]),
    (Cash | Card, Cash, [(Cash(1), Cash(1)), (Card(1), REFUSED)]),
    (NotedCash | Card, Cash | Card, [(Card(1, "x"), Card(1, "x")), (NotedCash(1, "x"), REFUSED)]),
    (
        NotedTree,
        Tree,
        [(NotedTree([NotedTree([])]), Tree([Tree([])])), (NotedTree([NotedTree([], "x")]), REFUSED)],
    ),
    (MoreFields, Fields, [({"id": 1}, {"id": 1}), ({}, REFUSED), ({"id": 1, "note": ""}, REFUSED)]),
    (OtherLimit, Limit, [(OtherLimit(), Limit(2)), (OtherLimit(1), Limit(1))]),
]


@pytest.mark.release
@pytest.mark.parametrize("place", PLACES)
def test_value_is_read_the_same_or_refused(place):
    hint_in, value_in = PLACES[place]
    for source, target, values in CASES:
        fitting = Fitting(schema_of(hint_in(source)), schema_of(hint_in(target)))
        assert fitting.is_needed
        for value, read in values:
            data = msgspec.msgpack.encode(value_in(value))
            if read is REFUSED:
                with pytest.raises(Unfit):
                    fitting(data)
            else:
                assert msgspec.msgpack.decode(fitting(data), type=hint_in(target)) == value_in(read)


def test_equal_types_cost_nothing():
    hints = [hint for case in CASES for hint in case[:2] if hint not in (Limit, OtherLimit)]
    for hint, (hint_in, _) in product(hints, PLACES.values()):
        schema = schema_of(hint_in(hint))
        assert not Fitting(schema, schema).is_needed, hint
