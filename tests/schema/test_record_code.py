"""The sender compares a record with its decoded copy, if decoding runs code of the user."""

from dataclasses import dataclass, field
from datetime import datetime, time
from decimal import Decimal
from uuid import UUID

import attrs
import pytest

from tests.facade.records.kinds import (
    CHANGED,
    HARMLESS_RESULTS,
    INVENTED,
    LOST_SUBCLASSES,
    WHOLE,
    Booking,
    Stamped,
    Taxed,
    changed,
    view,
)
from totora import InvalidRequest
from totora.raft.wire.entries import EntryCodec
from totora.schema import record_code
from totora.schema.lost_parts import result_check


def arriving(hint, value):
    codec = EntryCodec(hint, warn=pytest.fail)
    return codec.decode(codec.encode(value))


@pytest.mark.parametrize("name", CHANGED | INVENTED)
def test_record_that_would_change_is_refused(name):
    hint, make = (CHANGED | INVENTED)[name]
    with pytest.raises(InvalidRequest, match="another value"):
        arriving(hint, make())


@pytest.mark.parametrize("name", WHOLE)
def test_ordinary_record_is_accepted(name):
    hint, make = WHOLE[name]
    value = make()
    assert view(arriving(hint, value)) == view(value)


def test_default_from_a_clock_or_a_die_is_refused_although_it_changes_rarely():
    with pytest.raises(InvalidRequest, match=r"Stamped.second"):
        arriving(Stamped, {})
    with pytest.raises(InvalidRequest, match=r"Stamped.die"):
        arriving(Stamped, {"second": 5})
    assert arriving(Stamped, {"second": 5, "die": 3}) == Stamped(5, 3)


@pytest.mark.parametrize("name", LOST_SUBCLASSES)
def test_result_keeps_a_subclass_with_another_meaning(name):
    hint, make = LOST_SUBCLASSES[name]
    with pytest.raises(ValueError, match="behaves differently"):
        result_check(hint)(make())


@pytest.mark.parametrize("name", HARMLESS_RESULTS)
def test_result_may_have_further_parts(name):
    hint, make = HARMLESS_RESULTS[name]
    assert result_check(hint)(make()) is None


@dataclass
class Page:
    bookings: list[Booking]

    def __post_init__(self):
        self._size = None
        for at, booking in enumerate(self.bookings):
            booking.position = at

    @property
    def size(self):
        self._size = self._size or len(self.bookings)
        return self._size


def test_cache_and_stale_positions_are_no_change():
    page = Page([Booking(1), Booking(2)])
    assert page.size == 2
    page.bookings.reverse()
    assert [each.position for each in arriving(Page, page).bookings] == [0, 1]


def test_stored_entry_is_never_refused():
    """Commands that every node executes use a codec without these checks, and so does a replay."""
    codec = EntryCodec(Taxed)
    assert codec.decode(codec.encode(Taxed(100))).cents == 144


DEFAULT_TAGS = ["new"]


@dataclass
class Contact:
    email: str
    tags: list[str] = field(default_factory=DEFAULT_TAGS.copy)

    def __post_init__(self):
        self.email = self.email.lower()


def test_plain_data_arrives_as_the_constructor_would_make_it():
    assert arriving(Contact, {"email": "Ann@Example.org"}) == Contact("Ann@Example.org")


@dataclass
class Cart:
    prices: list[int]

    def __post_init__(self):
        self.total = sum(
            self.prices,
        )
        self._index()

    def _index(self):
        count = len(self.prices)
        self.count = count
        self.positions = {}
        for at, price in enumerate(self.prices):
            self.positions[price] = at


def test_stale_derived_attributes_are_derived_again():
    cart = arriving(Cart, changed(Cart([7]), prices=[]))
    assert (cart.total, cart.count, cart.positions) == (0, 0, {})


@dataclass
class Form:
    price: Decimal
    weight: float
    at: datetime
    keys: set[UUID]
    contact: Contact

    def __post_init__(self):
        assert self.weight > 0


def test_conversion_by_the_decoder_is_no_change():
    form = Form(0.1, 2, "2026-05-01T00:00:00Z", [UUID(int=1), UUID(int=1)], {"email": "ann@example.org"})
    assert arriving(Form, form).keys == {UUID(int=1)}


@attrs.define
class Price:
    cents: int

    def __attrs_post_init__(self):
        self.cents += 20


def test_hook_of_attrs_is_checked():
    with pytest.raises(InvalidRequest, match=r"Price.cents would arrive with another value"):
        arriving(Price, Price(100))


@attrs.define
class Seat:
    row: int = attrs.field(converter=lambda row: row + 1, validator=attrs.validators.gt(0))
    _cache: dict[str, int] = attrs.field(factory=dict, init=False)


def test_converters_and_private_fields_of_attrs_are_no_change():
    assert arriving(Seat, changed(Seat(1), _cache={"a": 1})) == Seat(1)


@dataclass(frozen=True)
class Budget:
    amount: float
    costs: list[int]
    begins: time = field(default_factory=lambda: time(9, 0))

    def __post_init__(self):
        object.__setattr__(self, "spent", sum(self.costs))
        self.__dict__["left"] = self.amount


def test_integer_for_a_float_and_a_stale_attribute_of_a_frozen_record_are_no_change():
    budget = Budget(100, [])
    budget.costs.append(7)
    assert arriving(Budget, budget).spent == 7


def test_time_of_day_as_a_default_is_no_clock():
    assert arriving(Budget, {"amount": 1, "costs": []}).begins == time(9, 0)


@dataclass
class Flow:
    steps: list[Booking]
    settings: dict[str, int]

    def __post_init__(self):
        for step in self.steps:
            step.settings = self.settings


def test_part_that_many_records_share_is_compared_once(monkeypatch):
    compared = []
    monkeypatch.setattr(record_code, "content_of", lambda value, _: compared.append(value))
    arriving(Flow, Flow([Booking(cents) for cents in range(50)], {"a": 1}))
    assert compared == [{"a": 1}] * 2
