"""What a thread gets from `wait`, and that the advice works which it gets without `wait`."""

import asyncio
import inspect
import re
import signal
import threading
from contextlib import contextmanager

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.machinery.nodes import QUICK
from totora import Client, ConfigurationError, Node, NodeStopped, RaftError

pytestmark = pytest.mark.parametrize("kind", ["node", "client"])


@contextmanager
def opened(kind):
    with (
        Node(1, free_addresses(1), entry_type=str, settings=QUICK, data_dir=":memory:") as node,
        Client({1: node.address}, entry_type=str, settings=QUICK) as client,
    ):
        yield node if kind == "node" else client


def test_wait_returns_the_outcome_of_a_call_that_was_made_already(kind):
    with opened(kind) as caller:
        assert caller.wait(caller.propose("a")).value == "a"
        early = caller.propose("b")
        last = caller.wait(caller.propose, "c")
        assert caller.wait(caller.read_index()) == last.index
        assert [entry.value for entry in caller.entries()] == ["a", "b", "c"]
    assert caller.wait(early).value == "b", "the stop does not hide a committed write"
    with pytest.raises(NodeStopped):
        caller.wait(caller.propose, "d")


def test_arguments_after_a_call_are_refused_with_a_warning_that_it_was_sent(kind):
    with opened(kind) as caller:
        sent = caller.propose("a")
        with pytest.raises(TypeError, match="may have been sent already"):
            caller.wait(sent, timeout_s=1)
        assert caller.wait(sent).value == "a"
        with pytest.raises(TypeError, match="not callable"):
            caller.wait("b")


def test_advice_for_each_method_names_the_wait_that_exists(kind):
    """A method of a node or client has no `.wait`, unlike that of a replicated object."""
    with opened(kind) as caller:
        advice = {}
        for name, function in inspect.getmembers(type(caller), inspect.iscoroutinefunction):
            if not name.startswith("_"):
                required = [
                    each for each in inspect.signature(function).parameters.values() if is_required(each)
                ]
                call = getattr(caller, name)(*[None] * (len(required) - 1))
                advice[name] = repr(call)
                call.close()
        for name, argument in ("append", ["a"]), ("index_range", 1), ("transfer", 1):
            with pytest.raises(ConfigurationError) as raised:
                getattr(caller, name)(argument)
            advice[name] = str(raised.value)
        assert list(caller.entries()) == [], "a refused call has no effect"
    assert "a `with` block" in advice.pop("start")
    assert "a `with` block" in advice.pop("stop")
    assert "read_index" in advice
    assert [name for name, text in advice.items() if not re.search(r"`node\.wait\(method, ", text)] == []


def is_required(parameter):
    is_named = parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    return is_named and parameter.default is parameter.empty


def test_interrupted_wait_leaves_the_call_pending(kind):
    """Without a quorum, the call stays pending until its timeout."""
    nodes = free_addresses(3)
    with (
        Node(1, nodes, entry_type=str, settings=QUICK, data_dir=":memory:") as node,
        Client({1: nodes[1]}, entry_type=str, settings=QUICK) as client,
    ):
        caller = node if kind == "node" else client
        sent = caller.propose("a", timeout_s=HANG_S)
        interrupt = threading.Timer(0.1, signal.pthread_kill, (threading.get_ident(), signal.SIGINT))
        with pytest.raises(KeyboardInterrupt):  # noqa: PT012  # The interrupt may come before the wait.
            interrupt.start()
            caller.wait(sent)
        interrupt.join()
        caller.wait(asyncio.sleep, 0)
        assert not sent.done()
    with pytest.raises(RaftError):
        caller.wait(sent)
