"""A node goes on while its threads decode the arguments of timers and queries."""

import threading
from dataclasses import dataclass

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from totora import Client, Context, InvalidRequest, Node, Settings, Transactional, command, query
from totora.classes.store.tasks import Task, as_task
from totora.classes.transactions.running import running_here
from totora.sim import Cluster
from totora.state.machine.steps import STEP_ITEMS, Unfinished, advance, finish

pytestmark = pytest.mark.slow


class Gate:
    """Holds or rejects the decoding of a `Target` while `is_armed`."""

    def __init__(self):
        self.is_armed = False
        self.reached = threading.Event()
        self.opened = threading.Event()


@pytest.fixture
def gate():
    Target.gate = gate = Gate()
    yield gate
    gate.opened.set()


@dataclass
class Target:
    host: str

    def __post_init__(self):
        if not self.gate.is_armed:
            return
        if self.host == "slow":
            self.gate.reached.set()
            self.gate.opened.wait(HANG_S)
        if self.host == "invalid":
            raise ValueError("no such host")


class Hooks(Transactional):
    sent: list[str]

    @command
    def plan(self, hosts: list[str]) -> None:
        for host in hosts:
            Context(self).after(0, self.send, Target(host))
        Target.gate.is_armed = True

    @command
    def send(self, target: Target) -> None:
        self.sent.append(target.host)

    @query
    def hosts(self) -> list[str]:
        return self.sent

    @query
    def was_sent(self, target: Target) -> bool:
        return target.host in self.sent


def node_of(hooks, nodes=None, **settings):
    settings = Settings(request_timeout_s=HANG_S, **settings)
    return Node(1, nodes or free_addresses(1), objects=[hooks], settings=settings, data_dir=":memory:")


def test_calls_continue_during_the_check_of_a_timer(gate):
    hooks = Hooks()
    with node_of(hooks):
        hooks.plan.wait(["slow", "invalid", "last"])
        assert gate.reached.wait(HANG_S)
        hooks.send.wait(Target("direct"))
        assert hooks.hosts.wait() == ["direct"]
        gate.opened.set()
        eventually_in_thread("the valid timers run", lambda: hooks.hosts.wait() == ["direct", "slow", "last"])


def test_endless_check_of_a_timer_does_not_stop_later_timers(gate):
    hooks = Hooks()
    with node_of(hooks, command_timeout_s=0.3):
        hooks.plan.wait(["slow", "last"])
        eventually_in_thread("the later timer runs", lambda: hooks.hosts.wait() == ["last"])
        gate.opened.set()


def test_timers_run_although_more_become_due_during_each_check(gate, monkeypatch):
    with Cluster(machine=Hooks) as cluster:
        hooks = cluster.start().settle().attach(Hooks())
        monkeypatch.setattr(cluster.host(cluster.leader())._calls, "_duration_ns", lambda: 20_000_000)
        monkeypatch.setattr(Context, "after", _spread(Context.after))
        hooks.plan.wait([str(number) for number in range(100)])
        cluster.advance(0.5)
        assert 0 < len(hooks.hosts.wait()) < 100


def _spread(after):
    return lambda context, _, send, target: after(context, int(target.host) / 100, send, target)


def test_invalid_argument_of_a_query_is_refused(gate):
    nodes = free_addresses(1)
    hooks = Hooks()
    with node_of(Hooks(), nodes), Client(nodes, objects=[hooks]):
        assert not hooks.was_sent.wait(Target("valid"))
        target = Target("invalid")
        Target.gate = OnlyInQueries()
        with pytest.raises(InvalidRequest, match=r"not a query of the state machine.*no such host"):
            hooks.was_sent.wait(target)


class OnlyInQueries:
    """The client checks the argument too, and only the node is to reject it."""

    @property
    def is_armed(self):
        return running_here() is not None


def test_task_runs_once_whoever_runs_it():
    runs = []
    assert finish(as_task("inline", int, lambda: runs.append(1) or 5)) == 5

    steps = as_task("outside", int, lambda: runs.append(2) or 1 / 0)
    assert next(steps) == STEP_ITEMS
    with pytest.raises(Unfinished) as unfinished:
        advance(steps)
    assert type(unfinished.value.last) is Task
    unfinished.value.last.run()
    with pytest.raises(ZeroDivisionError):
        finish(steps)
    assert runs == [1, 2]
