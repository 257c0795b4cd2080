"""Generates nested annotations, and values that fit them, fit them almost, or do not fit at all."""

# ruff: noqa: DTZ001, UP013

import dataclasses
import enum
import random
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from collections.abc import Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from types import MappingProxyType
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import pydantic
from typing_extensions import TypedDict

BERLIN = timezone(timedelta(hours=2))


class Colour(enum.StrEnum):
    RED = "red"


class Level(enum.IntEnum):
    LOW = 1


class Token(UUID):
    pass


class Items(list):
    pass


@dataclasses.dataclass(frozen=True)
class Point:
    x: int


class Case(NamedTuple):
    """value: what a command writes. expected: what it reads later, unless it is refused."""

    value: Any
    expected: Any


class Shape(NamedTuple):
    hint: Any
    make: Callable[[], Case]


JSON = [None, True, 0, 1, 1.0, -0.0, "a", "red", b"a"]

SCALARS = {
    int: [0, 1, -5, 2**63],
    str: ["", "a", "b", "c", "red"],
    float: [0.0, -0.0, 1.5, float("inf"), float("nan")],
    bool: [True, False],
    bytes: [b"", b"a"],
    Colour: [Colour.RED],
    Level: [Level.LOW],
    UUID: [UUID(int=1), UUID(int=2)],
    Decimal: [Decimal("1.0"), Decimal("2.50")],
    date: [date(2000, 1, 1)],
    time: [time(1), time(2, tzinfo=BERLIN)],
    timedelta: [timedelta(1), timedelta(microseconds=-1)],
    datetime: [datetime(2000, 1, 1), datetime(2000, 1, 1, tzinfo=UTC)],
    Any: JSON,
}

CONVERTED = {float: Case(1, 1.0), str: Case(Colour.RED, "red"), int: Case(Level.LOW, 1)}
"""The documented conversions of single values."""

NEAR = {
    int: [True, 1.0, 2**64],
    str: ["\ud800", UUID(int=1)],
    float: [2**60 + 1, Decimal(1)],
    bool: [1],
    bytes: [bytearray(b"a"), memoryview(b"a")],
    Colour: ["red"],
    Level: [1],
    UUID: [Token(int=1), str(UUID(int=1))],
    Decimal: [1, 0.5, "1"],
    date: [datetime(2000, 1, 1)],
    time: [time(1, fold=1)],
    timedelta: [1],
    datetime: [datetime(2000, 1, 1, tzinfo=BERLIN), datetime(2000, 1, 1, fold=1)],
    Any: [
        *(Colour.RED, Level.LOW, Point(1), (1,), frozenset("a"), UUID(int=1), bytearray(b"a"), Items([1])),
        *(datetime(2000, 1, 1, tzinfo=BERLIN), {Colour.RED: 1}, [Counter("a")], {"a": [Level.LOW]}),
    ],
}


