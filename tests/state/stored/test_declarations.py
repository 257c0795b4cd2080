"""A node runs a machine as a stored one, or in memory, or refuses it. No command takes effect twice in any case."""

from functools import cached_property, wraps
from itertools import product

import pytest

from tests.machinery import probe
from tests.state.stored.ledgers import SavedLedger
from totora import ConfigurationError, Node
from totora.sim import check_stored_machine
from totora.state.machine.signature import signature_of


def node_with(machine):
    return Node(1, {1: ("127.0.0.1", 1)}, machine=machine, entry_type=str, data_dir=":memory:")


def unreadable(self):
    raise AssertionError("a property must not be evaluated before the machine is open")


def forwarding(value):
    def forward(self, name):
        if name != "applied_index":
            raise AttributeError(name)
        return value

    return {"__getattr__": forward}


def assigning(value):
    return {"__init__": lambda self: setattr(self, "applied_index", value)}


def without_signature(method):
    def wrapper(*arguments):
        return method(*arguments)

    return wrapper


def decorated(method):
    return wraps(method)(without_signature(method))


HIDDEN_METHODS = {
    "method of the object": assigning(lambda: 0),
    "method in a slot": assigning(lambda: 0) | {"__slots__": ("applied_index",)},
    "forwarded method": forwarding(lambda: 0),
}
COUNTERS = {
    "number of the class": {"applied_index": 0},
    "number of the object": assigning(0),
    "number in a slot": assigning(0) | {"__slots__": ("applied_index",)},
    "forwarded number": forwarding(0),
    "property": {"applied_index": property(unreadable)},
    "cached property": {"applied_index": cached_property(unreadable)},
}
MEMBERS = {"method": {"applied_index": lambda self: 0}} | HIDDEN_METHODS | COUNTERS

WITH_INDEX = {
    "index": lambda self, command, at: None,
    "optional index": lambda self, command, index=0: None,
    "decorated index": decorated(lambda self, command, index: None),
}
WITHOUT_INDEX = {
    "command": lambda self, command: None,
    "decorated command": decorated(lambda self, command: None),
}
UNCLEAR = {
    "other name": lambda self, command, position=0: None,
    "keyword": lambda self, command, *, index=0: None,
    "any arguments": lambda self, *arguments: None,
}
APPLY = WITH_INDEX | WITHOUT_INDEX | UNCLEAR


def machine_with(members, apply):
    return type("Account", (), members | {"apply": APPLY[apply], "query": lambda self, _: None})()


@pytest.mark.parametrize(("member", "apply"), list(product(MEMBERS, APPLY)))
def test_machine_with_applied_index_is_stored_or_refused(member, apply):
    machine = machine_with(MEMBERS[member] | {"is_storage_failure": None}, apply)
    if member == "method" and apply in WITH_INDEX:
        assert signature_of(machine).is_stored
    else:
        with pytest.raises(ConfigurationError, match=r"ignore Account\.applied_index"):
            node_with(machine)


@pytest.mark.parametrize(("member", "apply"), list(product(MEMBERS, WITHOUT_INDEX | UNCLEAR)))
def test_only_a_counter_runs_in_memory(member, apply):
    machine = machine_with(MEMBERS[member], apply)
    has_option = apply == "other name" and "number" in member
    if member in COUNTERS and (apply in WITHOUT_INDEX or has_option):
        node_with(machine)
        assert not signature_of(machine).is_stored
    else:
        with pytest.raises(ConfigurationError, match=r"ignore Account\.applied_index"):
            node_with(machine)


@pytest.mark.parametrize("apply", UNCLEAR)
def test_class_can_declare_that_its_counter_is_in_memory(apply):
    assert not signature_of(machine_with(assigning(0) | {"applied_index": None}, apply)).is_stored


def test_wrapper_on_the_object_must_not_hide_the_index():
    machine = SavedLedger()
    apply = machine.apply
    machine.apply = without_signature(apply)
    with pytest.raises(ConfigurationError, match=r"functools\.wraps"):
        node_with(machine)
    machine.apply = decorated(apply)
    assert signature_of(machine).is_stored


def yielding(self):
    yield from ()


def returning(self):
    return iter(())


def saved_machine(**members):
    stored = MEMBERS["method"] | {"is_storage_failure": None, "restore": lambda self, parts: None}
    return machine_with(stored | {"snapshot": yielding, "content": yielding} | members, "index")


@pytest.mark.parametrize("name", ["snapshot", "content"])
def test_machine_must_say_whether_its_parts_are_a_copy(name):
    with pytest.raises(ConfigurationError, match=rf"parts that {name}\(\) .*`snapshot_is_copy = False`"):
        node_with(saved_machine(**{name: returning}))
    with pytest.raises(ConfigurationError, match="snapshot_is_copy must be True or False"):
        node_with(saved_machine(snapshot_is_copy=lambda self: False))


@pytest.mark.parametrize("name", ["snapshot", "content"])
@pytest.mark.parametrize(
    ("method", "declared", "commands_wait"),
    [
        (yielding, {}, True),
        (yielding, {"snapshot_is_copy": True}, True),
        (returning, {"snapshot_is_copy": False}, True),
        (returning, {"snapshot_is_copy": True}, False),
    ],
)
def test_commands_wait_unless_the_parts_are_a_copy(name, method, declared, commands_wait):
    node = node_with(saved_machine(**{name: method}, **declared))
    assert probe.local_machine(node).data.reads_lazily(name) == commands_wait


class LiveLedger(SavedLedger):
    """Reads its rows only when the first part is requested."""

    snapshot_is_copy = False

    def snapshot(self):
        return (part for _ in [0] for part in SavedLedger.snapshot(self))


def test_snapshot_of_live_rows_has_no_later_commands():
    check_stored_machine(LiveLedger, ["a", "b", "c"], [None])
