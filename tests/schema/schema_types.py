"""Types that cover every kind of schema."""

from __future__ import annotations

import datetime as dt
import decimal
import enum
import uuid
from dataclasses import dataclass, field
from typing import (
    Annotated,
    Any,
    Final,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    Optional,
    TypedDict,
    TypeVar,
    Union,
)

import msgspec

T = TypeVar("T")


class Color(enum.Enum):
    """Of a pear."""

    RED = "red"
    GREEN = "green"


class Size(enum.IntEnum):
    LARGE = 2
    SMALL = 1


class Order(msgspec.Struct):
    """What somebody orders.

    sku: of the shop.
        Indented lines differ between versions of Python.
    """

    sku: str
    count: Annotated[int, msgspec.Meta(ge=1, title="Count", description="How many", examples=[1])] = 1
    tags: list[str] = []
    seen: set[int] = msgspec.field(default_factory=set)


@dataclass
class Basket:
    """A dataclass.

    With a default that is made anew.
    """

    orders: list[Order] = field(default_factory=list)
    note: Optional[str] = None  # noqa: UP045


class Point(NamedTuple):
    x: float
    y: float = 0.0


class Options(TypedDict):
    color: Color
    size: NotRequired[Size]


class Tree(msgspec.Struct):
    """It contains itself."""

    value: int
    children: dict[str, Tree]
    parent: Tree | None = None


class Box(msgspec.Struct, Generic[T]):
    content: T


class Put(msgspec.Struct, tag=True, array_like=True, frozen=True):
    key: str
    value: bytes


class Delete(msgspec.Struct, tag="drop", array_like=True, frozen=True):
    key: str


class Camel(msgspec.Struct, rename="camel", tag_field="kind", tag=7, kw_only=True):
    first_name: str = ""
    last_name: str


Sku = NewType("Sku", str)

EVERYTHING: Final[dict[str, Any]] = {
    "any": Any,
    "none": None,
    "bool": bool,
    "int": int,
    "float": float,
    "str": str,
    "bytes": bytes,
    "times": tuple[dt.datetime, dt.date, dt.time, dt.timedelta],
    "time zone": Annotated[dt.datetime, msgspec.Meta(tz=True)],
    "id": uuid.UUID,
    "number": decimal.Decimal,
    "limits": Annotated[float, msgspec.Meta(gt=0, le=0.1)],
    "text limits": Annotated[str, msgspec.Meta(pattern="^[a-z]+$", max_length=20)],
    "new type": Sku,
    "list": list[int],
    "set": set[str],
    "dict": dict[str, int],
    "dict of numbers": dict[int, str],
    "union": Union[int, str, None],  # noqa: UP007
    "enum": Color,
    "number enum": Size,
    "literal": Literal["b", "a"],
    "struct": Order,
    "dataclass": Basket,
    "named tuple": Point,
    "typed dictionary": Options,
    "contains itself": Tree,
    "generic": Box[list[Order]],
    "generic without type": Box,
    "renamed fields": Camel,
    "commands": Put | Delete,
}
