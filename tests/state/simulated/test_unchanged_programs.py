"""Tests that checkpoints and comparisons do not harm programs that work without them."""

import sys
from collections import defaultdict
from configparser import ConfigParser
from dataclasses import dataclass
from itertools import count
from random import Random
from types import MappingProxyType, ModuleType
from typing import Any

import pytest

from tests.classes.upgrades.bookings import Service, release
from totora import Events, RepairFailed, Replicated, SnapshotFailed, command, query
from totora.classes.objects import Objects
from totora.classes.plain.unsaved import CALLS
from totora.raft.storage.audit import AuditFile
from totora.state.replica import replica

pytestmark = pytest.mark.slow


class Ledger:
    __module__ = "models"

    def __init__(self):
        self.total = 0


def tickets():
    """A new class, as in a new process. None of its data is annotated."""

    class Tickets(Replicated):
        sold = []  # noqa: RUF012 - the mistake under test

        def __init__(self):
            super().__init__()
            self.ids, self.chance, self.ledger, self.prizes = count(1), Random(1), Ledger(), 0

        @command
        def use(self, name: str) -> int:
            return self._change(name) if name else 0

        def _change(self, name):
            if name == "sold":
                self.sold.append(name)
                return len(self.sold)
            if name == "ledger":
                self.ledger.total += 1
                return self.ledger.total
            if name == "prizes":
                self.prizes += 1
                return self.prizes
            return next(self.ids) if name == "ids" else self.chance.getrandbits(32)

    return Tickets


@pytest.mark.parametrize(
    ("name", "calls_before"), [("sold", 0), ("ids", 0), ("chance", 0), ("ledger", 0), ("prizes", CALLS)]
)
def test_restart_keeps_data_without_an_annotation(name, calls_before):
    model = tickets()()
    with Service(1) as service:
        service.deploy(tickets())
        for argument in [""] * calls_before + [name]:
            assert service.ask(1, "use", argument) == model.use.direct(argument)
        assert service.stop(1).deploy(tickets()).ask(1, "use", name) == model.use.direct(name)
        assert f"Tickets.{name}" in service.events("not_restorable")[0]["cause"]


def test_snapshot_that_lacks_data_does_not_compact_the_log():
    """Only the comparison at the snapshot finds this change, because it follows the calls that a node watches."""
    model = tickets()()
    with Service(1) as service:
        service.deploy(tickets())
        for argument in [""] * CALLS + ["prizes"]:
            assert service.ask(1, "use", argument) == model.use.direct(argument)
        with pytest.raises(SnapshotFailed, match=r"Tickets\.prizes"):
            service.call(lambda node: node.snapshot(), at=1)
        assert any("its log grows" in each for each in service.status(1).faults)
        assert service.stop(1).deploy(tickets()).ask(1, "use", "prizes") == model.use.direct("prizes")


def test_settings_and_listeners_allow_checkpoints():
    class Bell(Replicated):
        def __init__(self):
            super().__init__()
            self.listeners, self.is_loud, self.visitors = [], False, []

        @command
        def ring(self) -> None:
            for listener in self.listeners:
                listener(self.is_loud)

    with Service(1) as service:
        service.deploy(Bell).ask(1, "ring")
        bell = service.objects[1]
        bell.listeners.append(lambda _: None)
        bell.visitors.append("Ann")
        bell.is_loud = True
        assert service.stop(1).files(1, ".checkpoint")


class Stock(Replicated):
    counts: dict[str, int]

    @command
    def add(self, sku: str) -> None:
        self.counts = self.counts or defaultdict(int)
        self.counts[sku] += 1

    @query
    def left(self, sku: str) -> int:
        return self.counts[sku]


class PreparedStock(Stock):
    def prepare(self):
        self.counts = defaultdict(lambda: 5, self.counts)

    @command
    def add(self, sku: str) -> None:
        self.counts[sku] += 1


@pytest.mark.parametrize("kind", [Stock, PreparedStock])
def test_reading_a_defaultdict_does_not_diverge(kind):
    with Service() as service:
        service.deploy(kind).ask(1, "add", "pear")
        service.ask(1, "left", "plum")
        assert not service.advance(8).events("diverged")


def test_defaultdict_without_defaults_is_compared():
    (stock := Stock()).add.direct("pear")
    assert "Stock.counts" in Objects([stock]).checksums()


def test_error_module_does_not_cause_divergence():
    def started_as(module):
        error = type("SoldOut", (LookupError,), {"__module__": module})

        class Shop(Replicated):
            @command
            def buy(self) -> None:
                raise error

        return Shop

    async def buy(_):
        with pytest.raises(LookupError):
            await service.objects[1].buy()

    with Service() as service:
        service.deploy(started_as("__main__"), 1, 2).deploy(started_as("shop"), 3).settle()
        service.call(buy, at=1)
        assert not service.advance(8).events("diverged")


