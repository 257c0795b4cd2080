"""What is stored is what was written: a row that would be read back as another value fails its command."""

import copy
import enum
from collections import defaultdict, deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import cached_property
from typing import Annotated, Any, ClassVar, Final, Literal, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from tests.classes.transactions.machines import Running, holder, with_table
from totora import (
    ConfigurationError,
    InvalidRequest,
    Replicated,
    Table,
    Transactional,
    command,
    evolved,
    query,
)
from totora.machines import Buckets

NAN = float("nan")


class Colour(enum.StrEnum):
    RED = "red"


class Pair(NamedTuple):
    left: int
    when: datetime | None = None


class Named(TypedDict):
    name: str


@dataclass
class Base:
    size: int = 0


@dataclass
class Derived(Base):
    more: int = 1


@dataclass
class Doubling:
    size: int

    def __post_init__(self):
        self.size *= 2


@dataclass
class Positive:
    size: int

    def __post_init__(self):
        assert self.size > 0


def in_dataclass(hint, **options):
    kind = type("Row", (), {"__annotations__": {"other": int, "item": hint}, "item": field(**options)})
    return dataclass(kind)


def in_unequal_dataclass(hint):
    return dataclass(type("Row", (), {"__annotations__": {"other": int, "item": hint}}), eq=False)


def in_struct(hint):
    return msgspec.defstruct("Row", [("other", int), ("item", hint)])


def in_model(hint):
    return pydantic.create_model("Row", other=(int, ...), item=(hint, ...))


def record(kind, item):
    return kind.model_construct(other=1, item=item) if hasattr(kind, "model_construct") else kind(1, item)


RECORDS = {
    "dataclass": in_dataclass,
    "uncompared field": lambda hint: in_dataclass(hint, compare=False),
    "dataclass without eq": in_unequal_dataclass,
    "struct": in_struct,
    "model": in_model,
}


def nested(depth):
    value = 0
    for _ in range(depth):
        value = [value]
    return value


def circular():
    value = []
    value.append(value)
    return value


def changed(value, **fields):
    vars(value).update(fields)
    return value


KEPT = {
    "1 in float": (float, 1, 1.0),
    "enum in str": (str, Colour.RED, "red"),
    "NaN": (list[float], [NAN], [NAN]),
    "decimal NaN": (Decimal, Decimal("NaN"), Decimal("NaN")),
    "defaultdict in Mapping": (Mapping[str, int], defaultdict(int, a=1), {"a": 1}),
    "UTC": (datetime, datetime(2000, 1, 1, tzinfo=UTC), datetime(2000, 1, 1, tzinfo=UTC)),
    "records in a dictionary": (dict[int, list[Base]], {1: [Base(2)]}, {1: [Base(2)]}),
    "named tuple": (Pair, Pair(1), Pair(1)),
    "deepest": (Any, nested(199), nested(199)),
}

REFUSED = {
    "frozenset in set": (set[int], frozenset([1])),
    "defaultdict": (dict[str, int], defaultdict(int, a=1)),
    "set in list": (list[str], {"a"}),
    "set in Any": (Any, {"a", "b"}),
    "tuple in list": (list[int], (1,)),
    "list in tuple": (tuple[int, ...], [1]),
    "UUID in Any": (Any, UUID(int=1)),
    "UUID in str": (str, UUID(int=1)),
    "record in Any": (Any, Base()),
    "dictionary in record": (Base, {"size": 1}),
    "subclass": (Base, Derived()),
    "subclass in list": (list[Base], [Base(), Derived()]),
    "text in int": (int, "1"),
    "None in int": (int, None),
    "bool in int": (int, True),
    "huge integer": (int, 2**64),
    "rounded integer": (float, 2**60 + 1),
    "surrogate": (str, "\ud800"),
    "object": (Any, {"a": [object()]}),
    "extra key": (Named, {"name": "a", "more": 1}),
    "zone": (datetime, datetime(2000, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))),
    "offset in tuple": (Pair, Pair(1, datetime(2000, 1, 1, tzinfo=timezone(timedelta(hours=1))))),
    "zone of time": (time, time(1, tzinfo=ZoneInfo("Europe/Berlin"))),
    "changing __post_init__": (Doubling, Doubling(1)),
    "too deep": (Any, nested(200)),
    "far too deep": (Any, nested(5_000)),
    "cycle": (Any, circular()),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", RECORDS.values(), ids=list(RECORDS))
