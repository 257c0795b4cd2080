"""Tests of states that a snapshot does not restore exactly."""

import json
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from enum import StrEnum
from functools import cached_property
from threading import Lock
from typing import Any

import msgspec
import pytest

from tests.classes.holders import CONTAINERS, holder
from tests.classes.upgrades.bookings import Service
from totora import Context, ReplayMismatch, Replicated, SnapshotFailed, command, query
from totora.machines import Objects
from totora.state.apply.checksum_entries import ChecksumEntry

pytestmark = pytest.mark.slow


class Status(StrEnum):
    OPEN = "open"


@dataclass
class Booking:
    cents: int
    status: str


def shop(fee, *, is_exact=False, title=""):
    """A release with this fee. Without `is_exact`, its state allows no checkpoints."""

    class Shop(Replicated):
        TITLE = title
        bookings: list[Booking]
        by_fee: dict[int, int]

        @command
        def book(self, place: str) -> None:
            cents = 1000 + fee * (place == "bookings.cents")
            self.bookings.append(Booking(cents, "open" if is_exact else Status.OPEN))
            if place == "calls":
                Context(self).after(600, self.book, str(fee))
            elif place == "order":
                self.by_fee = dict.fromkeys([fee, 350 - fee], 0)

        @query
        def all(self) -> list[int]:
            return [each.cents for each in self.bookings]

    return Shop


def booked(service, place="bookings.cents"):
    service.deploy(shop(100)).ask(1, "book", place)
    assert not service.advance(8).stop(*service.ids).files(1, ".checkpoint")
    return service


@pytest.mark.parametrize("is_exact", [False, True])
@pytest.mark.parametrize("place", ["bookings.cents", "calls", "order"])
@pytest.mark.parametrize("size", [1, 3])
def test_edit_is_refused_if_any_checksum_differs(size, place, is_exact):
    with Service(size) as service:
        booked(service, place)
        for _ in range(2):
            with pytest.raises(ReplayMismatch, match=place):
                service.deploy(shop(250, is_exact=is_exact), 1)
        assert len(service.deploy(shop(100)).seats()) == size


@pytest.mark.parametrize("is_exact", [False, True])
def test_edit_is_refused_by_a_note_of_the_earlier_release(is_exact, monkeypatch):
    encode = ChecksumEntry.encode
    monkeypatch.setattr(
        ChecksumEntry, "encode", lambda note, size: encode(msgspec.structs.replace(note, has_loss=None), size)
    )
    with Service(1) as service, pytest.raises(ReplayMismatch):
        booked(service).deploy(shop(250, is_exact=is_exact))


def test_refused_edit_can_be_accepted_and_restarts():
    with Service(1) as service:
        with pytest.raises(ReplayMismatch) as refusal:
            booked(service).deploy(shop(250))
        assert service.deploy(shop(250), accept_replay=refusal.value.index).seats() == [[1250]]
        assert service.advance(8).stop(1).deploy(shop(250), accept_replay=0).seats() == [[1250]]


@pytest.mark.parametrize("is_exact", [False, True])
def test_harmless_edit_starts(is_exact):
    with Service(1) as service:
        assert booked(service).deploy(shop(100, is_exact=is_exact, title="new")).seats() == [[1100]]
        assert not service.advance(8).events("diverged")


def test_rolling_upgrade_stops_at_the_first_node():
    with Service() as service:
        booked(service).deploy(shop(100), 1, 2).advance(3)
        with pytest.raises(ReplayMismatch):
            service.deploy(shop(250), 3)
        assert service.seats() == [[1100]] * 2


class Berlin(tzinfo):
    """Like a `ZoneInfo`, it has no offset without a date."""

    def utcoffset(self, _):
        return None

    def __repr__(self):
        return "Berlin()"


class Noted:
    __slots__ = ("note",)


@dataclass(slots=True)
class Ticket(Noted):
    number: int = 0


@dataclass
class Cart:
    cents: int = 1

    @cached_property
    def total(self):
        return self.cents


def noted_ticket():
    ticket = Ticket()
    ticket.note = "paid"
    return ticket


def cached_cart(cents):
    cart = Cart()
    assert cart.total == 1
    cart.cents = cents
    return cart


