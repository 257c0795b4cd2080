"""A program whose records have code in every place that dataclasses, msgspec and pydantic offer.

Each kind of record gets an object of its own, so that the code of one cannot hide a gap in the proof for another.
"""

import dataclasses
import enum
import functools
from dataclasses import dataclass, field
from typing import Annotated, NamedTuple

import msgspec
import pydantic
from pydantic import AfterValidator, BaseModel, Field
from pydantic_core import core_schema
from typing_extensions import TypeAliasType, TypedDict

from totora import Context, Events, NotYet, Table, Transactional, command, not_yet, query, wake
from totora.objects import Dict, Queue, Set

LIMIT = 1_000
"""A deploy edits this, and so the code that checks stored values."""

RECORDS = {}


def record(kind):
    """Each of these classes can be called with `number=1`."""
    RECORDS[kind.__name__] = kind
    return kind


def same(value):
    return value


def zero():
    return 0 * LIMIT


class Checker:
    def check(self, value):
        return value

    def __call__(self, value):
        return value


class Text(str):
    __slots__ = ()

    def __hash__(self):
        return 1

    def __eq__(self, other):
        return str.__eq__(self, other)


class Size(enum.Enum):
    SMALL = 0

    @classmethod
    def _missing_(cls, value):
        return cls.SMALL


class Pair(NamedTuple):
    left: Annotated[int, AfterValidator(same)]


class Keys(TypedDict):
    left: Annotated[int, AfterValidator(same)]


# -- without code


@record
@dataclass
class PlainDataclass:
    number: int = 0


@record
class PlainStruct(msgspec.Struct):
    number: int = 0


@record
class PlainModel(BaseModel):
    number: int = Field(0, ge=0)
    note: str | None = None


# -- dataclasses


@record
@dataclass
class PostInit:
    number: int = 0

    def __post_init__(self):
        assert self.number < LIMIT


@record
@dataclass
class Factory:
    number: int = 0
    other: int = field(default_factory=zero)


@record
@dataclass(frozen=True)
class Compared:
    number: int = 0

    def __eq__(self, other):
        return self.number == other.number

    def __hash__(self):
        return self.number

    def __repr__(self):
        return "Compared"


@record
@dataclass
class Guarded:
    number: int = 0

    def __setattr__(self, name, value):
        object.__setattr__(self, name, value)

    def __getattribute__(self, name):
        return object.__getattribute__(self, name)


class Counting(type):
    def __call__(cls, *values, **named):
        return super().__call__(*values, **named)


@record
@dataclass
class WithMetaclass(metaclass=Counting):
    number: int = 0


scope = {}
exec(compile("def __post_init__(self): pass", "<edited>", "exec"), scope)  # noqa: S102
record(dataclasses.make_dataclass("Executed", [("number", int, 0)], namespace=scope))

# -- msgspec


@record
class StructPostInit(msgspec.Struct):
    number: int = 0

    def __post_init__(self):
        assert self.number < LIMIT


@record
class StructFactory(msgspec.Struct):
    number: int = 0
    other: int = msgspec.field(default_factory=zero)


@record
class StructWithEnum(msgspec.Struct):
    number: int = 0
    size: Size = Size.SMALL


# -- pydantic

Checked = Annotated[int, AfterValidator(same)]


class Marker:
    def __get_pydantic_core_schema__(self, source, handler):
        return core_schema.no_info_after_validator_function(same, handler(source))


FIELDS = {
    "Optional": Checked | None,
    "InUnion": Checked | str,
    "Aliased": TypeAliasType("Alias", Checked),
    "Before": Annotated[int, pydantic.BeforeValidator(functools.partial(same))],
    "Plain": Annotated[int, pydantic.PlainValidator(Checker().check)],
    "Wrap": Annotated[int, pydantic.WrapValidator(lambda value, inner: inner(value))] | None,
    "Called": Annotated[int, AfterValidator(Checker())],
    "Marked": Annotated[int, Marker()],
    "Serialized": Annotated[int, pydantic.PlainSerializer(same)] | None,
}
for name, hint in FIELDS.items():
    record(pydantic.create_model(f"{name}Field", number=(hint, 0)))

