"""Records for which decoding runs code of the user. Each table maps a name to an annotation and a maker of values."""

import enum
import itertools
import logging
import random
import threading
import time
from collections import deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import cached_property
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

import msgspec
import pydantic

NUMBERS = itertools.count()


def new_id():
    """Return another text each time. The simulator would report a random one before any check of the sender."""
    return f"id-{next(NUMBERS)}"


def changed(record, **parts):
    for name, part in parts.items():
        setattr(record, name, part)
    return record


def view(value):
    """Return the data of a value, with the public attributes that are no fields."""
    if isinstance(value, dict):
        return {repr(key): view(each) for key, each in value.items()}
    if isinstance(value, list | tuple | deque):
        return [*map(view, value)]
    if isinstance(value, set | frozenset):
        return sorted(map(repr, value))
    if type(value).__module__ != __name__ or isinstance(value, enum.Enum):
        return repr(value)
    names = {
        name
        for part in ("__struct_fields__", "__dataclass_fields__", "__dict__")
        for name in getattr(value, part, ())
    }
    return {
        name: view(getattr(value, name)) for name in names - {"parent", "lock", "handler"} if name[0] != "_"
    }


@dataclass
class Reset:
    status: str = field(init=False)

    def __post_init__(self):
        self.status = "new"


@dataclass
class Numbered:
    id: str = field(init=False)

    def __post_init__(self):
        self.id = new_id()


class Taxed(msgspec.Struct):
    cents: int

    def __post_init__(self):
        self.cents += self.cents // 5


class TaxedArray(Taxed, array_like=True, tag=True):
    pass


class TaxedRenamed(msgspec.Struct, rename="upper"):
    cents: int

    def __post_init__(self):
        self.cents += 20


@dataclass(frozen=True)
class Prefixed:
    text: str

    def __post_init__(self):
        object.__setattr__(self, "text", "+" + self.text)


@dataclass
class Unannotated:
    text: str

    def __post_init__(self):
        if not hasattr(self, "id"):
            self.id = f"{self.text}-{new_id()}"


class Hashing:
    def __get__(self, record, kind=None):
        return "" if record is None else record._secret

    def __set__(self, record, text):
        record._secret = f"hash({text})"


@dataclass
class Login:
    secret: str = Hashing()


@dataclass
class Cart:
    prices: list[int]
    total: int = field(init=False)

    def __post_init__(self):
        self.total = sum(self.prices)


@dataclass
class Basket:
    owner: str

    def __post_init__(self):
        self._empty()

    def _empty(self):
        assert self.owner
        self.items, self.waiting = [], deque()


class Holder(pydantic.BaseModel):
    inner: Numbered


@dataclass
class Task:
    id: int
    state: str = field(default="open", compare=False)


@dataclass
class Board:
    """Resets a field of another record, which that record's `==` ignores."""

    tasks: list[Task]

    def __post_init__(self):
        for task in self.tasks:
            task.state = "open"


def finished_board():
    board = Board([Task(1)])
    board.tasks[0].state = "done"
    return board


@dataclass
class Box[T]:
    part: T

    def __post_init__(self):
        self.part += self.part


@dataclass
class Review:
    """Uses its attributes several times, but computes none of them from a field."""

    total: int

    def __post_init__(self):
        self.status = "new"
        if self.total > 1000:
            self.status = "review"
        logging.getLogger("shop").debug("%s for %d", self.status, self.total)
        self.seats = {number: None for number in range(2) if number}
        self._owner = None
        self.left = self.total

    @property
    def owner(self):
        return self._owner

    @owner.setter
    def owner(self, name):
        self._owner = name


@dataclass
class Sprint:
    tasks: list[Task]

    def __post_init__(self):
        for task in self.tasks:
            task.phase = "planned"


def begun_sprint():
    sprint = Sprint([Task(1)])
    sprint.tasks[0].phase = "begun"
    return sprint


@dataclass
class Event:
    text: str

    def __post_init__(self):
        self._id = new_id()

    @property
    def id(self):
        return self._id


@dataclass
class Parcel:
    """Passes only constants through its variables and its helper."""

    weights: list[int]

    def __post_init__(self):
        first = "new"
        self.status, self.events, self.limit, self.folder = first, [], 0, Path("/out")
        self._place = "depot"
        self.log("created")
        for weight in self.weights:
            assert weight > self.limit

    def log(self, text):
        self.events.append(text)

    @property
    def place(self):
        return self._place


