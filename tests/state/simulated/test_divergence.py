"""Tests what follows if running replicas differ."""

from itertools import count, product

import msgspec
import pytest

from tests.classes.upgrades.bookings import Extra, Service, release
from tests.machinery import probe
from tests.machinery.marks import marked
from totora import RepairFailed, ReplayMismatch, Replicated, Unavailable, command, migration
from totora.classes.objects import Objects
from totora.objects import Dict
from totora.raft.core.configuration import Configuration, Member
from totora.raft.core.messages import StateReport, StateView
from totora.state.replica import catching_up
from totora.state.replica.repairing.verdict import decide

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("method", "leads", "transport"),
    [("book", True, "tcp"), ("reserve", True, "udp"), ("reserve", False, "tcp")],
)
def test_minority_is_quarantined_until_it_is_repaired(method, leads, transport):
    with Service() as service:
        service.host(1 if leads else 2).priority = 10
        service.deploy(release(), 2, 3, transport=transport).deploy(release(), 1, skew=1)
        service.expect(lambda: service.role(1 if leads else 2) == "leader", "the priority decides")
        service.ask(2, method, 8)
        service.advance(8)
        assert [service.status(id).quarantined for id in service.ids] == [True, False, False]
        assert [service.status(id).diverged for id in (2, 3)] == [None, None]
        assert service.leader() != 1
        term = service.status(2).term
        assert service.advance(12).status(2).term == term, "its priority does not count"

        service.kill(1).deploy(release(), 1)
        for call in ("all",), ("book", 1):
            with pytest.raises(Unavailable, match=rf"Bookings\.{method}.*totora repair --id 1"):
                service.ask(1, *call)
        assert service.settle().stop(3).ask(2, "book", 1) == 9, "it still votes"

        done = service.call(lambda node: node.repair(), at=1)
        assert done.copy.endswith(*service.files(1, ".replaced"))
        assert service.seats() == [[8, 1]] * 2
        assert service.kill(1).deploy(release(), 1).seats() == [[8, 1]] * 2


def test_node_that_has_only_some_results_of_a_wrong_leader_is_not_outvoted():
    """It has restored a state between two entries of one note, so its checksum equals that of no other node."""
    with Service(5) as service:
        service.host(1).priority = 10
        service.deploy(release(), 2, 3, 4, 5).deploy(release(), 1, skew=1)
        service.expect(lambda: service.role(1) == "leader", "the priority decides")
        service.ask(2, "book", 1)
        service.call(lambda node: node.repair(3), at=2)
        service.ask(2, "book", 2)
        service.advance(8)
        assert [service.status(id).quarantined for id in service.ids] == [True, False, False, False, False]


def test_without_a_majority_all_serve_and_report():
    with Service() as service:
        for id in service.ids:
            service.deploy(release(), id, skew=id)
        service.ask(1, "book", 0)
        assert service.advance(10).seats() == [[1], [2], [3]]
        assert all("no majority agrees" in service.status(id).diverged for id in service.ids)
        assert len(service.events("diverged")) == 3
        with pytest.raises(RepairFailed, match="name the member"):
            service.call(lambda node: node.repair(), at=2)
        for id in 2, 3:
            service.call(lambda node: node.repair(1), at=id)
        assert service.advance(1).seats() == [[1]] * 3
        assert [service.status(id).diverged for id in service.ids] == [None] * 3


def disputed(service):
    """Give each node its ID as its state, and wait for the alarm."""
    for id in service.ids:
        service.deploy(release(), id, skew=id)
    service.ask(1, "book", 0)
    return service.advance(10)


@pytest.mark.parametrize(("size", "limit", "pause_s"), [(3, 9, 0), (3, 9, 8), (3, 10, 0), (2, 9, 0)])
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_states_to_choose_from_survive_a_rolling_upgrade(size, limit, pause_s, end):
    with Service(size) as service:
        disputed(service)
        for id in service.ids:
            other = min(service.others(id))
            service.ask(other, "book", 20)
            getattr(service, end)(id)
            if size > 2:
                service.ask(other, "book", 20)
            service.deploy(release(limit), id).advance(pause_s).ask(id, "all")
        assert service.advance(8).seats() == [[id] for id in service.ids]
        assert all("no majority agrees" in service.status(id).diverged for id in service.ids)
        for id in service.others(1):
            service.call(lambda node: node.repair(1), at=id)
        assert service.advance(8).seats() == [[1]] * size
        assert [service.status(id).diverged for id in service.ids] == [None] * size


@pytest.mark.parametrize("absent", [1, 2])
def test_replays_are_checked_again_after_a_state_was_chosen(absent):
    with Service() as service:
        disputed(service)
        for id in 2, 3:
            service.call(lambda node: node.repair(1), at=id)
        service.advance(3).stop(1, 2, 3).deploy(release()).settle().stop(absent).ask(3, "reserve", 8)
        service.advance(8).deploy(release(4), absent)
        assert service.advance(3).seats() == [[1, 8]] * 3


def test_accept_replay_does_not_cover_live_commands():
    with Service() as service:
        service.deploy(release(), 2, 3, accept_replay=10**12).deploy(release(), 1, skew=1)
        service.settle().ask(2, "book", 8)
        assert service.advance(8).status(1).quarantined


def test_accept_replay_does_not_let_one_node_keep_another_state():
    with Service() as service:
        service.deploy(release(), accept_replay=10**12).settle().stop(1).ask(2, "book", 8)
        service.advance(8).deploy(release(), 1, skew=1)
        assert service.advance(8).seats() == [[8]] * 3


