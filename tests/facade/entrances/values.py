"""The values that every entrance gets, by their annotation."""

import dataclasses
import enum
from collections.abc import Mapping
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from string.templatelib import Template
from typing import Any, Literal, NamedTuple, ReadOnly, TypedDict
from uuid import UUID, uuid7

import msgspec
import pydantic

from totora.schema.copies import copied


class Case(NamedTuple):
    """A value. By default it arrives as it is, without a warning.

    becomes: it arrives as this, with a warning that contains `warning`. refusal: a part of the error.
    plain: it has parts without a type, and arrives as this plain data.
    """

    value: Any
    becomes: Any = None
    warning: str = ""
    refusal: str = ""
    plain: Any = None


class Add(msgspec.Struct):
    items: list[int]


class Remove(msgspec.Struct):
    items: list[int]


class AddTwice(Add):
    pass


class AddAt(Add):
    position: int


class Start(msgspec.Struct, tag=True, frozen=True):
    pass


class Move(msgspec.Struct, tag=True, frozen=True):
    steps: list[Add]


@dataclasses.dataclass
class Order:
    items: list[int]


@dataclasses.dataclass
class Refund:
    items: list[int]
    reason: str


class Items(TypedDict):
    items: list[int]


class Point(NamedTuple):
    x: int


class Size(NamedTuple):
    x: int


class User(pydantic.BaseModel):
    roles: list[str] = []


class Admin(User):
    pass


class Guest(User):
    days: int = 1


class Member(pydantic.BaseModel):
    kind: Literal["member"] = "member"


class Owner(Member):
    kind: Literal["owner"] = "owner"
    shares: int


class Level(enum.IntEnum):
    OFF = 0


class Door(enum.IntEnum):
    OPEN = 0


class Dim(msgspec.Struct):
    level: Level = Level.OFF


class Reset(msgspec.Struct):
    pass


@dataclasses.dataclass
class Clear:
    pass


@dataclasses.dataclass
class Payment:
    cents: int
    currency = "EUR"


class Transfer(msgspec.Struct, dict=True):
    cents: int
    currency = "EUR"

    def __deepcopy__(self, memo):
        return copied(self)  # msgspec would copy only the fields.


class Pair(msgspec.Struct, array_like=True):
    left: int


def paying(kind, currency):
    payment = kind(1)
    payment.currency = currency
    return payment


def nested(depth):
    value = {}
    for _ in range(depth - 1):
        value = {"a": value}
    return value


def kept(*values):
    return [Case(value) for value in values]


def converted(value, arrives, sent=None):
    """The value is refused, because it would arrive as this class. sent: its class, if the record is only a part."""
    return Case(value, refusal=f"{(sent or type(value)).__name__} arrives as {arrives.__name__}")