@pytest.mark.parametrize(("hint", "value", "stored"), KEPT.values(), ids=list(KEPT))
def test_equal_value_is_stored(kind, hint, value, stored):
    machine = with_table(str, kind := kind(hint), {"a": record(kind, value)})
    assert repr(machine.replica.rows["a"].item) == repr(stored)
    assert machine.checksums() == machine.all_checksums()


@pytest.mark.slow
@pytest.mark.parametrize("kind", RECORDS.values(), ids=list(RECORDS))
@pytest.mark.parametrize("name", REFUSED)
def test_other_value_fails_the_command_and_names_the_field(kind, name):
    hint, value = REFUSED[name]
    machine = with_table(str, kind := kind(hint))
    with pytest.raises(InvalidRequest, match=r"Holder\.rows\['a'\].*\.item"):
        machine.change(lambda self: self.rows.update(a=record(kind, value)))
    assert not machine.replica.rows


@pytest.mark.slow
@pytest.mark.parametrize("name", REFUSED)
def test_attribute_is_checked_like_a_row(name):
    hint, value = REFUSED[name]
    machine = Running(holder(items=list[hint]))
    with pytest.raises(InvalidRequest, match=r"Holder\.items"):
        machine.change(lambda self: self.items.append(value))
    assert machine.replica.items == []


def test_refusal_does_not_depend_on_the_stored_bytes():
    """A set may happen to have the encoding of the stored list on one replica, but not on another."""
    machine = with_table(str, kind := in_dataclass(list[str]), {"a": kind(1, ["x"])})
    with pytest.raises(InvalidRequest, match="set"):
        machine.change(lambda self: changed(self.rows["a"], item={"x"}))


@pytest.mark.parametrize("hint", [Positive, in_struct(Annotated[int, msgspec.Meta(ge=0)])])
def test_checks_of_a_record_guard_changes_in_place(hint):
    machine = with_table(str, hint, {"a": hint(*[1] * len(hint.__match_args__))})
    with pytest.raises(InvalidRequest, match="cannot be stored"):
        machine.change(lambda self: setattr(self.rows["a"], hint.__match_args__[-1], -1))


@dataclass
class Link:
    next: "Link | None" = None


class ModelLink(pydantic.BaseModel):
    next: "ModelLink | None" = None


class End(pydantic.BaseModel):
    tag: Literal["end"] = "end"


class UnionLink(pydantic.BaseModel):
    tag: Literal["link"] = "link"
    next: "UnionLink | End | None" = None


@evolved(renamed={"next": "after"})
@dataclass
class RenamedLink:
    next: "RenamedLink | None" = None


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Link, ModelLink, UnionLink, RenamedLink])
def test_recursive_record_may_have_200_levels(kind):
    def link(value):  # The unset fields of a model would be one more level.
        return kind(tag="link", next=value) if kind is UnionLink else kind(next=value)

    value = None
    for _ in range(200):
        value = link(value)
    machine = with_table(int, kind, {1: value})
    assert machine.checksums()
    with pytest.raises(InvalidRequest, match="200 levels"):
        machine.change(lambda self: self.rows.update({2: link(self.rows.pop(1))}))


def test_one_record_cannot_be_two_rows():
    machine = Running(holder(rows=Table[str, Base], latest=Base | None))
    machine.change(lambda self: self.rows.update(a=Base(1)))
    for body in (
        lambda self: self.rows.update(b=self.rows["a"]),
        lambda self: setattr(self, "latest", self.rows["a"]),
    ):
        with pytest.raises(InvalidRequest, match=r"same object as Holder\.rows\['a'\]"):
            machine.change(body)
    machine.change(lambda self: self.rows.update(b=copy.copy(self.rows["a"]), c=self.rows.pop("a")))
    assert dict(machine.replica.rows) == {"b": Base(1), "c": Base(1)}


