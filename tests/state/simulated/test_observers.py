"""A part of a node is called after each slice while it has work, and the simulator notices one that has not registered."""

import pytest

from tests.machinery import probe
from tests.machinery.simulated.releases import later_release
from totora import ConfigurationError, Context, Table, Transactional, command
from totora.classes.node.timers.timer_runner import TimerRunner
from totora.classes.program.versions import Versions
from totora.machines import Objects
from totora.rules import RULES
from totora.sim import Cluster
from totora.sim.checks.waiting import REGISTERED, check_observers
from totora.state.apply.timekeeping import Timekeeper
from totora.state.observers import Observer, Observers
from totora.version_numbers import library_of, library_version


class Part(Observer):
    def __init__(self, name, called):
        self.name = name
        self.called = called
        self.jobs = 0

    @property
    def has_work(self):
        return self.jobs > 0

    def applied(self, index):
        self.called.append((index, self.name))
        self.jobs = max(0, self.jobs - 1)

    def stop(self):
        self.jobs = 0


def test_parts_are_called_in_their_order_until_their_work_ends():
    called = []
    first = Part("first", called)
    second = Part("second", called)
    observers = Observers()
    observers.add([first, second])
    observers.applied(1)
    observers.applied(2)
    second.jobs = 2
    second.register()
    first.register()
    for index in 3, 4, 5:
        observers.applied(index)
    assert called == [(1, "first"), (1, "second"), (3, "first"), (3, "second"), (4, "second")]


class Reminders(Transactional):
    texts: Table[int, str]

    @command
    def note(self, text: str) -> None:
        self.texts[len(self.texts)] = text

    @command
    def note_later(self, text: str) -> None:
        Context(self).after(3600, self.note, text)


@pytest.fixture
def cluster():
    with Cluster(1, machine=Reminders) as cluster:
        cluster.start().leader()
        yield cluster


@pytest.mark.slow
def test_timer_without_a_registration_is_noticed(cluster):
    reminders = cluster.attach(Reminders())
    runtime = probe.runtime(cluster.host(1).running)
    (runner,) = (each for each in runtime.state.observers if isinstance(each, TimerRunner))
    cluster.call(lambda _: reminders.note("now"))
    assert not runner.is_registered
    cluster.call(lambda _: reminders.note_later("later"))
    cluster.advance(0.1)
    check_observers(runtime)
    runner.is_registered = False
    with pytest.raises(AssertionError, match=REGISTERED):
        check_observers(runtime)


@pytest.mark.slow
def test_leader_records_the_latest_rules_when_its_state_comes_to_need_them(monkeypatch):
    """From then on, the node cannot go back to a release that lacks them."""
    needs = Versions._needs
    is_needed = False

    def with_latest_rules(versions):
        yield from needs(versions)
        yield library_version(RULES + 1), is_needed

    monkeypatch.setattr(Versions, "_needs", with_latest_rules)
    with Cluster(1, machine=Reminders) as cluster:
        with later_release():
            cluster.start().leader()
            reminders = cluster.attach(Reminders())
            log = probe.runtime(cluster.host(1).running).state.machine.context.raft.log
            cluster.call(lambda _: reminders.note("first"))
            cluster.advance(0.1)
            assert library_of(log.summary.machine_version) <= RULES
            is_needed = True
            cluster.call(lambda _: reminders.note("second"))
            cluster.advance(0.1)
            assert library_of(log.summary.machine_version) == RULES + 1
        with pytest.raises(ConfigurationError, match="upgrade totora here"):
            cluster.restart()


def timekeeper_of(runtime):
    (timekeeper,) = (each for each in runtime.state.observers if isinstance(each, Timekeeper))
    return timekeeper


def test_deadline_is_noticed_although_the_timekeeper_expects_none(cluster, monkeypatch):
    runtime = probe.runtime(cluster.host(1).running)
    cluster.advance(0.1)
    check_observers(runtime)
    monkeypatch.setattr(Objects, "next_deadline", lambda _: 1)
    assert not timekeeper_of(runtime).has_work
    with pytest.raises(AssertionError, match=f"{REGISTERED}: Timekeeper"):
        check_observers(runtime)


@pytest.mark.slow
def test_kept_queue_registers_the_timekeeper(cluster):
    """A new leader may apply the entry that adds the queue after it has found nothing that can expire."""
    runtime = probe.runtime(cluster.host(1).running)
    timekeeper = timekeeper_of(runtime)
    cluster.advance(0.1)
    assert not timekeeper.is_registered
    runtime.state.machine.context.local.objects.program.kept._keep(["mails"])
    assert timekeeper.is_registered
    assert timekeeper.has_work


@pytest.mark.slow
def test_idle_leader_reaches_the_deadline_of_a_subclass_of_objects():
    deadline_ns = 5_000_000_000

    class Expiring(Objects):
        def next_deadline(self):
            return deadline_ns

    with Cluster(1, machine=lambda: Expiring([Reminders()])) as cluster:
        cluster.start().leader()
        time = probe.runtime(cluster.host(1).running).state.machine.context.local.time
        cluster.expect(lambda: time.age_ns >= deadline_ns, "the log reaches the deadline", within=10)
