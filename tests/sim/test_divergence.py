"""Tests what follows if running replicas differ."""

from itertools import count, product

import msgspec
import pytest

from tests.levels import by_level
from tests.sim.bookings import Service, release
from totora import RepairFailed, Unavailable
from totora.aio.server.verdict import decide
from totora.core.configuration import Configuration, Member
from totora.core.messages import StateReport, StateView
from totora.machines.objects import Objects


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


def test_wrong_snapshot_is_not_passed_on():
    with Service() as service:
        service.deploy(release(), 2, 3).deploy(release(), 1, skew=1).ask(2, "book", 8)
        service.advance(8).stop(3)
        for _ in range(2):
            service.ask(2, "reserve", 11)
            service.advance(0.5).call(lambda node: node.snapshot(), at=1)
        runtime, answers = service.host(1).running._runtime, []
        runtime.requests.read_piece(runtime._engine.raft.snapshot, 0, 10, answers.append)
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


@pytest.mark.parametrize("seed", range(by_level(quick=1, ci=6)))
def test_faults_and_harmless_releases_cause_no_alarm(seed):
    """Each start is another program with the same behaviour."""
    limits = count(10)
    with Service(seed=seed) as service:
        service.world.machine = lambda: Objects([release(next(limits))()])
        service.start()

        def book(node):
            return node.apply(node._codec.decode(msgspec.msgpack.encode(("Bookings.book", 1))))

        service.chaos(30, work=lambda: service.call(book), every=0.5)
        service.advance(8)
        assert service.call(book) > 1
        assert not service.events("diverged")
        assert not any(service.status(id).verifying for id in service.running)