CHANGED = {
    "an attribute from a variable": (Parcel, lambda: changed(Parcel([1]), status="paid")),
    "a list that a helper fills": (Parcel, lambda: changed(Parcel([1]), events=["created", "paid"])),
    "an attribute that a loop reads": (Parcel, lambda: changed(Parcel([1]), limit=-1)),
    "a path": (Parcel, lambda: changed(Parcel([1]), folder=Path("/data"))),
    "private state behind a property": (Parcel, lambda: changed(Parcel([1]), _place="van")),
    "an attribute that begins as a field": (Review, lambda: changed(Review(9), left=7)),
    "an attribute with two constants": (Review, lambda: changed(Review(1), status="paid")),
    "an attribute from a comprehension": (Review, lambda: changed(Review(1), seats={1: "bob"})),
    "an attribute behind a setter": (Review, lambda: changed(Review(1), owner="bob")),
    "an attribute of an inner record": (Sprint, begun_sprint),
    "a new ID behind a property": (Event, lambda: Event("a")),
    "a field that is reset": (Reset, lambda: changed(Reset(), status="paid")),
    "a new ID": (Numbered, Numbered),
    "a struct that converts": (Taxed, lambda: Taxed(100)),
    "a struct as an array": (TaxedArray, lambda: TaxedArray(100)),
    "a struct with other names": (TaxedRenamed, lambda: TaxedRenamed(100)),
    "a member of a set": (frozenset[Prefixed], lambda: frozenset((Prefixed("a"), Prefixed("b")))),
    "a key": (dict[Prefixed, int], lambda: {Prefixed("a"): 1}),
    "a value of a dictionary": (dict[str, list[Taxed]], lambda: {"a": [Taxed(0)], "b": [Taxed(100)]}),
    "an immutable record": (Prefixed, lambda: Prefixed("a")),
    "a record in a model": (Holder, lambda: Holder(inner=Numbered())),
    "a new ID that is no field": (Unannotated, lambda: Unannotated("a")),
    "a list that is no field": (Basket, lambda: changed(Basket("ann"), items=["tea"])),
    "a deque that is no field": (Basket, lambda: changed(Basket("ann"), waiting=deque(["tea"]))),
    "a field with a setter": (Login, lambda: Login("x")),
    "a stale derived field": (Cart, lambda: changed(Cart([1]), prices=[1, 2])),
    "a field of an inner record": (Board, finished_board),
    "a generic record": (Box[Decimal], lambda: Box(Decimal(2))),
    "a dictionary with a field that is reset": (Reset, lambda: {"status": "paid"}),
}
"""Values that decoding would change."""


@dataclass
class Ticket:
    text: str
    id: str = field(default_factory=new_id)


@dataclass
class Filled:
    text: str
    id: str = ""

    def __post_init__(self):
        self.id = self.id or new_id()


@dataclass
class Dated:
    day: date = field(default_factory=date.today)


def now_s():
    return int(time.time())


@dataclass
class Stamped:
    second: int = field(default_factory=lambda: now_s() + 60)
    die: int = field(default_factory=lambda: random.randrange(1, 2))


INVENTED = {
    "no field with a new default": (Ticket, lambda: {"text": "a"}),
    "no field that a hook fills": (list[Filled], lambda: [{"text": "a"}]),
    "no attribute that a hook fills": (Unannotated, lambda: {"text": "a"}),
    "no field for today": (Dated, dict),
}
"""Plain data in place of a record, for which each receiver would compute another value."""


@dataclass
class Line:
    cents: int
    number: int = field(init=False)

    def __post_init__(self):
        self.number, self.parent = 0, None


@dataclass
class Invoice:
    lines: list[Line]

    def __post_init__(self):
        for number, line in enumerate(self.lines, 1):
            line.number, line.parent = number, self


@dataclass
class Noted:
    text: str

    def __post_init__(self):
        if not hasattr(self, "notes"):
            self.notes = []
        self.notes.append("checked")


