"""A node never ignores a method that a machine provides through `__getattr__`: it uses it, or refuses the machine."""

from functools import wraps

import pytest

from totora import ConfigurationError, Node
from totora.sim import Cluster
from totora.state.stored.data import StoredData
from totora.state.stored.hooks import HOOKS

IN_MEMORY = (
    "apply",
    "query",
    "snapshot",
    "restore",
    "pass_time",
    "next_deadline",
    "use_version",
    "skip_numbers",
)
STORED = ("apply", "query", "use_version", *HOOKS)
NOT_OPTIONAL = ("apply", "query", "applied_index")


def apply(self, command: int, index: int = 0) -> int:
    return command


def query(self, question: None) -> None:
    pass


def forwarding(names, name):
    """Return a class with all these methods, of which one comes only from `__getattr__`."""

    def forward(self, wanted):
        if wanted != name:
            raise AttributeError(wanted)
        return lambda *_: None

    methods = {each: lambda self, *_: None for each in names if each != name}
    return type(
        "Wrapper",
        (),
        methods | {"apply": apply, "query": query, "__getattr__": forward, "snapshot_is_copy": True},
    )


def refusal(name):
    return pytest.raises(ConfigurationError, match=rf"ignore Wrapper\.{name}, .*__getattr__")


@pytest.mark.parametrize("name", [name for name in IN_MEMORY if name not in NOT_OPTIONAL])
def test_machine_in_memory_with_a_forwarded_method(name):
    with refusal(name):
        Node(1, {1: ("127.0.0.1", 1)}, machine=forwarding(IN_MEMORY, name)(), data_dir=":memory:")


@pytest.mark.parametrize("name", [name for name in STORED if name not in NOT_OPTIONAL])
def test_stored_machine_with_a_forwarded_method(name):
    with refusal(name):
        Node(1, {1: ("127.0.0.1", 1)}, machine=forwarding(STORED, name)(), data_dir=":memory:")


def apply_with_any_arguments(self, command: int, *others) -> int:
    return command


@wraps(apply)
def decorated_apply(*arguments):
    return apply(*arguments)


@pytest.mark.parametrize("form", [apply, apply_with_any_arguments, decorated_apply])
def test_forwarded_applied_index_does_not_make_a_machine_in_memory(form):
    """Such a machine would get the whole log again at each start, although it has kept its data."""
    kind = forwarding((), "applied_index")
    kind.apply = form
    with pytest.raises(ConfigurationError, match=r"ignore Wrapper\.applied_index"):
        Node(1, {1: ("127.0.0.1", 1)}, machine=kind(), data_dir=":memory:")
    with (
        pytest.raises(ConfigurationError, match=r"ignore Wrapper\.applied_index"),
        Cluster(1, machine=kind, seed=1) as cluster,
    ):
        cluster.start()
    kind.applied_index = None
    with Cluster(1, machine=kind, seed=1) as cluster:
        assert cluster.start().apply(7) == 7


def test_forwarded_close_of_a_snapshot_is_called():
    data = StoredData(forwarding(STORED, "helper")())
    closed = []
    data._reading = type("Proxy", (), {"__getattr__": lambda _, name: lambda: closed.append(name)})()
    data.end_reading()
    assert closed == ["close"]


def test_simulator_treats_a_forwarded_method_like_a_node():
    with (
        refusal("use_version"),
        Cluster(1, machine=forwarding(("use_version",), "use_version"), seed=1) as cluster,
    ):
        assert cluster.start().apply(7) == 7


def test_other_forwarded_attributes_are_allowed():
    with Cluster(1, machine=forwarding((), "helper"), seed=1) as cluster:
        assert cluster.start().apply(7) == 7
