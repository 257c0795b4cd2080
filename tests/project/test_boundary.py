"""The boundary between the log and its states. The import contracts cannot see what crosses it by inheritance."""

import ast
import inspect
import pkgutil
from importlib import import_module

import pytest

import totora.state
from totora.raft.node.applied_state import AppliedState
from totora.raft.node.health.state_health import StateHealth
from totora.raft.node.requests.serving import Clients
from totora.raft.node.requests.state_requests import StateRequests
from totora.raft.node.snapshots import SnapshotContent
from totora.raft.session.arrivals import Admits, Executes

BASES = AppliedState, Clients, SnapshotContent, StateHealth, StateRequests
"""The docstring of each says what a subclass may override and use."""


@pytest.fixture(scope="module")
def classes():
    names = [each.name for each in pkgutil.walk_packages(totora.state.__path__, "totora.state.")]
    members = [each for name in names for _, each in inspect.getmembers(import_module(name), inspect.isclass)]
    return {each for each in members if each.__module__ in names}


def private_names(kind):
    nodes = ast.walk(ast.parse(inspect.getsource(kind)))
    names = {getattr(node, "attr", None) or getattr(node, "name", None) or "" for node in nodes}
    return {name for name in names if name.startswith("_") and not name.endswith("__")}


def test_states_extend_only_the_documented_classes(classes):
    bases = {base for each in classes for base in each.__mro__ if base.__module__.startswith("totora.raft.")}
    assert bases == {*BASES, Admits, Executes}  # The last two are protocols without code.


@pytest.mark.slow
@pytest.mark.required
@pytest.mark.parametrize("base", BASES)
def test_subclass_shares_no_private_name_with_the_log(classes, base):
    subclasses = [each for each in classes if base in each.__mro__]
    assert subclasses
    assert not [each for each in subclasses if private_names(each) & private_names(base)]
