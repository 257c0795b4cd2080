"""A restored state is the same as the original, or the snapshot names what it loses."""

import enum
import itertools
import random
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import Any, TypedDict
from uuid import UUID

import msgspec
import pytest

from tests.classes.holders import CONTAINERS, Booking, Paid, holder, restart
from tests.machinery.sizes import sized
from totora import Replicated, SnapshotFailed, command
from totora.classes.plain import scan
from totora.classes.values.attributes import PART
from totora.machines import Buckets, Objects


@pytest.mark.slow
@pytest.mark.parametrize("first", CONTAINERS)
def test_shared_object_keeps_identity(first):
    put, get = CONTAINERS[first]
    kinds = itertools.cycle([(Booking, Booking), (list[int], list), (set[str], set), (dict[str, int], dict)])
    for (other_put, other_get), (hint, make) in zip(CONTAINERS.values(), kinds, strict=False):
        shared = make()
        one = holder("One", a=put(hint, shared), b=put(hint, make()))
        other = holder("Other", c=other_put(hint, shared))
        del shared  # Only the state refers to it.
        one, other, losses = restart(one, other)
        assert get(one.a) is other_get(other.c)
        assert get(one.a) is not get(one.b)
        assert not losses


@pytest.mark.slow
@pytest.mark.parametrize("make", [make_dataclass, msgspec.defstruct])
def test_frozen_record_keeps_identity(make):
    row = make("Row", [("id", int)], frozen=True, eq=False)
    copy, _ = restart(holder(rows=(list[row], [first := row(1)]), first=(row | None, first)))
    assert copy.first in copy.rows


def graph(value, numbers):
    """The value with the classes of its parts, and a number for the identity of each mutable one."""
    if not isinstance(value, list | tuple | dict):
        return repr(value)
    number = None if isinstance(value, tuple) else numbers.setdefault(id(value), len(numbers))
    inner = value.items() if isinstance(value, dict) else enumerate(value)
    return type(value), number, [(key, graph(each, numbers)) for key, each in inner]


def random_values(rng):
    values = [1, 1.0, "a", None, Decimal(1)]
    for _ in range(12):
        items = rng.choices(values, k=rng.randrange(4))
        keyed = dict(enumerate(items))
        values.append(rng.choice([items, tuple(items), keyed, defaultdict(list, keyed)]))
    return values[-5:]


@pytest.mark.slow
def test_random_graphs_are_restored(monkeypatch):
    monkeypatch.setattr(scan, "CHUNK_VALUES_MAX", 3)
    shop = holder(values=(list[Any], []))
    for seed in range(sized(small=100, large=400)):
        shop.values = random_values(random.Random(seed))
        copy, losses = restart(shop)
        assert (graph(copy.values, {}), losses) == (graph(shop.values, {}), []), seed


class Color(enum.StrEnum):
    RED = "red"


@dataclass
class Checked:
    count: int

    def __post_init__(self):
        self.twice = 2 * self.count


def changed(value, **attributes):
    vars(value).update(attributes)
    return value


EXACT = [
    (float, 1),
    (float, 2**60 + 1),
    (Decimal, 0),
    (Color, "red"),
    (list[int], (1, 2)),
    (tuple[int, ...], [1, 2]),
    (set[int], frozenset([1])),
    (bytes, bytearray(b"a")),
    (dict[str, list[float]], defaultdict(list, a=[1])),
    (dict[str, int], Counter("aab")),
    (dict[str, int], OrderedDict(b=1, a=2)),
    (datetime, datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=2)))),
    (Checked, Checked(2)),
    (Booking, changed(Booking(), loud="HELD")),
    (list[Any], [(1, (2,)), {3}, {(1, 2): 3}, Decimal("1.50"), UUID(int=5), date(2030, 1, 1), timedelta(1)]),
    (list[Any], [datetime(2030, 1, 1, tzinfo=UTC), datetime.fromisoformat("2030-01-01")]),
]