HOUR = timedelta(hours=1)
CHANGED = {
    "zone": (time, lambda: time(9, tzinfo=Berlin())),
    "fold": (datetime, lambda: datetime.combine(date(2026, 10, 25), time(2, 30, fold=1))),
    "fold of a time": (time, lambda: time(2, 30, fold=1)),
    "name": (datetime, lambda: datetime(2026, 1, 1, tzinfo=timezone(HOUR, "CET"))),
    "name of a time": (time, lambda: time(9, tzinfo=timezone(timedelta(0), "GMT"))),
    "fold in Any": (Any, lambda: datetime.combine(date(2026, 10, 25), time(2, 30, fold=1))),
    "fold of an offset": (datetime, lambda: datetime(2026, 10, 25, fold=1, tzinfo=UTC)),
    "note": (Ticket, noted_ticket),
    "total": (Cart, lambda: cached_cart(2)),
}
HARMLESS = {"name", "name of a time", "fold of an offset", "total"}
KEPT = [
    (time, time(9)),
    (time, time(9, tzinfo=timezone(HOUR))),
    (datetime, datetime(2026, 1, 1, tzinfo=UTC)),
    (datetime, datetime(2026, 1, 1, tzinfo=timezone(HOUR))),
    (Ticket, Ticket()),
    (Cart, Cart()),
    (Cart, cached_cart(1)),
]


def scanned(container, hint, value):
    capture = Objects([holder(it=CONTAINERS[container][0](hint, value))]).capture().verify_all()
    assert not capture.losses
    return capture.changes


@pytest.mark.parametrize("container", sorted(CONTAINERS.keys() - {"model"}))
def test_only_details_that_a_restore_drops_are_found(container):
    for name, (hint, make) in CHANGED.items():
        (change,) = scanned(container, hint, make())
        assert name.split()[0] in change
    for hint, value in KEPT:
        assert not scanned(container, hint, value)


def keeper(hint, name):
    class Keeper(Replicated):
        values: list[hint]

        @command
        def add(self) -> None:
            self.values.append(CHANGED[name][1]())

    return Keeper


def details(value):
    return repr(value), getattr(value, "note", None), getattr(value, "total", None)


@pytest.mark.parametrize("name", CHANGED)
def test_snapshot_that_would_drop_a_detail_fails_unless_that_is_no_data(name):
    with Service(1) as service:
        service.deploy(keeper(CHANGED[name][0], name)).ask(1, "add")
        with nullcontext() if name in HARMLESS else pytest.raises(SnapshotFailed, match=name.split()[0]):
            service.call(lambda node: node.snapshot(), at=1)
        assert bool(service.status(1).faults) == (name not in HARMLESS)


@dataclass
class PrivateLock:
    def __post_init__(self):
        self._lock = Lock()


@dataclass
class CachedLock:
    @cached_property
    def _lock(self):
        return Lock()


@pytest.mark.parametrize("kind", [PrivateLock, CachedLock])
def test_private_attribute_of_a_record_fails_a_snapshot_unless_it_is_a_cached_property(kind):
    class Keeper(Replicated):
        values: list[kind]

        @command
        def add(self) -> None:
            self.values.append(value := kind())
            assert not value._lock.locked()

    with Service(1) as service:
        service.deploy(Keeper).ask(1, "add")
        with nullcontext() if kind is CachedLock else pytest.raises(SnapshotFailed, match="_lock"):
            service.call(lambda node: node.snapshot(), at=1)


@pytest.mark.parametrize("wait_s", [0, 8])
@pytest.mark.parametrize("name", CHANGED)
def test_dropped_detail_is_reported_and_survives_a_restart(name, wait_s, monkeypatch):
    # Without this, the start would execute the log anyway, because of the table above.
    monkeypatch.setattr("totora.classes.node.user_code.completeness.Completeness.holds", lambda _: True)
    hint, make = CHANGED[name]
    with Service(1) as service:
        service.deploy(keeper(hint, name)).ask(1, "add")
        if wait_s:
            assert name.split()[0] in service.advance(wait_s).status(1).why
            assert service.files(1, ".checkpoint")
        assert service.stop(1).files(1, ".checkpoint")
        (event,) = service.events("not_restorable")
        assert "Keeper.values[...]" in event["cause"]
        (value,) = service.deploy(keeper(hint, name)).objects[1].values
        assert details(value) == details(make())


def test_value_that_messagepack_lacks_is_saved():
    class Bookings(Replicated):
        names: dict[str, int]

        @command
        def book(self, body: str) -> None:
            self.names.update(json.loads(body))

        @query
        def all(self) -> str:
            return json.dumps(self.names)

    body = json.dumps({"\ud83d": 2**64})
    with Service() as service:
        service.deploy(Bookings).ask(1, "book", body)
        service.advance(12)
        service.call(lambda node: node.snapshot(), at=1)
        assert not service.events("checkpoint_failed")
        assert service.stop(1).deploy(Bookings, 1).advance(8).seats() == [body] * 3
        assert not service.events("diverged")
