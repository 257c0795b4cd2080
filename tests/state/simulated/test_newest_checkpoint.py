"""Tests that no replay overrules the newest checkpoint."""

from dataclasses import dataclass, make_dataclass

import pytest

from tests.classes.upgrades.bookings import Service
from totora import Context, ReplayMismatch, Replicated, command, query
from totora.sim.env.gate import spend_command_time
from totora.state.replica.evidence.skipped import SkippedCheckpoint
from totora.state.replica.repairing.repair import Repair

pytestmark = pytest.mark.slow


def shop(fee, *, has_new_field=False):
    """A release with this fee. One without the new field cannot read the checkpoints of one with it."""
    booking = make_dataclass("Booking", [("cents", int), *[("fee", int, 0)] * has_new_field])

    class Shop(Replicated):
        bookings: list[booking]

        @command
        def book(self, cents: int) -> None:
            self.bookings.append(booking(cents + fee, *[fee] * has_new_field))

        @command
        def order(self, cents: int) -> None:
            self.book.direct(-fee)
            Context(self).after(60, self.book, cents + fee)

        @query
        def all(self) -> list[int]:
            return [each.cents for each in self.bookings]

    return Shop


def upgraded(service, method, wait_s, fee=250):
    service.deploy(shop(100)).ask(1, "book", 1000)
    service.stop(*service.ids).deploy(shop(fee, has_new_field=True)).ask(1, method, 1000)
    return service.advance(wait_s).stop(*service.ids)


@pytest.mark.parametrize("wait_s", [0, 8])
@pytest.mark.parametrize(("method", "place"), [("book", "Shop.bookings.cents"), ("order", "calls")])
@pytest.mark.parametrize("size", [1, 3])
def test_going_back_is_refused_if_it_changes_data(size, method, place, wait_s):
    with Service(size) as service:
        upgraded(service, method, wait_s)
        for _ in range(2):
            with pytest.raises(ReplayMismatch, match=place):
                service.deploy(shop(100), 1)
        expected = [1100, 1250 if method == "book" else 0]
        assert service.deploy(shop(250, has_new_field=True)).seats() == [expected] * size


@pytest.mark.parametrize("wait_s", [0.3, 8])
def test_going_back_stays_refused_while_the_members_run(wait_s):
    """In an idle cluster, the checkpoint that a member supplies has the index, and so the name, of the newest one."""
    with Service() as service:
        upgraded(service, "book", 0).deploy(shop(250, has_new_field=True)).ask(1, "book", 1000)
        id = min(service.advance(wait_s).others(service.leader()))
        service.stop(id)
        for _ in range(3):
            with pytest.raises(ReplayMismatch, match="accept_replay"):
                service.deploy(shop(100), id)
        assert service.deploy(shop(250, has_new_field=True), id).seats() == [[1100, 1250, 1250]] * 3


def test_download_cannot_interrupt_the_comparison_with_the_newest_checkpoint(monkeypatch):
    """A note casts doubt on a long replay. With a large state, a member's checkpoint may arrive during the comparison."""

    def slow(fee, **options):
        class Shop(shop(fee, **options)):
            @command
            def work(self) -> None:
                spend_command_time()

        return Shop

    def compare_after_downloads(*arguments):
        monkeypatch.undo()
        for download in downloads:
            Repair.downloaded(*download)
        SkippedCheckpoint._compute(*arguments)

    with Service() as service:
        service.deploy(slow(100)).ask(1, "book", 1000)
        service.stop(*service.ids).deploy(slow(250, has_new_field=True)).ask(1, "order", 1000)
        service.advance(8)
        for _ in range(60):
            service.ask(1, "work")
        id, downloads = min(service.advance(0.3).others(service.leader())), []
        service.stop(id).host(id).command_ns = 60_000_000
        monkeypatch.setattr(Repair, "downloaded", lambda *arguments: downloads.append(arguments))
        monkeypatch.setattr(SkippedCheckpoint, "_compute", compare_after_downloads)
        with pytest.raises(ReplayMismatch, match="calls"):
            service.deploy(slow(100), id)


