"""A part of a node is called after each slice while it has work, and the simulator notices one that has not registered."""

from __future__ import annotations

import pytest

from tests import probe
from totora import Context, Table, Transactional, command
from totora.aio.server.observers import Observer, Observers
from totora.aio.server.timer_runner import TimerRunner
from totora.core.rules import RULES
from totora.core.version_numbers import library_of
from totora.sim import Cluster
from totora.sim.checks.waiting import REGISTERED, check_observers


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


def test_timer_without_a_registration_is_noticed(cluster):
    reminders = cluster.attach(Reminders())
    runtime = probe.runtime(cluster.host(1).running)
    (runner,) = (each for each in runtime.observers if isinstance(each, TimerRunner))
    cluster.call(lambda _: reminders.note("now"))
    assert not runner.is_registered
    cluster.call(lambda _: reminders.note_later("later"))
    cluster.advance(0.1)
    check_observers(runtime)
    runner.is_registered = False
    with pytest.raises(AssertionError, match=REGISTERED):
        check_observers(runtime)


def test_leader_records_rules_that_a_later_command_needs(cluster):
    reminders = cluster.attach(Reminders())
    context = probe.runtime(cluster.host(1).running).machine.context
    cluster.call(lambda _: reminders.note("first"))
    cluster.advance(0.1)
    assert library_of(context.raft.log.summary.machine_version) < RULES
    context.local.group.depend_on(RULES)
    cluster.call(lambda _: reminders.note("second"))
    cluster.advance(0.1)
    assert library_of(context.raft.log.summary.machine_version) == RULES
