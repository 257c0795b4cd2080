"""A record that was stored without a field behaves like one that was created with its default."""

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from types import MappingProxyType
from typing import Any, TypeVar

import msgspec
import pytest

from tests.classes.records import NAMED, RECORDS, in_state
from tests.classes.upgrades.bookings import Service
from totora import Replicated, command, evolved
from totora.classes.values.unset_fields import completed, set_added_fields
from totora.machines import Buckets, Objects

PAID, CURRENCY = ("paid", int), ("currency", str, "EUR")
KINDS = {name: make for name, make in RECORDS.items() if name != "typed dict"} | {
    "frozen dataclass": lambda fields: make_dataclass("Row", fields, frozen=True),
    "dataclass with slots": lambda fields: make_dataclass("Row", fields, slots=True),
}


def with_currency(**options):
    return evolved(added={"currency": 2})(make_dataclass("Row", [PAID, CURRENCY], **options))


def inside(make):
    """A type with rows in a field of a record, and the function that creates its values."""

    def place(row):
        kind = make([("rows", list[row])])
        return kind, lambda value: kind(rows=[value])

    return place


PLACES = {
    "alone": lambda row: (row, lambda value: value),
    "list": lambda row: (list[row | None], lambda value: [None, value]),
    "dict": lambda row: (dict[int, tuple[int, row]], lambda value: {1: (2, value)}),
    "tuple": lambda row: (tuple[row, ...], lambda value: (value,)),
    **{name: inside(make) for name, make in NAMED.items()},
}


def encoded(value):
    return msgspec.json.encode(value, enc_hook=dict)


@pytest.mark.release
@pytest.mark.parametrize("place", PLACES.values(), ids=list(PLACES))
def test_restored_and_passed_records_have_the_added_field(place):
    old, new = make_dataclass("Row", [PAID]), with_currency()
    (former, wrap_old), (now, wrap_new) = place(old), place(new)
    expected = encoded(wrap_new(new(5)))
    assert encoded(in_state(former, now, wrap_old(old(5)))) == expected

    class Shop(Replicated):
        @command
        def put(self, first: int, *, value: now) -> bytes:
            return encoded(value)

    machine = Objects([Shop()])
    incomplete = msgspec.convert({"paid": 5}, new)
    assert machine.apply(Shop.put.messages["Shop.put"](1, value=wrap_new(incomplete))) == expected


@pytest.mark.release
def test_buckets_and_keys_have_the_added_field():
    def shop(row):
        class Shop(Replicated):
            rows: Buckets[frozenset[row]]

            @command
            def put(self) -> None:
                self.rows["a"] = frozenset([row(5)])

        return Shop()

    (old := shop(make_dataclass("Row", [PAID], frozen=True))).put.direct()
    Objects([new := shop(with_currency(frozen=True))]).restore(Objects([old]).snapshot())
    assert [vars(each) for each in new.rows["a"]] == [{"paid": 5, "currency": "EUR"}]


@pytest.mark.release
@pytest.mark.parametrize("later", [("currency", str, "USD"), ("currency", str)], ids=["default", "required"])
@pytest.mark.parametrize("make", KINDS.values(), ids=list(KINDS))
def test_added_field_keeps_its_first_default(make, later):
    first, second, third = make([PAID]), make([PAID, CURRENCY]), make([PAID, later])
    assert in_state(second, third, in_state(first, second, first(paid=5))).currency == "EUR"


@pytest.mark.release
@pytest.mark.parametrize("later", [("currency", str, "USD"), ("currency", str)], ids=["default", "required"])
def test_field_that_a_snapshot_lacks_has_the_default_of_its_writer(later):
    """Earlier releases wrote such snapshots. msgspec also leaves out a field with `init=False`."""
    for default in "EUR", field(default="EUR", init=False):
        old, new = (make_dataclass("Row", [PAID, each]) for each in (("currency", str, default), later))
        assert in_state(old, new, msgspec.convert({"paid": 5}, old)) == new(5, "EUR")


@evolved(added={"parent": 2})
@dataclass
class Folder:
    children: "list[Folder]"
    parent: "Folder | None" = None

    def __post_init__(self):
        for child in self.children:
            child.parent = self


def test_decoded_value_may_have_a_cycle():
    folder = msgspec.convert({"children": [{"children": []}]}, Folder)
    assert completed(folder) is folder
    set_added_fields(folder)
    assert vars(folder)["parent"] is None


@pytest.mark.release
@pytest.mark.parametrize("frozen", [False, True])
@pytest.mark.parametrize("is_typed", [False, True])
def test_other_unset_fields_are_set_only_in_results(frozen, is_typed):
    """Commands can see which fields are set, for example in a partial update."""
    row = make_dataclass("Row", [PAID, CURRENCY], frozen=frozen)
    declared = with_currency()
    assert vars(in_state(declared, declared, msgspec.convert({"paid": 5}, declared))) == {"paid": 5}

    class Shop(Replicated):
        rows: list[row]

        @command
        def put(self, value: row) -> row if is_typed else Any:
            self.rows.append(value)
            return value

    machine = Objects([shop := Shop()])
    result = machine.apply(Shop.put.messages["Shop.put"](msgspec.convert({"paid": 5}, row)))
    assert vars(result) == {"paid": 5, "currency": "EUR"}
    Objects([copy := Shop()]).restore(machine.snapshot())
    assert vars(shop.rows[0]) == vars(copy.rows[0]) == {"paid": 5}