VALUES = {
    "str": (str, [*kept("", "\0", "ä\n"), Case(1, refusal="not str")]),
    "bytes": (bytes, kept(b"", b"\0", b"\xc0", b"\xc1", b"\x90")),
    "false": (bool | int | float | str | list[int] | None, kept(None, False, 0, 0.0, "", [], [0])),
    "dict": (
        dict,
        [
            *kept({}, {"": None, 0: b"", "__unset__": ["a"]}, nested(200)),
            Case(nested(201), refusal="200 levels"),
            Case(
                {"a": ({1}, date.min, Decimal("0.0"), Level.OFF, bytearray(b"a"))},
                plain={"a": [[1], "0001-01-01", "0.0", 0, b"a"]},
            ),
            Case({"a": [Order([1])]}, {"a": [{"items": [1]}]}, "Order arrives as dict"),
        ],
    ),
    "struct": (
        Add,
        [
            *kept(Add([])),
            converted(Remove([1]), Add),
            converted(AddTwice([1]), Add),
            Case(AddAt([1], 0), refusal="without 'position'"),
        ],
    ),
    "union": (
        Start | Move | None,
        [*kept(Start(), Move([Add([1])]), None), converted(Move([Remove([])]), Add, Remove)],
    ),
    "dataclass": (Order, [*kept(Order([1])), converted(Refund([1], "late"), Order)]),
    "named tuple": (set[Point], [*kept(set(), {Point(0)}), converted({Size(1)}, Point, Size)]),
    "model": (User, [*kept(User(), User(roles=["a"])), converted(Admin(), User)]),
    "subclass of a model": (
        User,
        [Case(Admin(), refusal="kind: Literal['user']"), Case(Guest(), refusal="kind: Literal['user']")],
    ),
    "advised union of models": (Member | Owner, kept(Member(), Owner(shares=2))),
    "enum": (Level, [*kept(Level.OFF), converted(Door.OPEN, Level)]),
    "defaults": (
        Dim,
        [converted(Reset(), Dim), converted(Clear(), Dim), converted(Dim(Door.OPEN), Level, Door)],
    ),
    "typed dictionary": (Items, [*kept({"items": [1]}), converted(Order([1]), Items)]),
    "typed dictionary beside plain data": (
        tuple[Items, Any],
        [
            converted((Order([1]), 1), Items, Order),
            Case(({"items": [1]}, Order([2])), ({"items": [1]}, {"items": [2]}), "Order arrives as dict"),
        ],
    ),
    "plain data beside a record": (tuple[Add, Any], [converted((Remove([1]), Order([1])), Add, Remove)]),
    "unknown key": (
        list[Items],
        [Case([{"items": [], "note": "a"}], refusal="Items has no field 'note'")],
    ),
    "dictionary for a record": (
        tuple[Dim, Payment, Pair],
        [
            Case(({}, {"cents": 1}, [1]), (Dim(), Payment(1), Pair(1))),
            Case(({"levle": 0}, Payment(1), Pair(1)), refusal="Dim has no field 'levle'"),
            Case((Dim(), {"cents": 1, "note": "a"}, Pair(1)), refusal="Payment has no field 'note'"),
            Case((Dim(), Payment(1), [1, 2]), refusal="Pair has no field for the items"),
        ],
    ),
    "constant of a class": (
        Payment | list[Transfer],
        [
            *kept(Payment(1), paying(Payment, "EUR"), [Transfer(1)]),
            Case(paying(Payment, "JPY"), refusal="Payment.currency is no field"),
            Case([paying(Transfer, "JPY")], refusal="Transfer.currency is no field"),
        ],
    ),
    "scalars": (
        tuple[date, datetime, Decimal, Level, bytearray],
        kept((date.min, datetime(1970, 1, 1, tzinfo=UTC), Decimal("0.00"), Level.OFF, bytearray(b"a"))),
    ),
}

REFUSED = {}
"""The annotations that are refused where they are declared, each with a part of the error."""

_FIRST_ROWS = set(VALUES)

# The forms that Python 3.12 has added.
type Orders = list[Order]
type Many[T] = list[T]
type Json = dict[str, Json] | list[Json] | str | int | float | bool | None
type Document = dict[str, Content]
type Content = Document | list[Content] | str


@dataclasses.dataclass
class Box[T]:
    item: T


type Branches = list[Tree]


@dataclasses.dataclass
class Tree:
    branches: Branches


type Nested[T] = list[Nested[T]] | T
type Dates = list[Dates] | date


@dataclasses.dataclass
class Payload:
    data: Json


class Webhook(pydantic.BaseModel):
    data: Json


class Row[*Ts](msgspec.Struct):
    items: tuple[*Ts]


