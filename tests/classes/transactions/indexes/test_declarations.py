"""Which functions, records and fields an index accepts, and the order of each type."""

import math
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntFlag
from functools import partial
from itertools import permutations
from operator import attrgetter
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID

import msgspec
import pydantic
import pytest

from tests.classes.transactions.machines import Running, holder
from totora import ConfigurationError, Index, InvalidRequest, Table, Transactional, evolved
from totora.classes.declaring.tables.store import stores_of

T = TypeVar("T")


def indexed(record, function=lambda each: each.value, key=int, keywords=None):
    rows = Table()
    return holder(
        members={"rows": rows, "index": rows.index(function)}, keywords=keywords, rows=Table[key, record]
    )


def with_field(hint):
    return make_dataclass("Row", [("value", hint)])


class Size(Enum):
    SMALL = 2
    LARGE = 10
    NONE = -1


class Right(IntFlag):
    READ = 1
    WRITE = 2


EAST = timezone(timedelta(hours=5))
NAIVE = datetime(2026, 1, 1, tzinfo=UTC).replace(tzinfo=None)
ASCENDING = [
    (str, ["", "\0", "\0\0", "\0a", "\1", "A", "a", "a\0", "aa", "é", "\uffff", "😀"]),
    (int, [-(2**63), -256, -1, 0, 1, 255, 256, 2**63, 2**64 - 1]),
    (Annotated[int, msgspec.Meta(ge=0)], [0, 1]),
    (bool, [False, True]),
    (float, [-math.inf, -1e300, -1, -5e-324, 0.0, 5e-324, 0.5, 1, 1e300, math.inf]),
    (UUID, [UUID(int=each) for each in (0, 1, 256, 2**127, 2**128 - 1)]),
    (date, [date.min, date(1969, 12, 31), date(2026, 1, 1), date.max]),
    (
        datetime,
        [
            datetime(*each, tzinfo=UTC)
            for each in ((1, 1, 2), (1970, 1, 1), (1970, 1, 1, 0, 0, 0, 1), (9999, 1, 1))
        ],
    ),
    (Size, [Size.NONE, Size.SMALL, Size.LARGE]),
    (Right, [Right(0), Right.READ, Right.WRITE, Right.READ | Right.WRITE]),
    (Literal["b", "a"], ["a", "b"]),
]


@pytest.mark.slow
@pytest.mark.parametrize(("hint", "values"), ASCENDING, ids=lambda each: getattr(each, "__name__", ""))
def test_values_are_in_their_order_after_none(hint, values):
    record, values = with_field(hint | None), [None, *values]
    machine, keys = Running(indexed(record)), list(range(len(values), 0, -1))

    def verify(self):
        assert self.index.keys() == keys
        for at, value in enumerate(values):
            assert self.index.where(value).keys() == [keys[at]]
            assert self.index.range(value).keys() == keys[max(at, 1) :]

    def fill(self):
        self.rows.update(zip(keys, map(record, values), strict=True))
        verify(self)

    machine.change(fill)
    machine.ask(verify)
    Running(indexed(record)).restore(machine).ask(verify)
    for key, value in zip(keys, values, strict=True):  # A restore packs the usual values in another way.
        (single := indexed(record)).rows[key] = record(value)
        assert Running(indexed(record)).restore(Running(single)).replica.index.where(value).keys() == [key]


@pytest.mark.parametrize(("hint", "keys"), [each for each in ASCENDING if each[0] in (str, int, UUID)])
def test_equal_records_are_in_the_order_of_their_keys(hint, keys):
    record = with_field(int)
    replica = indexed(record, key=tuple[hint, hint])
    pairs = [(one, other) for one in keys for other in keys]
    replica.rows.update({key: record(0) for key in reversed(pairs)})
    assert replica.index.keys() == pairs


@pytest.mark.parametrize(
    ("hint", "stored", "asked"),
    [
        (float, -0.0, 0),
        (float | None, math.nan, None),
        (datetime, NAIVE, datetime(2026, 1, 1, 5, tzinfo=EAST)),
        (Size, Size.SMALL, 2),
    ],
)
def test_equal_values_match(hint, stored, asked):
    replica = indexed(record := with_field(hint))
    replica.rows[1] = record(stored)
    assert replica.index.where(asked).keys() == [1]