def test_reported_difference_does_not_hide_that_from_the_newest_checkpoint(monkeypatch):
    with Service(1) as service:
        upgraded(service, "book", 0)
        monkeypatch.setattr("totora.state.replica.replica.restore_difference", lambda _: "it differs")
        with pytest.raises(ReplayMismatch, match="cents"):
            service.deploy(shop(100))


def test_going_back_reports_the_fields_that_it_drops():
    with Service(1) as service:
        upgraded(service, "book", 0, fee=100).deploy(shop(100)).advance(8)
        (warning,) = service.events("fields_dropped")
        assert warning["names"] == "Shop.bookings.fee"


@pytest.mark.parametrize("method", ["book", "order"])
def test_going_back_continues_if_the_replay_agrees(method):
    with Service(1) as service:
        upgraded(service, method, 8, fee=100).deploy(shop(100)).advance(8)
        assert len(service.ask(1, "all")) == 2
        assert not service.events("diverged")


def test_going_back_can_accept_the_difference():
    with Service(1) as service:
        with pytest.raises(ReplayMismatch) as refusal:
            upgraded(service, "book", 8).deploy(shop(100))
        assert service.deploy(shop(100), accept_replay=refusal.value.index).seats() == [[1100, 1100]]
        assert service.stop(1).deploy(shop(100), accept_replay=0).seats() == [[1100, 1100]]


def test_node_that_goes_back_alone_keeps_the_state_of_the_others():
    with Service() as service:
        service.deploy(shop(100)).ask(1, "book", 1000)
        service.advance(8).stop(3).deploy(shop(250, has_new_field=True), 3).ask(3, "book", 1000)
        assert service.stop(3).deploy(shop(100), 3).seats() == [[1100, 1100]] * 3
        assert [service.advance(3).status(id).diverged for id in service.ids] == [None] * 3


@dataclass
class Price:
    cents: int


class Orders(Replicated):
    """A start executes its log again, because it has `prepare()`. Its host has a `skew`."""

    charged: list[int]
    by_name: dict[str, int]
    amounts: list[float]
    prices: list[Price]
    ids: set[int]
    skew = 0

    def prepare(self):
        self.calls = 0

    @command
    def charge(self, cents: int) -> None:
        self.charged.append(cents)

    @command
    def use(self, place: str) -> None:
        self.calls += 1
        if place == "timer":
            Context(self).after(5, self.charge, 1 + self.skew)
        elif place == "order":
            self.by_name = dict.fromkeys("ba" if self.skew else "ab", 0)
        elif place == "zero":
            self.amounts.append(-0.0 if self.skew else 0.0)
        elif place == "sharing":
            self.prices = [Price(1)] * 2 if self.skew else [Price(1), Price(1)]
        else:  # These numbers collide, so the order of the set is that of their insertion.
            self.ids = set([8, 0] if self.skew else [0, 8])

    @query
    def all(self) -> str:
        return repr((self.charged, self.by_name, self.amounts, len(set(map(id, self.prices)))))


@pytest.mark.parametrize("place", ["timer", "order", "zero", "sharing"])
def test_checkpoint_outranks_a_replay_that_differs_where_replicas_may(place):
    states = []
    for skew in 0, 1:
        with Service(1) as service:
            service.deploy(Orders).ask(1, "use", place)
            states.append(service.stop(1).deploy(Orders, skew=skew).advance(8).seats())
            assert service.events("replaying")
            assert not service.events("diverged")
    assert states[0] == states[1]


def test_replay_is_kept_if_only_the_order_of_a_set_differs():
    """Each process has another hash seed. A restore would lose the data outside the state."""
    with Service(1) as service:
        service.deploy(Orders).ask(1, "use", "set")
        assert service.stop(1).deploy(Orders, skew=1).objects[1].calls == 1


def test_replay_that_differs_does_not_start_if_the_checkpoint_cannot_be_restored():
    class Failing(Orders):
        def prepare(self):
            if self.charged:
                raise RuntimeError("it cannot be restored")
            self.calls = 0

    with Service(1) as service:
        service.deploy(Failing).ask(1, "use", "timer")
        service.ask(1, "charge", 1)
        with pytest.raises(RuntimeError, match="cannot be restored"):
            service.stop(1).deploy(Failing, skew=1)