@pytest.mark.slow
@pytest.mark.parametrize("container", CONTAINERS)
def test_values_keep_their_classes(container):
    put, get = CONTAINERS[container]
    copy, losses = restart(holder(**{f"a{at}": put(*case) for at, case in enumerate(EXACT)}))
    assert [repr(get(getattr(copy, f"a{at}"))) for at in range(len(EXACT))] == [repr(it) for _, it in EXACT]
    assert not losses


def checked_class(make, hint, accepts):
    def check(self):
        assert accepts

    hooks = {"__post_init__": check}
    fields = [("value", hint), ("note", str, "none")]
    match make:
        case "dataclass":
            return make_dataclass("Row", fields, namespace=hooks, frozen=True, slots=True)
        case "struct":
            return msgspec.defstruct("Row", fields, namespace=hooks, rename="upper", omit_defaults=True)
        case _:
            return msgspec.defstruct("Row", fields, namespace=hooks, array_like=True, frozen=True, tag=True)


@pytest.mark.slow
@pytest.mark.parametrize("make", ["dataclass", "struct", "array struct"])
def test_rejected_records_are_restored(make):
    """Each kind of value inside such a record, and such a record inside each container."""
    containers = [each for name, each in CONTAINERS.items() if "model" not in name]
    others = [(float | int, 1), (Color | None, Color.RED), (tuple[UUID, bytes], (UUID(int=1), b"a"))]
    for (hint, value), (put, get) in zip(EXACT[2:] + others, itertools.cycle(containers)):
        row = checked_class(make, hint, accepts := [True])
        shop = holder(rows=put(row, row(value)))
        expected = Objects([shop]).checksums()
        accepts.clear()
        copy, losses = restart(shop)
        assert (repr(get(copy.rows)), losses) == (repr(get(shop.rows)), [])
        assert type(get(copy.rows)) is row
        assert Objects([copy]).checksums() == expected


def test_rejected_records_in_unions_and_keys():
    key = checked_class("dataclass", int, accepts := [True])
    one, other = (
        checked_class("array struct", int, accepts),
        msgspec.defstruct("Other", [], tag=True, array_like=True),
    )
    shop = holder(rows=(dict[key, one | other | None], {key(1): other(), key(2): one(3), key(3): None}))
    accepts.clear()
    assert restart(shop)[0].rows == shop.rows
    shop.rows[next(iter(shop.rows))] = "text"
    with pytest.raises((SnapshotFailed, AssertionError)):
        restart(shop)


def test_rejection_that_would_lose_an_attribute_keeps_the_log():
    @dataclass
    class Stock:
        count: int

        def __post_init__(self):
            assert self.count > 0
            self.unit = "kg"

    with pytest.raises(SnapshotFailed, match="'unit'"):
        restart(holder(rows=(list[Stock], [changed(Stock(1), count=0)])))


@dataclass
class Ticket:
    rides: int
    left: int = field(init=False)

    def __post_init__(self):
        self.left = self.rides


@dataclass(eq=False)
class Guest:
    name: str


class Named(TypedDict):
    name: str


class Summer(tzinfo):
    def utcoffset(self, when):
        return timedelta(hours=2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "value", "loss"),
    [
        (Booking, Paid(), "class Paid"),
        (Any, Booking(), "class Booking"),
        (str, Color.RED, "class Color"),
        (set[int], [2, 1], "class list"),
        (Any, {(1, 2)}, "class tuple"),
        (dict[float, int], {1: 1}, ".keys() has a value of class int"),
        (dict[str, int], defaultdict(lambda: 5), "class defaultdict"),
        (datetime, datetime(2030, 1, 1, tzinfo=Summer()), "time zone"),
        (Named, {"name": "Ann", "age": 5}, "'age'"),
        (Booking, changed(Booking(), note="late"), "'note'"),
        (Ticket, changed(Ticket(10), left=9), "'left'"),
        (tuple[Guest, set[Guest]], (ann := Guest("Ann"), {ann}), "[0] and Shop.rows[...][1][...] are one"),
    ],
)
def test_data_loss_is_reported(hint, value, loss):
    _, (found,) = restart(holder(rows=(list[hint], [value])))
    assert found.startswith("Shop.rows[...]")
    assert loss in found


