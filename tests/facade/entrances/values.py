"""The values that every entrance gets, by their annotation."""

import dataclasses
import enum
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any, NamedTuple, TypedDict

import msgspec
import pydantic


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
    "scalars": (
        tuple[date, datetime, Decimal, Level, bytearray],
        kept((date.min, datetime(1970, 1, 1, tzinfo=UTC), Decimal("0.00"), Level.OFF, bytearray(b"a"))),
    ),
}


def change(value):
    """Change the outermost mutable parts of a value, as a caller does that uses it again."""
    match value:
        case dict():
            value["changed"] = 1
        case list() | bytearray():
            value.append(7)
        case set():
            value.clear()
        case tuple():
            for item in value:
                change(item)
        case msgspec.Struct():
            change(msgspec.structs.astuple(value))
        case Order() | Refund() | User():
            change(tuple(vars(value).values()))
