"""An error of `pass_time` or `next_deadline`, and a deadline that stays due, are reported while they last."""

import pytest

from totora import Replicated, command
from totora.raft.system.log_messages import message_of
from totora.sim import Cluster
from totora.sim.world import Host

pytestmark = pytest.mark.slow


class Hooks:
    """The command names the method that fails from then on, or is "due" for a deadline in the past."""

    def __init__(self) -> None:
        self.broken = ""

    def apply(self, broken: str) -> None:
        self.broken = broken

    def query(self, _: None) -> None: ...

    def pass_time(self, age_ns: int) -> None:
        if "pass_time" in self.broken:
            raise KeyError("ann")

    def next_deadline(self) -> int | None:
        if "next_deadline" in self.broken:
            raise KeyError("ann")
        return 0 if "due" in self.broken else None


class WithoutDeadline(Replicated):
    broken: str

    @command
    def set(self, broken: str) -> None:
        self.broken = broken

    pass_time = Hooks.pass_time


class WithDeadline(WithoutDeadline):
    next_deadline = Hooks.next_deadline


def sender(cluster, machine):
    cluster.start().leader()
    return cluster.apply if machine is Hooks else cluster.attach(machine()).set.wait


def faults(cluster):
    return [fault for id in cluster.ids for fault in cluster.status(id).faults]


def overdue_lines(cluster):
    return [
        message_of(event, fields)
        for _, _, event, fields in cluster.world.log
        if event == "deadline_stays_due"
    ]


@pytest.fixture
def traced(monkeypatch):
    """The node of each traceback in the log."""
    traced, log = [], Host._log

    def logging(self, level, event, fields):
        if fields.get("exc_info"):
            traced.append(self.id)
        log(self, level, event, fields)

    monkeypatch.setattr(Host, "_log", logging)
    return traced


@pytest.mark.parametrize(
    ("machine", "method"),
    [
        (Hooks, "pass_time"),
        (Hooks, "next_deadline"),
        (WithoutDeadline, "pass_time"),
        (WithDeadline, "next_deadline"),
    ],
)
def test_error_is_a_fault_until_a_command_removes_its_cause(machine, method, traced):
    with Cluster(3, machine=machine) as cluster:
        send = sender(cluster, machine)
        for episode in 1, 2:
            for _ in range(2):
                send(method)
                cluster.transfer()
                cluster.advance(65)
                assert faults(cluster)
                assert all(f"{method} raises KeyError" in fault for fault in faults(cluster))
            assert max(map(traced.count, cluster.ids)) == episode
            send("")
            assert faults(cluster.advance(3)) == [], "no further command is needed"
            with pytest.warns(RuntimeWarning, match=rf"(?s){method}.*line \d+.*KeyError: 'ann'") as warned:
                cluster.check().check()
            assert len(warned) == 1
        before = cluster.advance(60).status(1).last_index
        assert cluster.advance(20).status(1).last_index == before, "the cluster is idle again"


def test_failure_of_a_test_names_the_error():
    def failing():
        with Cluster(1, machine=Hooks) as cluster:
            cluster.start().apply("pass_time due")
            assert overdue_lines(cluster.advance(12)) == [], "the error explains the deadline"
            raise LookupError

    with pytest.raises(LookupError, match="pass_time has failed"):
        failing()


@pytest.mark.parametrize("machine", [Hooks, WithDeadline])
def test_deadline_that_stays_due_gets_one_line_and_no_fault(machine):
    with Cluster(1, machine=machine) as cluster:
        send = sender(cluster, machine)
        for _ in range(2):
            send("due")
            cluster.advance(9)
            send("")
        assert overdue_lines(cluster) == []
        send("due")
        (line,) = overdue_lines(cluster.advance(11))
        assert "nanoseconds" in line
        assert (overdue_lines(cluster.advance(65)), faults(cluster)) == ([line], [])


def test_deadline_in_seconds_is_noticed_although_it_moves():
    class Seconds(Hooks):
        age_s = 0

        def pass_time(self, age_ns: int) -> None:
            self.age_s = age_ns / 1e9

        def next_deadline(self):
            return self.age_s + 5

    with Cluster(1, machine=Seconds) as cluster:
        assert len(overdue_lines(cluster.start().advance(12))) == 1


def test_another_error_is_reported_at_once(traced):
    class Two(Hooks):
        def pass_time(self, age_ns: int) -> None:
            if self.broken:
                raise {"KeyError": KeyError, "ValueError": ValueError}[self.broken]

    with Cluster(1, machine=Two) as cluster:
        cluster.start()
        for name in "KeyError", "ValueError":
            cluster.apply(name)
            cluster.apply(name)
            with pytest.warns(RuntimeWarning, match=name):
                cluster.advance(3).check()
        assert traced == [1, 1]