def test_buckets_changed_in_place_during_a_snapshot():
    shop = holder(rows=(Buckets[list[int]], Buckets([("a", [1])])))
    parts = Objects([shop]).capture().parts()
    shop.rows["a"].append(2)
    Objects([copy := type(shop)()]).restore(parts)
    assert dict(copy.rows) == {"a": [1]}


@pytest.mark.slow
@pytest.mark.parametrize("left", [{}, {"b": 2, "c": 3}])
def test_deleted_initial_items_stay_deleted(left):
    class Seeded(Replicated):
        rows: Buckets[int] = Buckets([("a", 1)])

        @command
        def touch(self) -> None: ...

    assert dict(restart(changed(Seeded(), rows=Buckets(left.items())))[0].rows) == left


def test_factory_from_prepare_is_not_data_loss():
    class Limits(Replicated):
        rows: dict[str, int]

        def prepare(self):
            self.rows = defaultdict(lambda: 5, self.rows)

        @command
        def touch(self) -> None: ...

    copy, losses = restart(Limits())
    assert (copy.rows["new"], losses) == (5, [])


def test_sharing_survives_a_removed_attribute():
    class Shop(Replicated, removed={"a": 2}):
        b: list[int]
        c: list[int]

        @command
        def touch(self) -> None: ...

    shared = list[int], [1]
    Objects([new := Shop()]).restore(Objects([holder(a=shared, b=shared, c=shared)]).snapshot())
    assert new.b is new.c


def test_corrections_have_the_form_that_earlier_releases_skip():
    """They accept an unknown attribute of a known object if its value is empty."""
    *_, last = Objects([holder(total=(float, 1))]).snapshot()
    name, stored, value = PART.decode(last)
    assert (name, stored[0], bytes(value)) == ("Shop", "#", msgspec.msgpack.encode(None))


class Array:
    def __eq__(self, other):
        raise ValueError("the truth value of an array is ambiguous")

    __hash__ = None


def containing_itself():
    (value := []).append(value)
    return value


@pytest.mark.slow
@pytest.mark.parametrize("make", [Array, containing_itself, itertools.count(1 << 70).__next__])
def test_incomparable_attribute_of_a_record_allows_snapshots(make):
    @dataclass
    class Row:
        id: int

        def __post_init__(self):
            self.extra = make()

    copy, (loss,) = restart(holder(rows=(list[Row], [Row(1)])))
    assert copy.rows == [Row(1)]
    assert "'extra'" in loss


@dataclass
class Table:
    bookings: list[Booking]

    def __post_init__(self):
        self.by_position = dict(enumerate(self.bookings))


@dataclass
class CountedTable:
    bookings: list[Booking]

    def __post_init__(self):
        self.count, self.words, self.alias = len(self.bookings), ("a", "b"), self.bookings


@pytest.mark.slow
def test_computed_attribute_that_would_keep_a_copy_is_a_loss():
    booking = Booking()
    shop = holder(all=(list[Booking], [booking]), tables=(list[Table], [Table([booking])]))
    (loss,) = restart(shop)[1]
    assert "by_position" in loss
    shop.all = [Booking()]
    assert restart(shop)[1] == []
    shop = holder(all=(list[Booking], [booking]), tables=(list[CountedTable], [CountedTable([booking])]))
    assert restart(shop)[1] == []


@dataclass
class Hall:
    tables: list[CountedTable]

    def __post_init__(self):
        self.by_number = dict(enumerate(self.tables))
        self.lists = [table.bookings for table in self.tables]
        self.first = self.tables[0].bookings


def test_index_of_objects_that_contain_a_shared_one_is_no_loss():
    booking = Booking()
    shop = holder(all=(list[Booking], [booking]), halls=(list[Hall], [Hall([CountedTable([booking])])]))
    copy, losses = restart(shop)
    (hall,) = copy.halls
    assert hall.by_number[0].bookings[0] is hall.lists[0][0] is hall.first[0] is copy.all[0]
    assert losses == []