class Generator:
    """is_exact: nothing that was made so far may be refused."""

    def __init__(self, seed):
        self.random, self.is_exact, self.fault_rate = random.Random(seed), True, 0.0

    def case(self, shape, fault_rate):
        self.is_exact, self.fault_rate = True, fault_rate
        return shape.make()

    def fault(self):
        is_fault = self.random.random() < self.fault_rate
        self.is_exact &= not is_fault
        return is_fault

    def shape(self, depth, *, is_key=False, in_model=False):
        kinds = [self.tuple, self.pair, self.frozenset]
        if not (is_key and in_model):
            kinds += [self.record, self.record]
        if not is_key:
            kinds += [self.list, self.set, self.dict, self.dict, self.interface, self.typed_dict, self.model]
        if not depth or self.random.random() < 0.15:
            return self.scalar(is_key)
        return self.random.choice(kinds)(depth - 1, is_key=is_key, in_model=in_model)

    def scalar(self, is_key):
        hint = self.random.choice([*SCALARS, Any, Any, str, datetime])
        is_optional = hint is not Any and self.random.random() < 0.2

        def make():
            if self.fault():
                value = self.random.choice([each for each in NEAR[hint] if not is_key or each.__hash__])
                return Case(value, value)
            if hint in CONVERTED and self.random.random() < 0.1:
                return CONVERTED[hint]
            values = [each for each in SCALARS[hint] if not is_key or each == each] + [None] * is_optional
            if hint is Any and not is_key:
                values += [[1, {"a": [1.0, True]}], {1: None, (1, "a"): []}, datetime(2000, 1, 1, tzinfo=UTC)]
            return Case(value := self.random.choice(values), value)

        return Shape(hint | None if is_optional else hint, make)

    def collection(self, hint, item, exact, others=(), allowed=()):
        """others: classes that must be refused. allowed: those that become `exact`."""

        def make():
            items = [item.make() for _ in range(self.random.randrange(4))]
            kind = self.random.choice(others if others and self.fault() else [exact, *allowed])
            expected = kind if kind in others else exact
            return Case(kind([each.value for each in items]), expected([each.expected for each in items]))

        return Shape(hint, make)

    def list(self, depth, **options):
        item = self.shape(depth, **options)
        return self.collection(list[item.hint], item, list, [tuple, Items, deque])

    def tuple(self, depth, **options):
        item = self.shape(depth, **options)
        return self.collection(tuple[item.hint, ...], item, tuple, [] if options["is_key"] else [list])

    def set(self, depth, **options):
        item = self.shape(depth, **options | {"is_key": True})
        return self.collection(set[item.hint], item, set, [frozenset, list])

    def frozenset(self, depth, **options):
        item = self.shape(depth, **options | {"is_key": True})
        return self.collection(frozenset[item.hint], item, frozenset, [tuple if options["is_key"] else set])

    def items(self, depth, **options):
        key, value = self.shape(depth, **options | {"is_key": True}), self.shape(depth, **options)
        return Shape((key.hint, value.hint), lambda: Case(*zip(key.make(), value.make(), strict=True)))

    def dict(self, depth, **options):
        item = self.items(depth, **options)
        return self.collection(
            dict[item.hint], item, dict, [OrderedDict, lambda items: defaultdict(int, items)]
        )

    def interface(self, depth, **options):
        kind = self.random.choice([Sequence, AbstractSet, Mapping])
        if kind is Mapping:
            item = self.items(depth, **options)
            allowed = [OrderedDict, lambda items: MappingProxyType(dict(items))]
            return self.collection(Mapping[item.hint], item, dict, allowed=allowed)
        item = self.shape(depth, **options | {"is_key": kind is AbstractSet})
        if kind is Sequence:
            return self.collection(Sequence[item.hint], item, list, allowed=[tuple, deque])
        return self.collection(AbstractSet[item.hint], item, set, [list], [frozenset])

    def fields(self, depth, declare, **options):
        """declare: gets the annotations of two fields. Returns the annotation, and two functions: one that builds a value
        and one that builds a wrong one.
        """
        left, right = self.shape(depth, **options), self.shape(depth, **options)
        hint, exact, other = declare(left.hint, right.hint)

        def make():
            kind = other if self.fault() else exact
            return Case(*(kind(*values) for values in zip(left.make(), right.make(), strict=True)))

        return Shape(hint, make)

    def pair(self, depth, **options):
        other = namedtuple("Other", "left right")
        return self.fields(depth, lambda *hints: (tuple[hints], lambda *values: values, other), **options)

    def typed_dict(self, depth, **options):
        def declare(left, right):
            hint = TypedDict("Fields", {"left": left, "right": right})
            return hint, lambda a, b: {"right": b, "left": a}, lambda a, b: {"left": a, "right": b, "more": 1}

        return self.fields(depth, declare, **options)

    def record(self, depth, **options):
        form = self.random.choice(["dataclass", "struct", "tuple", "identity", "constant"])
        same = {"__eq__": lambda *_: True, "__hash__": lambda _: 0} if form == "constant" else {}

        def declare(left, right):
            fields = [("left", left), ("right", right)]
            if form == "tuple":
                kind = NamedTuple("Record", fields)
            elif form == "struct":
                kind = msgspec.defstruct("Record", fields, frozen=True)
            else:
                has_eq = form == "dataclass"
                kind = dataclasses.make_dataclass("Record", fields, frozen=True, eq=has_eq, namespace=same)
            return kind, kind, type(kind)("Derived", (kind,), {})

        return self.fields(depth, declare, **options)

    def model(self, depth, **options):
        def declare(left, right):
            kind = pydantic.create_model("Model", left=(left, ...), right=(right, ...), note=(str, ""))
            derived = pydantic.create_model("Derived", __base__=kind)
            return kind, *(
                lambda a, b, each=each: each.model_construct(left=a, right=b) for each in (kind, derived)
            )

        return self.fields(depth, declare, **options | {"in_model": True})


def described(value):
    """A text with the class and the data of a value at every depth, which does not depend on the order of sets."""
    if isinstance(value, pydantic.BaseModel):
        inner = [*vars(value).values(), sorted(value.model_fields_set)]
    elif dataclasses.is_dataclass(value):
        inner = [getattr(value, field.name) for field in dataclasses.fields(value)]
    elif isinstance(value, msgspec.Struct):
        inner = msgspec.structs.astuple(value)
    elif isinstance(value, Mapping):
        inner = list(value.items())
    elif isinstance(value, list | tuple | set | frozenset | deque):
        inner = list(value)
    else:
        return f"{type(value).__name__} {value!r}"
    texts = list(map(described, inner))
    return f"{type(value).__name__}({', '.join(sorted(texts) if isinstance(value, AbstractSet) else texts)})"