REFUSED |= {
    "recursive generic alias": (Nested[int], "write `Any` in place of Nested"),
    "recursive alias that is not JSON": (Dates, "write `Any` in place of Dates"),
    "JSON in a field": (Payload, "write `Any` in place of Json"),
    "variadic class": (Row[int, str], "use ordinary type parameters"),
}
WRONG = converted([Refund([1], "late")], Order, Refund)
VALUES |= {
    "alias": (Orders, [*kept([Order([1])]), WRONG]),
    "generic alias": (Many[Many[Order]], [*kept([[Order([1])]]), WRONG._replace(value=[WRONG.value])]),
    "generic class": (Box[Orders], [*kept(Box([Order([1])])), WRONG._replace(value=Box(WRONG.value))]),
    "alias through a class": (Branches, [*kept([Tree([Tree([])])]), Case([Reset()], refusal="branches")]),
    "JSON": (
        Json,
        [
            *kept(None, 1, 1.0, True, "", {"a": [1, None, {"b": [0.5]}]}),
            Case({1: 1}, refusal="Expected `str`"),
        ],
    ),
    "JSON in a model": (Webhook, kept(Webhook(data={"a": [1, {"b": None}]}))),
    "JSON with two aliases": (
        list[Document],
        [*kept([{"a": ["b", {"c": "d"}]}]), Case(["a"], refusal="Expected `object`")],
    ),
}


# The forms that Python 3.13 has added.
class Fixed(TypedDict):
    order: ReadOnly[Order]


@dataclasses.dataclass
class Crate[T = Order]:
    item: T


type Crates[T = Order] = list[T]


@dataclasses.dataclass
class Count[T = int]:
    item: T


VALUES |= {
    "default of a type parameter": (
        Crate[Order],
        [*kept(Crate(Order([1]))), converted(Crate(Refund([], "")), Order, Refund)],
    ),
    "plain default of a type parameter": (Count, kept(Count(1))),
}
REFUSED |= {
    "ReadOnly": (Fixed, "ReadOnly"),
    "ignored default of a class": (list[Crate], "as in Crate[...]"),
    "ignored default of an alias": (Crates, "as in Crates[...]"),
}


# The forms that Python 3.14 has added.
@dataclasses.dataclass
class Early:
    later: Later | None


@dataclasses.dataclass
class Later:
    id: UUID


REFUSED |= {"template string": (Template, "Template")}
VALUES |= {"deferred annotation": (Early, kept(Early(Later(uuid7())), Early(None)))}


# The forms that Python 3.15 has added.
class Labels(TypedDict, extra_items=str):
    name: str


class Closed(TypedDict, closed=True):
    name: str


MISSING = sentinel("MISSING")
REFUSED |= {"sentinel": (int | MISSING, "MISSING")}
ZONED = datetime(2027, 1, 1, tzinfo=timezone(timedelta(hours=2)))
VALUES |= {
    "extra_items": (
        Labels,
        [*kept({"name": "a"}), Case({"name": "a", "colour": "red"}, refusal="extra_items")],
    ),
    "closed": (
        Closed,
        [*kept({"name": "a"}), Case({"name": "a", "colour": "red"}, refusal="no field 'colour'")],
    ),
    "frozendict": (
        frozendict[str, Order | Level | datetime],
        [
            *kept(frozendict(), frozendict(a=Order([1]), b=Level.OFF)),
            converted(frozendict(a=Refund([1], "late")), Order, Refund),
            converted(frozendict(a=Door.OPEN), Level, Door),
            Case(frozendict(a=ZONED), refusal="would arrive in UTC"),
        ],
    ),
    "frozendict for a mapping": (
        Mapping[str, Items | datetime],
        [
            Case(frozendict(a=frozendict(items=[1])), {"a": {"items": [1]}}),
            Case(frozendict(a=frozendict(items=[], note="a")), refusal="Items has no field 'note'"),
            Case(frozendict(a=ZONED), refusal="would arrive in UTC"),
        ],
    ),
}
NEW_ROWS = VALUES.keys() - _FIRST_ROWS - {"frozendict"}
"""The rows with the newer forms, apart from the only one that must also be copied between threads."""


def change(value):
    """Change the outermost mutable parts of a value, as a caller does that uses it again."""
    match value:
        case dict():
            value["changed"] = 1
        case list() | bytearray():
            value.append(7)
        case set():
            value.clear()
        case Mapping():
            change(tuple(value.values()))
        case tuple():
            for item in value:
                change(item)
        case msgspec.Struct():
            change(msgspec.structs.astuple(value))
        case Order() | Refund() | User():
            change(tuple(vars(value).values()))