@pytest.mark.parametrize(("hint", "far"), [(int, 10**400), (float, 10**400)])
def test_limits_beyond_all_stored_values_work(hint, far):
    replica = indexed(record := with_field(hint))
    replica.rows.update({1: record(-(2**53)), 2: record(2**53)})
    assert (replica.index.range(-far, far).keys(), len(replica.index.where(far))) == ([1, 2], 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "read"),
    [
        (int, lambda index: index.where("1")),
        (int, lambda index: index.range(1.5)),
        (int, lambda index: index.prefix(1)),
        (int, lambda index: index.where(1, 2)),
        (int, lambda index: index.range(1).where(2)),
        (int, lambda index: index.where(1).range()),
        (int, lambda index: 1 in index),
        (str, lambda index: index.prefix(None)),
        (UUID, lambda index: index.where(str(UUID(int=1)))),
        (date, lambda index: index.where(datetime.now(UTC))),
        (datetime, lambda index: index.where(NAIVE)),
        (Size, lambda index: index.where(Right.READ)),
    ],
)
def test_wrong_argument_raises_type_error(hint, read):
    with pytest.raises(TypeError):
        read(indexed(with_field(hint)).index)


@dataclass
class Plain:
    other: list[int] = field(default_factory=list)
    value: str = "default"

    @property
    def computed(self):
        return self.value


class Positional(msgspec.Struct, array_like=True, tag=True):
    other: list[int] = []
    value: str = "default"
    last: int = 0


class Short(msgspec.Struct, rename="upper", omit_defaults=True, tag=True, frozen=True):
    other: tuple[int, ...] = ()
    value: str = "default"


class Named(NamedTuple):
    other: int = 0
    value: str = "default"


class Model(pydantic.BaseModel):
    other: int = 0
    value: str = pydantic.Field(default_factory=lambda: "default")


@evolved(renamed={"value": "former"})
@dataclass
class Renamed:
    value: str = "default"


@dataclass
class Box(Generic[T]):
    value: T = "default"


@pytest.mark.slow
@pytest.mark.parametrize("record", [Plain, Positional, Short, Named, Model, Renamed, Box[str]])
def test_each_kind_of_record_has_its_fields(record):
    machine = Running(indexed(record))
    machine.change(lambda self: self.rows.update({1: record(value="z"), 2: record(), 3: record(value="a")}))
    for each in machine, Running(indexed(record)).restore(machine):
        assert (each.replica.index.keys(), each.replica.index.where("default").one()) == ([3, 2, 1], record())


def test_row_that_is_older_than_a_field_has_its_default():
    replica = indexed(Plain)
    stores_of(replica)["rows"].rows.put(1, msgspec.msgpack.encode({"other": []}))
    assert replica.index.where("default").keys() == [1]


def copy_of(text):
    return text.lower() if type(text) is str else text


def both_fields(each):
    """A function may have a docstring and several lines."""
    return (
        each.value,
        each.other,
    )


@pytest.mark.parametrize("function", [both_fields, attrgetter("value", "other")])
def test_function_need_not_be_a_lambda(function):
    replica = indexed(Named, function)
    replica.rows[1] = Named(2, "a")
    assert replica.index.where("a", 2).keys() == [1]


@pytest.mark.slow
def test_cursor_belongs_to_the_types_of_the_fields_and_keys():
    replicas = []
    for hint, values in ASCENDING[:2] + ASCENDING[3:8]:
        for key, keys in (
            (int, [1, 2]),
            (str, "ab"),
            (tuple[int, int], [(1, 1), (1, 2)]),
            (tuple[int, str], [(1, "a"), (1, "b")]),
        ):
            replicas.append(replica := indexed(record := with_field(hint), key=key))
            replica.rows.update({each: record(values[0]) for each in keys})
    for one, other in permutations(replicas, 2):
        with pytest.raises(InvalidRequest, match="no cursor"):
            other.index.page(1, after=one.index.page(1).next)