DEFAULTS = {
    "Tuple": (tuple[Checked, int], (0, 0)),
    "NamedTuple": (Pair, (0,)),
    "TypedDict": (Keys, {"left": 0}),
    "Dataclass": (PostInit, {}),
    "Enum": (Size, 5),
}
for name, (hint, default) in DEFAULTS.items():
    inner = hint, Field(default, validate_default=True)
    record(pydantic.create_model(f"Inner{name}", number=(int, 0), inner=inner))


@record
class Decorated(BaseModel):
    number: int = 0

    @pydantic.field_validator("number")
    @classmethod
    def check(cls, value):
        return value

    @pydantic.model_validator(mode="after")
    def check_all(self):
        return self


@record
class ModelPostInit(BaseModel):
    number: int = 0

    def model_post_init(self, context):
        pass


@record
class ModelInit(BaseModel):
    number: int = 0

    def __init__(self, **values):
        super().__init__(**values)


@record
class ModelFactory(BaseModel):
    number: int = 0
    other: int = Field(default_factory=zero)


@record
class Computed(BaseModel):
    number: int = 0

    @pydantic.computed_field
    def double(self) -> int:
        return 2 * self.number


@record
class Overriding(BaseModel):
    number: int = 0

    @property
    def model_extra(self):
        return None


@record
@pydantic.dataclasses.dataclass
class PydanticDataclass:
    number: Checked = 0


# -- errors


class Loud(Exception):
    def __str__(self):
        return "loud"


class LoudNotYet(NotYet):
    def __str__(self):
        return "later"


class Carrying(Exception):
    pass


def error_of(name):
    match name:
        case "loud":
            return Loud()
        case "not yet":
            return LoudNotYet()
        case "argument":
            return Carrying(Compared())
        case "argument of not yet":
            return NotYet(Compared())
        case "cause":
            error = ValueError()
            error.__cause__ = Loud()
            return error
        case "attribute":
            error = Carrying()
            error.text = Text("a")
            return error


ERRORS = "loud", "not yet", "argument", "argument of not yet", "cause", "attribute"


class Desk(Transactional):
    rung: int = 0

    @command
    def fail(self, name: str) -> None:
        raise error_of(name)

    @command
    def fail_later(self, name: str) -> None:
        Context(self).after(0, self.fail, name)
        Context(self).after(0, self.ring)

    @command
    def ring(self) -> None:
        self.rung += 1
        wake(self, Compared())
        wake(self, "a")

    @command
    def create(self):
        return PostInit(1)

    @command
    def send(self) -> None:
        jobs.put.direct(PostInit())

    @query
    def refuse(self, name: str) -> None:
        raise error_of(name)

    @query
    def wait_for(self, count: int, key: str) -> None:
        keys = {"record": {"key": Compared()}, "text": {"key": Text("a")}, "prefix": {"prefix": Text("a")}}
        if self.rung < count:
            raise not_yet(self, "too early", **keys[key])


STORED = PlainModel, PostInit, Compared, Guarded, StructPostInit, Overriding, Factory
"""The code of the other records runs only when a command creates or prints one, so a smaller class is enough for them."""


def shelf_of(Record):  # noqa: N803
    class Shelf(Transactional):
        rows: Table[str, Record]

        @command
        def put(self, key: str, number: int) -> str:
            self.rows[key] = Record(number=number)
            return f"{self.rows[key]}"

    if Record not in STORED:
        return Shelf(Record.__name__)

    class FullShelf(Shelf):
        latest: Record | None = None
        kept = Events(Record)
        # ADDED

        @command
        def keep(self, value: Record) -> Record:
            self.latest = value
            self.kept.emit(value)
            return value

        @command
        def first(self) -> Record:
            return self.rows["a"]

        @command
        def plan(self, value: Record) -> None:
            Context(self).after(0, self.ring, value)

        @command
        def ring(self, value: Record) -> None:
            self.rows["timer"] = value

        @query
        def get(self, key: str) -> Record:
            if key not in self.rows:
                raise not_yet(self, "no row", key=key)
            return self.rows[key]

        @query
        def count(self, value: Record) -> int:
            return len(self.rows)

    return FullShelf(Record.__name__)


shelves = {kind: shelf_of(kind) for kind in RECORDS.values()}
full_shelves = {kind: shelves[kind] for kind in STORED}
desk = Desk()
jobs = Queue(PostInit, "jobs")
values = Dict(PostInit, "values")
members = Set(PostInit, "members")
objects = [*shelves.values(), desk, jobs, values, members]