@pytest.mark.slow
def test_renamed_field_is_stored_by_its_first_name():
    renamed = evolved(renamed={"length": "size"})(msgspec.defstruct("Base", [("length", int)]))
    machine = with_table(str, renamed).restore(with_table(str, Base, {"a": Base(3)}))
    machine.change(lambda self: setattr(self.rows["a"], "length", self.rows["a"].length + 1))
    assert with_table(str, Base).restore(machine).replica.rows["a"] == Base(4)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("returns", "result"),
    [(int, "1"), (str, "\ud800"), (None, 1), (Any, object()), (list[Any], nested(300)), (Base, 1)],
)
def test_result_that_cannot_be_sent_undoes_the_command(returns, result):
    def add(self) -> returns:
        self.count += 1
        return result

    machine = Running(holder(members={"add": command(add)}, count=int))
    with pytest.raises(ConfigurationError, match="its result cannot be sent"):
        machine.call(machine.replica.add)
    assert machine.replica.count == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"rows": Table}, "with the types of its keys and values"),
        ({"rows": Table[str, int], "members": {"rows": {}}}, "a table starts empty"),
        ({"rows": Table[float, int]}, "use str, int, UUID"),
        ({"rows": Table[tuple[str, ...], int]}, "use str, int, UUID"),
        ({"rows": Table[str | None, int]}, "use str, int, UUID"),
        ({"rows": Table[str, Table[str, int]]}, "Table"),
        ({"rows": list[Table[str, int]]}, "Table"),
        ({"rows": Table[str, Running]}, "Running"),
        ({"rows": Buckets[int]}, "use Table"),
        ({"rows": Table[str, int], "base": Replicated}, "derive the class from Transactional"),
        ({"items": list[int], "members": {"items": (1,)}}, "start with a list"),
        ({"members": {"prepare": lambda self: None}}, "declare an index of the Table"),
        ({"members": {"pass_time": lambda self, age_ns: None}}, "use a timer"),
        ({"members": {"total": cached_property(len)}}, "use @property"),
        ({"keywords": {"converted": 1}}, "converted="),
    ],
)
def test_class_that_cannot_be_stored_is_refused(options, message):
    with pytest.raises(ConfigurationError, match=message):
        holder(**options)


def test_initial_values_belong_to_each_class():
    class Parent(Transactional):
        limit: int = 1
        names: list[str] = ["a"]  # noqa: RUF012

    parent = Parent()

    class Child(Parent):
        limit = 2

        def __init__(self):
            super().__init__()
            self.names.append("b")

    child = Child()
    assert (Parent.limit, parent.limit, parent.names) == (1, 1, ["a"])
    assert (Child.limit, child.limit, child.names, Child.names) == (2, 2, ["a", "b"], ["a"])
    assert repr(copy.deepcopy(child)) == "<Child limit=2, names=['a', 'b']>"


def test_room_on_the_stack_does_not_decide_about_an_untyped_result():
    def add(self):
        self.count += 1
        value = None
        for _ in range(210):
            value = Link(value)
        return value

    def call(frames):
        return call(frames - 1) if frames else machine.call(machine.replica.add)

    machine = Running(holder(members={"add": command(add)}, count=int))
    assert msgspec.msgpack.encode(call(0)) == msgspec.msgpack.encode(call(400))
    assert machine.replica.count == 2


@pytest.mark.slow
@pytest.mark.parametrize("mark", [command, query])
@pytest.mark.parametrize("returns", [Mapping[str, int], dict[str, int], Any])
def test_table_is_returned_as_a_dictionary(mark, returns):
    def rest(self, start: str) -> returns:
        return self.rows.range(start) if start else self.rows

    machine = Running(holder(members={"rest": mark(rest)}, rows=Table[str, int]))
    machine.change(lambda self: self.rows.update(a=1, b=2))
    results = [machine.call(machine.replica.rest, start) for start in ("", "b")]
    assert repr(results) == "[{'a': 1, 'b': 2}, {'b': 2}]"


def assigning(value):
    def start(self):
        Transactional.__init__(self)
        self.seen = value

    return {"__init__": start}


@pytest.mark.slow
@pytest.mark.parametrize("place", [assigning, lambda value: {"seen": value}], ids=["object", "class"])
@pytest.mark.parametrize("kind", [list, dict, set, deque, defaultdict, bytearray])
def test_collection_outside_of_the_state_must_be_declared_as_a_constant(place, kind):
    with pytest.raises(ConfigurationError, match=r"Holder\.seen is not annotated.*Final"):
        holder(members=place(kind()))
    for constant in Final[kind], ClassVar[kind]:
        assert holder(members=place(kind()), seen=constant).seen == kind()