@pytest.mark.release
@pytest.mark.parametrize("is_declared", [False, True])
def test_results_agree_after_a_field_was_added(is_declared):
    def release(row):
        class Shop(Replicated):
            rows: dict[int, row]

            @command
            def get(self, number: int) -> row:
                return self.rows.setdefault(number, row(5))

        return Shop

    old, new = (
        make_dataclass("Row", [PAID]),
        with_currency() if is_declared else make_dataclass("Row", [PAID, CURRENCY]),
    )
    with Service() as service:
        service.deploy(release(old))
        for id in service.ids:
            service.stop(id).deploy(release(new), id).ask(id, "get", id)
        service.advance(8).stop(1).deploy(release(new), 1)
        for number in 1, 2, 3:
            assert service.ask(1, "get", number).currency == "EUR"
        assert not service.advance(15).events("diverged")


@dataclass(frozen=True)
class Money:
    amount: float


@pytest.mark.release
@pytest.mark.parametrize(
    ("hint", "default"),
    [
        (float, 0),
        (Decimal, 0),
        (Decimal | float, 0),
        (Sequence[str], ("a",)),
        (set[int], frozenset([1])),
        (Money, Money(1)),
    ],
)
def test_unset_default_of_another_class_counts_like_a_stored_one(hint, default):
    row = make_dataclass("Row", [PAID, ("fee", hint, default)])

    class Shop(Replicated):
        rows: list[row]

        @command
        def first(self) -> row:
            return self.rows[0]

    def observed(value):
        machine = Objects([shop := Shop()])
        shop.rows = [value]
        return machine.checksums(), encoded(machine.apply(Shop.first.messages["Shop.first"]()))

    assert observed(msgspec.convert({"paid": 5}, row)) == observed(row(5))


def test_default_that_does_not_fit_stays_unset():
    row = make_dataclass("Row", [PAID, ("note", str, None)])
    assert vars(completed(msgspec.convert({"paid": 5}, row))) == {"paid": 5}
    generic = make_dataclass("Row", [PAID, ("value", TypeVar("T"), None)])
    assert vars(completed(msgspec.convert({"paid": 5}, generic))) == {"paid": 5}


@pytest.mark.release
@pytest.mark.parametrize("place", PLACES.values(), ids=list(PLACES))
@pytest.mark.parametrize("frozen", [False, True])
def test_only_the_fields_of_a_result_are_copied(place, frozen):
    row = make_dataclass("Row", [PAID, CURRENCY], frozen=frozen)
    value, wrap = msgspec.convert({"paid": 5}, row), place(row)[1]
    vars(value)["cache"] = MappingProxyType({})  # It cannot be copied.
    result = wrap(value)
    before = encoded(result)
    assert encoded(completed(result)) == encoded(wrap(row(5))) != before == encoded(result)


def test_prepare_sees_added_fields():
    def shop(row):
        class Shop(Replicated):
            rows: list[row]

            def prepare(self):
                self.texts = list(map(encoded, self.rows))

            @command
            def put(self) -> None:
                self.rows.append(row(5))

        return Shop()

    (old := shop(make_dataclass("Row", [PAID]))).put.direct()
    Objects([new := shop(with_currency())]).restore(Objects([old]).snapshot())
    assert new.texts == [b'{"paid":5,"currency":"EUR"}']


def test_collections_of_a_result_keep_their_classes():
    kind = make_dataclass("Row", [PAID, CURRENCY], frozen=True)

    def collections(row):
        return [defaultdict(list, a=[row]), Counter({row: 2}), OrderedDict(a=row), {row}, frozenset([row])]

    result = completed(collections(msgspec.convert({"paid": 5}, kind)))
    assert list(map(type, result)) == list(map(type, collections(kind(5))))
    assert msgspec.msgpack.encode(result) == msgspec.msgpack.encode(collections(kind(5)))
    assert result[0]["missing"] == []


@pytest.mark.release
@pytest.mark.parametrize("edit", [{"slots": True}, {"init": True}])
def test_field_without_init_counts_like_an_assigned_one(edit):
    def observed(*, slots=False, init=False):
        row = make_dataclass("Row", [PAID, ("fee", float, field(default=0, init=init))], slots=slots)

        class Shop(Replicated):
            rows: list[row]

            @command
            def add(self) -> row:
                self.rows.append(row(5))
                return self.rows[-1]

        machine = Objects([Shop()])
        return encoded(machine.apply(Shop.add.messages["Shop.add"]())), machine.checksums()

    assert observed() == observed(**edit)


def test_added_field_without_init_is_encoded_as_in_a_new_record():
    fee = ("fee", int, field(default=0, init=False))
    old, new = make_dataclass("Row", [PAID]), evolved(added={"fee": 2})(make_dataclass("Row", [PAID, fee]))
    assert encoded(in_state(old, new, old(5))) == encoded(new(5))