def test_start_with_a_read_only_view_of_a_custom_mapping():
    settings = MappingProxyType(ConfigParser({"step": "2"})["DEFAULT"])

    class Steps(Replicated):
        @command
        def step(self) -> str:
            return settings["step"]

    with Service(1) as service:
        assert service.deploy(Steps).ask(1, "step") == "2"
        assert service.stop(1).deploy(Steps).events("replaying")


def test_restart_keeps_data_that_prepare_initializes():
    class Initialized(PreparedStock):
        def prepare(self):
            self.counts = defaultdict(int)

    with Service(1) as service:
        service.deploy(Initialized).ask(1, "add", "pear")
        assert service.stop(1).deploy(Initialized).ask(1, "left", "pear") == 1


def test_restart_with_a_failing_prepare():
    class Faulty(Stock):
        def prepare(self):
            self.total = sum(self.counts)

    with Service(1) as service:
        service.deploy(Faulty).ask(1, "add", "pear")
        assert service.stop(1).deploy(Faulty).ask(1, "left", "pear") == 1


PROGRAM = """
import functools, itertools, logging, msgspec, uuid, desk
from pytest import UsageError
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple, NewType
from totora import Events, Replicated, command
log, LIMITS, total, items, ids = logging.getLogger(), (1, 2), 0, [], itertools.count(1)
class Counter: n = calls = 0
class Area(Enum): STALLS = 1
class Row(NamedTuple): number: int = 0
@dataclass(frozen=True)
class Seat: area: Area; rows: list[Row] = field(default_factory=list)
def default(seen=[]): seen.append(0); return len(seen)
def make(n=0):
    def closure(): nonlocal n; n += 1; return n
    return closure
closure = make()
def noted(): noted.seen.append(0); return len(noted.seen)
noted.seen = []
PLANS, FIRST, ROOT, Id = dict(free=[1], paid=set()), Seat(Area.STALLS), uuid.UUID(int=1), NewType("Id", int)
def seats(): return next(ids)
@functools.cache
def cached(): return []
@dataclass
class Order: id: int = field(default_factory=ids.__next__)
class Ticket(msgspec.Struct): id: int = msgspec.field(default_factory=lambda: next(ids))
class Cart(msgspec.Struct): skus: list[int] = msgspec.field(default_factory=list[int])
class Hall(Enum):
    MAIN = [0]
    def __init__(self, _): self.sold, self.calls = [], 0
class Registry: get = staticmethod(cached)
calls = 0
class Desk(Replicated):
    seats: list[Seat]
    calls: int = 0
    sales = Events(Seat)
    def __init__(self): super().__init__(); self.step = 1
    @command
    def use(self) -> int: {}
"""
UNSAVED = [
    "global total; total += 1; return total",
    "items.append(0); return len(items)",
    "return next(ids)",
    "Counter.n += 1; return Counter.n",
    "setattr(Counter, 'n', Counter.n + 1); return Counter.n",
    "Counter.calls += 1; return Counter.calls",
    "PLANS['free'][0] += 1; return PLANS['free'][0] - 1",
    "FIRST.rows.append(0); return len(FIRST.rows)",
    "return noted()",
    "return default()",
    "return closure()",
    "cached().append(0); return len(cached())",
    "Registry.get().append(0); return len(Registry.get())",
    "return Order().id",
    "return Ticket().id",
    "Hall.MAIN.sold.append(0); return len(Hall.MAIN.sold)",
    "Hall.MAIN.value[0] += 1; return Hall.MAIN.value[0]",
    "Hall.MAIN.calls += 1; return Hall.MAIN.calls",
    "desk.calls += 1; return desk.calls",
    "self.seats.append(FIRST); return sum(each is FIRST for each in self.seats)",
]
SAVED = [
    "self.calls += Hall([0]) is Hall.MAIN; return self.calls + desk.calls + len(Cart().skus)",
    "self.calls += PLANS['free'][0] + len(FIRST.rows); return self.calls",
    "self.calls += ROOT.int; return Id(self.calls) or UsageError()",
    "self.sales.emit(Seat(Area.STALLS)); self.calls += 1; return self.calls",
    "self.calls += self.step; log.debug(LIMITS); return self.calls",
    "self.seats.append(Seat(Area.STALLS, [Row()])); return len(self.seats)",
]