@pytest.mark.parametrize("setting", [{"extra": "allow"}, {"use_enum_values": True}])
def test_index_does_not_hide_why_a_record_is_refused(setting):
    class Refused(pydantic.BaseModel, **setting):
        value: Size

    with pytest.raises(ConfigurationError, match=next(iter(setting))):
        indexed(Refused)


@pytest.mark.slow
@pytest.mark.parametrize(
    "function",
    [
        lambda each: each,
        lambda each: (),
        lambda each: 1,
        lambda each: [each.value],
        lambda each: (each.value, "constant"),
        lambda each: (each.value, each.value),
        lambda each: each.value.lower(),
        lambda each: each.value[0],
        lambda each: each["value"],
        lambda each: each.value + "x",
        lambda each: f"{each.value}",
        lambda each: each.value or "",
        lambda each: each.value == "x",
        lambda each: each.other if each.other is None else each.value,
        lambda each: text.lower() if isinstance(text := each.value, str) else text,
        lambda each: None if (text := each.value) is None else text,
        lambda each: copy_of(each.value),
        partial(lambda each: each.value),
        attrgetter("value.real"),
        lambda each: each.computed,
        lambda each: each.missing,
        "value",
    ],
)
def test_function_that_does_not_only_name_fields_is_refused_with_its_class(function):
    with pytest.raises(ConfigurationError, match=r"only names fields|no such field"):

        class Refused(Transactional):
            rows: Table[int, Plain] = Table()
            index = rows.index(function)


@pytest.mark.slow
@pytest.mark.parametrize(
    "hint", [Decimal, bytes, int | float, list[str], tuple[int, int], Plain, Any, timedelta, Literal[1, "a"]]
)
def test_other_types_of_fields_are_refused(hint):
    with pytest.raises(ConfigurationError, match=r"Holder\.index cannot have the field value"):
        indexed(with_field(hint))


@pytest.mark.parametrize("record", [int, dict[str, int], Plain | None, Plain | int])
def test_values_must_be_records_of_one_class(record):
    with pytest.raises(ConfigurationError, match="needs a table whose values"):
        indexed(record)


ROWS = Table()


@pytest.mark.parametrize(
    ("members", "hints", "why"),
    [
        ({"rows": ROWS}, {}, "needs the types"),
        (
            {"index": ROWS.index(lambda each: each.value)},
            {"rows": Table[int, Plain]},
            "one table of this class",
        ),
        (
            {"rows": ROWS, "index": ROWS.index(lambda each: each.value)},
            {"rows": dict[int, Plain]},
            "annotate it as Table",
        ),
        (
            {"rows": ROWS, "forget_it": ROWS.index(lambda each: each.value)},
            {"rows": Table[int, Plain], "forget_it": Index},
            "no annotation",
        ),
        (
            {"rows": ROWS, "caller": ROWS.index(lambda each: each.value)},
            {"rows": Table[int, Plain]},
            "a name of its own",
        ),
    ],
)
def test_misplaced_declaration_is_refused(members, hints, why):
    with pytest.raises(ConfigurationError, match=why):
        holder(members=members, **hints)


def test_tables_and_indexes_are_declared_only_in_a_class():
    with pytest.raises(ConfigurationError, match="only in a transactional object"):
        Table()[1] = 2
    with pytest.raises(ConfigurationError, match="in the body of the class"):
        indexed(Plain).rows.index(lambda each: each.value)


class Early(Transactional, Generic[T]):
    rows: "Table[int, Late]" = Table()
    boxes: Table[int, T] = Table()
    by_value = rows.index(lambda each: each.value)
    by_box = boxes.index(lambda each: each.value)


@dataclass
class Late:
    value: int


def test_records_may_be_defined_later_or_be_a_parameter():
    class Concrete(Early[Late]):
        pass

    replica = Concrete()
    replica.rows[1] = replica.boxes[2] = Late(5)
    assert (replica.by_value.keys(), replica.by_box.keys()) == ([1], [2])