@pytest.mark.parametrize("skew", [0, 1])
def test_states_are_compared_after_a_migration(skew):
    class Bookings(release()):
        @migration(2)
        def add_seat(self) -> None:
            self.seats.append(self.skew)

    with Service() as service:
        service.deploy(release()).ask(1, "book", 8)
        service.advance(8)
        for id in service.ids:
            service.stop(id).deploy(Bookings, id, skew=skew * id).advance(8)
        reports = [service.status(id).diverged for id in service.ids]
        if skew:
            assert all(
                "(a migration) leave other values in Bookings.seats" in (each or "") for each in reports
            )
        else:
            assert reports == [None] * 3


def test_replayed_migration_is_compared():
    def migrating(seats):
        class Bookings(release()):
            @migration(2)
            def add_seats(self) -> None:
                self.seats.append(seats)
                self.extra = Extra()  # There are no checkpoints from here on.

        return Bookings

    with Service() as service:
        service.deploy(release()).ask(1, "book", 8)
        service.advance(8).stop(1, 2, 3).deploy(first := migrating(100)).advance(15)
        assert service.stop(1, 2, 3).deploy(first).advance(8).seats() == [[8, 100]] * 3
        assert not service.events("diverged")
        assert service.stop(3).deploy(first, 3).seats() == [[8, 100]] * 3
        service.stop(1, 2, 3)
        with pytest.raises(ReplayMismatch, match=r"\(a migration\) leave other values in Bookings\.seats"):
            service.deploy(migrating(200))


def test_alarm_names_the_commands_of_the_differing_object_first():
    class Counter(Replicated):
        total: int
        skew = 0

        @command
        def add(self) -> None:
            self.total += self.skew

    with Service() as service:
        for id in service.ids:
            counter, others = Counter(), [Dict(int, name) for name in "abcdef"]
            counter.skew = int(id == 1)
            whole = Objects([counter, *others])
            service.world.machine = lambda whole=whole: whole
            whole.bind(service.start(id).host(id).running)
        for other in others:
            service.call(lambda _, other=other: other.put("key", 1), at=3)
        service.call(lambda _: counter.add(), at=3)
        assert "(Counter.add, a.put, b.put, c.put, d.put and 2 more)" in service.advance(8).status(1).diverged


def test_unmarked_edit_stops_a_rolling_upgrade():
    with Service() as service:
        service.deploy(release()).ask(1, "reserve", 1)
        service.stop(1).deploy(release(4), 1).settle().ask(2, "reserve", 8)
        assert service.advance(8).status(1).quarantined


def test_difference_is_found_if_all_restart_before_the_mark():
    with Service() as service:
        service.deploy(release(), 2, 3).deploy(release(4), 1).settle().ask(2, "reserve", 8)
        service.settle().stop(1, 2, 3).deploy(release(4))
        assert service.advance(8).status(1).quarantined


def test_quarantine_lasts_if_the_node_missed_commands():
    with Service() as service:
        service.deploy(release(), 2, 3).deploy(release(4), 1).settle().ask(2, "book", 8)
        service.advance(8).stop(1).ask(2, "book", 1)
        assert service.deploy(release(4), 1).advance(8).status(1).quarantined


def test_wrong_snapshot_is_not_passed_on(monkeypatch):
    monkeypatch.setattr(catching_up, "SPARE_SEGMENTS", 1 << 60)  # It has no space to keep the log for node 3.
    with Service() as service:
        service.deploy(release(), 2, 3).deploy(release(), 1, skew=1).ask(2, "book", 8)
        service.advance(8).stop(3)
        for _ in range(2):
            service.ask(2, "reserve", 11)
            service.advance(0.5).call(lambda node: node.snapshot(), at=1)
        node, answers = service.host(1).running, []
        probe.runtime(node).requests.read_piece(probe.raft(node).snapshot, 0, 10, answers.append)
        service.expect(lambda: answers, "it answers")
        assert "differs from a majority" in str(answers[0])
        service.call(lambda node: node.repair(), at=1)
        service.advance(1).transfer(1)
        assert service.deploy(release(), 3).ask(3, "all") == [8]
        assert service.events("snapshot_installed")


def test_majority_always_remains():
    """For all views that three members can have of three notes, at most one is outvoted."""
    ids = 1, 2, 3
    configuration = Configuration(tuple(Member(id, "host", id) for id in ids), frozenset(ids))
    reports = [
        StateReport(tuple(StateView(index, checksum, False) for index, checksum in enumerate(checksums)))
        for checksums in product((0, 1), repeat=3)
    ]
    for chosen in product(reports, repeat=3):
        verdicts = [decide(id, dict(zip(ids, chosen, strict=True)), configuration) for id in ids]
        assert sum(verdict.kind == "outvoted" for verdict in verdicts if verdict) == (len(set(chosen)) > 1)


@pytest.mark.parametrize("seed", marked(range(6), release_from=2))
def test_faults_and_harmless_releases_cause_no_alarm(seed):
    """Each start is another program with the same behaviour."""
    limits = count(10)
    with Service(seed=seed) as service:
        service.world.machine = lambda: Objects([release(next(limits))()])
        service.start()

        def book(node):
            return node.apply(probe.codec(node).decode(msgspec.msgpack.encode(("Bookings.book", 1))))

        service.chaos(30, work=lambda: service.call(book), every=0.5)
        service.advance(8)
        assert service.call(book) > 1
        assert not service.events("diverged")
        assert not any(service.status(id).verifying for id in service.running)
