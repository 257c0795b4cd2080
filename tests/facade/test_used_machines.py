"""A machine in memory that a second node gets is refused, because it would execute commands twice."""

import gc
import weakref
from dataclasses import dataclass, field

import msgspec
import pytest

from totora import ConfigurationError, Node, SqliteMachine
from totora.sim import Cluster

NODES = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002"}


class Methods:
    __slots__ = ()

    def apply(self, amount: int) -> None: ...

    def query(self, _: None) -> int: ...


class Plain(Methods):
    def __init__(self, state=None):
        self.state = state


class Equal(Methods, dict):
    """It is false, unhashable, and equal to every other one."""

    def __init__(self, state=None):
        self.state = state


@dataclass(slots=True)
class WithSlots(Methods):
    state: object = field(default=None)


class Record(msgspec.Struct, Methods):
    state: object = None


KINDS = pytest.mark.parametrize("kind", [Plain, Equal, WithSlots, Record])


@pytest.mark.slow
@KINDS
@pytest.mark.parametrize("id", [1, 2], ids=["restart", "peer"])
def test_second_node_is_refused(kind, id):
    machine = kind()
    Node(1, NODES, machine=machine, data_dir=":memory:")
    gc.collect(0)
    with pytest.raises(ConfigurationError, match=f"another node already got this {kind.__name__}"):
        Node(id, NODES, machine=machine, data_dir=":memory:")


def test_simulator_refuses_one_machine_for_all_nodes():
    machine = Plain()
    with (
        pytest.raises(ConfigurationError, match="give each node a new Plain"),
        Cluster(3, machine=lambda: machine) as cluster,
    ):
        cluster.start()


@pytest.mark.slow
@KINDS
def test_new_machines_are_accepted_and_are_freed(kind):
    states = weakref.WeakSet()
    for _ in range(5):
        states.add(state := Plain())
        Node(1, NODES, machine=kind(state), data_dir=":memory:")
    del state
    gc.collect()
    assert not states


def test_refused_node_has_not_got_its_machine():
    machine = Plain()
    with pytest.raises(ConfigurationError):
        Node(3, NODES, machine=machine, data_dir=":memory:")
    Node(1, NODES, machine=machine, data_dir=":memory:")


def test_machine_on_disk_may_be_used_again():
    class Stored(Methods, SqliteMachine):
        pass

    machine = Stored()
    for _ in range(2):
        Node(1, NODES, machine=machine, data_dir=":memory:")