@pytest.mark.parametrize("body", UNSAVED + SAVED)
def test_restart_replays_only_for_data_outside_the_state(body, monkeypatch):
    with Service(1) as service:
        for expected in 1, 2, 3:
            monkeypatch.setitem(sys.modules, "desk", module := ModuleType("desk"))
            exec(PROGRAM.format(body), vars(module))  # noqa: S102 - new globals, as in a new process
            assert service.deploy(module.Desk).ask(1, "use") == expected
            assert service.stop(1).files(1, ".checkpoint")
        assert bool(service.events("replaying")) == (body in UNSAVED)


def test_restart_replays_for_events_with_a_post_init():
    @dataclass
    class Sale:
        def __post_init__(self): ...

    class Desk(Replicated):
        sales = Events(Sale)

        @command
        def use(self) -> None: ...

    with Service(1) as service:
        service.deploy(Desk).ask(1, "use")
        assert service.stop(1).deploy(Desk).events("replaying")


def test_global_survives_a_restart_within_the_process(monkeypatch):
    body = "self.calls += 1; PLANS['paid'].update([1] * (self.calls == 1)); return len(PLANS['paid'])"
    with Service(1) as service:
        for _ in range(2):
            monkeypatch.setitem(sys.modules, "desk", module := ModuleType("desk"))
            exec(PROGRAM.format(body), vars(module))  # noqa: S102 - new globals, as in a new process
            for _ in range(2):
                assert service.deploy(module.Desk).ask(1, "use") == 1
                service.stop(1)


@pytest.mark.parametrize("error", [None, ValueError, RuntimeError])
def test_restart_with_a_post_init_that_reads_the_time(error):
    clock = [0]

    @dataclass
    class Offer:
        until: int = 0

        def __post_init__(self):
            if 0 < self.until < clock[0]:
                if error:
                    raise error
                self.until = 0

    class Offers(Replicated):
        offer: Offer | None = None

        @command
        def extend(self) -> int:
            self.offer = self.offer or Offer()
            self.offer.until += 5
            return self.offer.until

    with Service(1) as service:
        service.deploy(Offers).ask(1, "extend")
        service.stop(1)
        clock[0] = 7
        assert service.deploy(Offers).ask(1, "extend") == 10


@pytest.mark.parametrize("is_edited", [False, True])
def test_restart_from_a_snapshot_with_a_value_that_post_init_rejects(is_edited):
    today = [0]

    def program(title):
        @dataclass
        class Offer:
            until: int

            def __post_init__(self):
                if self.until < today[0]:
                    raise ValueError("it has expired")

        class Offers(Replicated):
            TITLE = title
            offers: list[Offer]

            @command
            def add(self, until: int) -> list[int]:
                self.offers.append(Offer(until))
                return [each.until for each in self.offers]

        return Offers

    with Service(1) as service:
        service.deploy(program("same")).ask(1, "add", 5)
        service.call(lambda node: node.snapshot(), at=1)
        today[0] = 7
        service.stop(1).deploy(program("edited" if is_edited else "same"))
        assert service.ask(1, "add", 9) == [5, 9]
        service.call(lambda node: node.snapshot(), at=1)
        assert len(service.events("snapshotted")) == 2
        assert not service.advance(8).events("diverged")


@pytest.mark.parametrize("skew", [1, 0.5, None, MemoryError])
def test_checkpoint_outranks_a_replay_in_another_environment(skew):
    class Bookings(release()):
        def prepare(self):
            self.is_prepared = True

        @command
        def book(self, seats: int) -> None:
            if self.skew is MemoryError:
                raise MemoryError
            self.reserve.direct(seats)

    with Service(1) as service:
        service.deploy(Bookings).ask(1, "book", 8)
        assert service.stop(1).deploy(Bookings, skew=skew).seats() == [[8]]
        assert service.events("replaying")


def with_limit(action, limit):
    """A program that enforces a limit from its environment, also during a restore."""
    environment = {"limit": limit}

    @dataclass
    class Booking:
        seats: int

        def __post_init__(self):
            if action == "clamp":
                self.seats = min(self.seats, environment["limit"])
            elif action == "raise" and self.seats > environment["limit"]:
                raise ValueError("too many seats")

    class Bookings(Replicated):
        bookings: list[Booking]

        def prepare(self):
            self.bookings = [each for each in self.bookings if each.seats <= environment["limit"]]

        @command
        def book(self, seats: int) -> None:
            self.bookings.append(Booking(seats))
            self.prepare()

        @query
        def all(self) -> list[int]:
            return [each.seats for each in self.bookings]

    return Bookings


@pytest.mark.parametrize("action", ["raise", "drop"])
def test_restart_keeps_what_the_program_now_rejects(action):
    with Service(1) as service:
        service.deploy(with_limit(action, 10)).ask(1, "book", 8)
        assert service.stop(1).deploy(with_limit(action, 5)).advance(8).seats() == [[8]]
        assert service.host(1).running.status().diverged is None


