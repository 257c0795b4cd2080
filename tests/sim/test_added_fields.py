"""A record that was stored without a field behaves like one that was created with its default."""

from dataclasses import dataclass, field, make_dataclass

import msgspec
import pytest

from tests.machines.records import NAMED, RECORDS, in_state
from tests.sim.bookings import Service
from totora import Replicated, command, evolved
from totora.machines import Buckets, Objects

PAID, CURRENCY = ("paid", int), ("currency", str, "EUR")
KINDS = {name: make for name, make in RECORDS.items() if name != "typed dict"} | {
    "frozen dataclass": lambda fields: make_dataclass("Row", fields, frozen=True),
    "dataclass with slots": lambda fields: make_dataclass("Row", fields, slots=True),
}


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
    **{name: inside(make) for name, make in NAMED.items()},
}


def encoded(value):
    return msgspec.json.encode(value, enc_hook=dict)


@pytest.mark.parametrize("place", PLACES.values(), ids=list(PLACES))
def test_restored_and_passed_records_have_the_added_field(place):
    old, new = make_dataclass("Row", [PAID]), make_dataclass("Row", [PAID, CURRENCY])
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


def test_buckets_and_keys_have_the_added_field():
    def shop(*fields):
        row = make_dataclass("Row", fields, frozen=True)

        class Shop(Replicated):
            rows: Buckets[frozenset[row]]

            @command
            def put(self) -> None:
                self.rows["a"] = frozenset([row(5)])

        return Shop()

    (old := shop(PAID)).put.direct()
    Objects([new := shop(PAID, CURRENCY)]).restore(Objects([old]).snapshot())
    assert [vars(each) for each in new.rows["a"]] == [{"paid": 5, "currency": "EUR"}]


@pytest.mark.parametrize("later", [("currency", str, "USD"), ("currency", str)], ids=["default", "required"])
@pytest.mark.parametrize("make", KINDS.values(), ids=list(KINDS))
def test_added_field_keeps_its_first_default(make, later):
    first, second, third = make([PAID]), make([PAID, CURRENCY]), make([PAID, later])
    assert in_state(second, third, in_state(first, second, first(paid=5))).currency == "EUR"


@pytest.mark.parametrize("later", [("currency", str, "USD"), ("currency", str)], ids=["default", "required"])
def test_field_that_a_snapshot_lacks_has_the_default_of_its_writer(later):
    """Earlier releases wrote such snapshots. msgspec also leaves out a field with `init=False`."""
    for default in "EUR", field(default="EUR", init=False):
        old, new = (make_dataclass("Row", [PAID, each]) for each in (("currency", str, default), later))
        assert in_state(old, new, msgspec.convert({"paid": 5}, old)) == new(5, "EUR")


@dataclass
class Link:
    next: "Link | None"
    color: str = field(default="red", init=False)


def test_field_without_init_stays_unset():
    assert vars(in_state(Link, Link, Link(None))) == {"next": None}
    ring = Link(None)
    ring.next = ring
    assert list(vars(in_state(Link, Link, ring))) == ["next"]


def test_results_agree_after_a_field_was_added():
    def release(row):
        class Shop(Replicated):
            rows: dict[int, row]

            @command
            def get(self, number: int) -> row:
                return self.rows.setdefault(number, row(5))

            @command
            def put(self, number: int, value: row) -> None:
                self.rows[number] = value

        return Shop

    old, new = (
        make_dataclass("Row", [PAID]),
        evolved(added={"currency": 2})(make_dataclass("Row", [PAID, CURRENCY])),
    )
    with Service() as service:
        service.deploy(release(old))
        for id in service.ids:
            service.stop(id).deploy(release(new), id).ask(id, "get", id)
            service.ask(id, "put", -id, new(7))
        service.advance(8).stop(1).deploy(release(new), 1)
        for number in -3, -2, -1, 1, 2, 3:
            assert service.ask(1, "get", number).currency == "EUR"
        assert not service.advance(15).events("diverged")