@dataclass
class Rich:
    weight: float
    price: Decimal
    tags: set[str]
    at: datetime
    extra: dict[str, Any]
    days: dict[date, tuple[int, ...]]

    def __post_init__(self):
        self.tags = {each.lower() for each in self.tags}
        self.lock, self.log, self._number = threading.Lock(), logging.getLogger("shop"), next(NUMBERS)
        self.handler = self.describe

    def describe(self):
        return self.size

    @cached_property
    def size(self):
        return len(self.tags)


def rich():
    tags, nan = {f"Tag{n}" for n in range(40)}, float("nan")
    return Rich(
        nan, Decimal("0.1"), tags, datetime(2026, 1, 1, tzinfo=UTC), {"a": [nan]}, {date(2026, 1, 1): (1,)}
    )


@dataclass(frozen=True, slots=True)
class Name:
    text: str

    def __post_init__(self):
        object.__setattr__(self, "text", self.text.title())


class Model(pydantic.BaseModel):
    cents: int
    id: str = ""

    @pydantic.field_validator("cents")
    @classmethod
    def taxed(cls, cents):
        return cents + 20

    def model_post_init(self, _):
        self.id = new_id()


class _Pair(NamedTuple):
    cents: int


class Pair(_Pair):
    def __new__(cls, cents):
        return super().__new__(cls, cents + 20)


@dataclass
class Payment:
    country: str
    currency = "EUR"

    def __post_init__(self):
        if self.country == "JP":
            self.currency = "JPY"


WHOLE = {
    "a parent that numbers and links its lines": (Invoice, lambda: Invoice([Line(5), Line(3)])),
    "a hook that appends to an attribute": (Noted, lambda: Noted("a")),
    "NaN, sets, a lock and a counter": (Rich, rich),
    "frozen and normalized": (frozenset[Name], lambda: frozenset(map(Name, "abcdefgh"))),
    "a filled field": (Filled, lambda: Filled("a")),
    "a derived field": (Cart, lambda: Cart([1, 2])),
    "a new default": (Ticket, lambda: Ticket("a")),
    "validators of pydantic": (Model, lambda: Model(cents=100)),
    "__new__ of a named tuple": (Pair, lambda: Pair(100)),
    "a constant that a hook replaces": (Payment, lambda: Payment("JP")),
}
"""Values that arrive as they were sent."""


@dataclass
class Booking:
    cents: int
    sign: ClassVar[int] = 1

    def signed(self):
        return self.sign * self.cents

    @classmethod
    def from_row(cls, row):
        return cls(row[0])

    @classmethod
    def kind(cls):
        return "booking"


@dataclass
class Refund(Booking):
    reason: str = ""

    def signed(self):
        return -self.cents


@dataclass
class Debit(Booking):
    reason: str = ""
    sign: ClassVar[int] = -1


class Cancelled(Booking):
    is_cancelled: ClassVar[bool] = True


@dataclass
class Failed(Booking):
    reason: str = ""

    def __bool__(self):
        return False


@dataclass(frozen=True)
class Answer:
    text: str


class Denial(Answer):
    pass


@dataclass
class Fee(Booking):
    reason: str = ""

    @classmethod
    def kind(cls):
        return "fee"


LOST_SUBCLASSES = {
    "a class method": (Booking, lambda: Fee(9)),
    "a method": (list[Booking], lambda: [Booking(9), Refund(9)]),
    "a class variable": (Booking, lambda: Debit(9)),
    "a mark": (dict[str, Booking], lambda: {"a": Cancelled(9)}),
    "truth": (Booking | None, lambda: Failed(9)),
    "an immutable mark": (Answer, lambda: Denial("no")),
}
"""Results whose subclass changes what they mean."""


@dataclass(order=True)
class Stored(Booking):
    password: str = "secret"

    def __post_init__(self):
        assert self.password

    def __str__(self):
        return "a booking"

    @classmethod
    def from_row(cls, row):
        return cls(*row)


class WithHelper(Booking):
    def euros(self):
        return self.cents / 100


HARMLESS_RESULTS = {
    "a subclass with a further field": (list[Booking], lambda: [Stored(9)]),
    "a subclass with a further method": (list[Booking], lambda: [WithHelper(9)]),
    "an unknown key": (list[Booking], lambda: [{"cents": 9, "added_later": 1}]),
}
"""Results that arrive as `[Booking(9)]`."""