def test_restart_reports_a_state_that_it_cannot_restore():
    with Service(1) as service:
        service.deploy(with_limit("clamp", 10)).ask(1, "book", 8)
        assert service.stop(1).deploy(with_limit("clamp", 5)).advance(8).seats() != [[8]]
        assert "Bookings.bookings" in service.host(1).running.status().diverged
        assert service.stop(1).deploy(with_limit("clamp", 10)).seats() == [[8]]
        assert service.host(1).running.status().diverged is None


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize(("ids", "quarantined"), [([3], [3]), ([2, 3], [])])
def test_state_that_was_not_restored_has_no_vote(has_snapshot, ids, quarantined):
    with Service() as service:
        service.deploy(with_limit("clamp", 10)).ask(1, "book", 8)
        service.advance(8)
        for id in ids if has_snapshot else ():
            service.call(lambda node: node.snapshot(), at=id)
        for _ in range(2):  # The second start has only the stored report.
            for id in ids:
                service.stop(id)
            service.deploy(with_limit("clamp", 5), *ids).advance(8)
            statuses = {id: service.host(id).running.status() for id in service.ids}
            assert [id for id, status in statuses.items() if status.diverged] == ids
            assert [id for id, status in statuses.items() if status.quarantined] == quarantined
        for id in ids:
            service.stop(id).deploy(with_limit("clamp", 10), id).advance(3)
        assert service.seats() == [[8]] * 3


@pytest.mark.parametrize("stored", ["only the sentence, as in 0.8.0", "another sentence"])
def test_restart_knows_that_its_state_was_not_restored(stored, monkeypatch):
    update, describe = AuditFile.update, replica.restore_difference
    with Service() as service:
        service.deploy(with_limit("clamp", 10)).ask(1, "book", 8)
        with monkeypatch.context() as patch:
            if stored == "another sentence":
                patch.setattr(replica, "restore_difference", lambda local: describe(local) and "it differs")
            else:
                patch.setattr(
                    AuditFile, "update", lambda self, mismatch_cause=None, **rest: update(self, **rest)
                )
            service.advance(8).stop(2).stop(3).deploy(with_limit("clamp", 5), 2, 3).advance(8).stop(2)
        # Otherwise the one member with the original state would not be enough.
        service.deploy(with_limit("clamp", 10), 2).advance(3)
        assert service.objects[2].all.direct() == [8]


def test_automatic_repair_waits_for_room_for_the_replaced_state(monkeypatch):
    with Service() as service:
        service.deploy(with_limit("clamp", 10)).ask(1, "book", 8)
        for _ in range(3):
            service.advance(1).call(lambda node: node.repair(1), at=2)
        service.advance(8).stop(2).stop(3)
        monkeypatch.setattr("totora.state.replica.repairing.replaced.FILES_MAX", 3)
        service.deploy(with_limit("clamp", 5), 2, 3).advance(8).stop(2)
        host = service.deploy(with_limit("clamp", 10), 2).advance(3).host(2)
        assert "no room for another replaced state" in host.running.status().diverged
        host.disk.remove(service.files(2, ".replaced")[0])
        assert service.advance(10).objects[2].all.direct() == [8]


def test_failed_restore_undoes_the_repair():
    async def repair(node):
        with pytest.raises(RepairFailed, match=r"Bookings\.bookings"):
            await node.repair()

    with Service() as service:
        service.deploy(with_limit("clamp", 10), 1, 2).deploy(with_limit("clamp", 5), 3).advance(3)
        for seats in 1, 8:
            service.ask(1, "book", seats)
        service.advance(8).stop(3).deploy(with_limit("clamp", 5), 3).advance(3).call(repair, at=3)
        assert service.objects[3].all.direct() == [1, 5]
        assert service.stop(3).deploy(with_limit("clamp", 5), 3).host(3).running.status().quarantined


def test_installed_snapshot_is_compared():
    with Service() as service:
        service.deploy(with_limit("clamp", 10)).advance(3).stop(3)
        for _ in range(2):
            service.ask(1, "book", 8)
            service.advance(8)
            for id in 1, 2:
                service.call(lambda node: node.snapshot(), at=id)
        assert service.deploy(with_limit("clamp", 5), 3).advance(8).events("snapshot_installed")
        assert "cannot be restored" in service.host(3).running.status().diverged


def test_log_of_a_cycle_is_compacted():
    class Ring(Replicated):
        items: list[Any]

        @command
        def add(self, text: str) -> None:
            self.items += text, self.items

    with Service(1) as service:
        service.deploy(Ring, snapshot_bytes=2_000).ask(1, "add", "a" * 3_000)
        assert service.advance(1).stop(1).events("snapshotted")
