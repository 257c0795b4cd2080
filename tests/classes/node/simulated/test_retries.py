"""Whether a retry with an idempotency key matches, and whether the key is recorded."""

import builtins
import itertools
import json
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
from pydantic import BaseModel

from totora import KeyReused, OutcomeUnknown, Replicated, command
from totora.classes.declaring import idempotency
from totora.machines import Objects
from totora.objects import Dict, Queue, Set
from totora.rules import Rule
from totora.sim import Cluster
from totora.version_numbers import library_of

pytestmark = pytest.mark.slow


class Point(msgspec.Struct, frozen=True):
    inner: Any


@dataclass(eq=False)
class Box:
    inner: Any


class Model(BaseModel):
    numbers: set[int]
    names: dict[str, int]


class Calls(Replicated):
    count: int

    @command
    def take(self, value: Any) -> int:
        self.count += 1
        return self.count

    @command
    def take_keys(self, value: dict[Point, Any], sets: dict[frozenset[int], int]) -> int:
        return self.take.direct(value)

    @command
    def fail(self, body: str) -> None:
        self.count += 1
        raise PermissionError(json.loads(body))


def program():
    return [Calls(), Dict(Any, "dict"), Set(Any, "set"), Queue(Any, "queue")]


def started():
    cluster, objects = Cluster(1, machine=lambda: Objects(program())).start(), program()
    for each in objects:
        cluster.attach(each)
    return cluster, objects


# These numbers collide in a small set, so it has the order in which they were added.
ORDERS = (0, 8, 16), (16, 8, 0), (0, 8, 24)

INNER = [
    set,
    frozenset,
    lambda order: dict.fromkeys(map(str, order), 1),
    lambda order: Model(numbers=set(order), names={}),
]
OUTER = [
    *(lambda inner: inner, lambda inner: [inner], lambda inner: {"a": inner}, Point),
    lambda inner: {Box(inner), Box({"0": 1, "9": 1}), Box([4])},
]


def require_match(call, key, first, retry, other):
    assert call.using(key=key).wait(*first) == call.using(key=key).wait(*retry)
    with pytest.raises(KeyReused):
        call.using(key=key).wait(*other)


@pytest.mark.parametrize("name", ["own", "put", "put_if", "swap old", "swap new", "add", "remove", "job"])
def test_order_of_sets_and_dictionaries_does_not_matter(name):
    cluster, (calls, values, members, jobs) = started()
    call, arguments = {
        "own": (calls.take, lambda value: [value]),
        "put": (values.put, lambda value: ["a", value]),
        "put_if": (values.put_if, lambda value: ["a", value, 0]),
        "swap old": (values.swap, lambda value: ["a", value, 1]),
        "swap new": (values.swap, lambda value: ["a", None, value]),
        "add": (members.add, lambda value: [value]),
        "remove": (members.remove, lambda value: [value]),
        "job": (jobs.put, lambda value: [value]),
    }[name]
    with cluster:
        for number, (outer, inner) in enumerate(itertools.product(OUTER, INNER)):
            require_match(call, str(number), *(arguments([outer(inner(order))]) for order in ORDERS))


def test_order_does_not_matter_in_and_around_keys():
    cluster, (calls, *_) = started()
    with cluster:
        require_match(calls.take_keys, "a", *(({Point(n): 1 for n in order}, {}) for order in ORDERS))
        require_match(calls.take_keys, "b", *(({}, {frozenset(order): 1}) for order in ORDERS))
        require_match(calls.take_keys, "c", *(({Point(1): dict.fromkeys(order)}, {}) for order in ORDERS))
        assert library_of(cluster.advance(1).machine(1).group.version) == Rule.UNORDERED_RETRIES


def test_usual_calls_do_not_require_new_rules():
    cluster, (calls, *_) = started()
    with cluster:
        require_match(calls.take, "a", *([{"b": set(order), "a": 1.0}] for order in ORDERS))
        with pytest.raises(KeyReused):
            calls.take.using(key="a").wait({"b": [16, 8, 0], "a": 1.0})  # The order of a list matters.
        assert library_of(cluster.advance(1).machine(1).group.version) == Rule.TIMERS


@pytest.mark.parametrize(
    ("rules", "error", "executions"),
    [(Rule.KEY_BEFORE_OUTCOME, PermissionError, 1), (Rule.KEY_BEFORE_OUTCOME - 1, UnicodeEncodeError, 3)],
)
def test_key_of_an_error_with_a_lone_surrogate(rules, error, executions, monkeypatch):
    """Entries with earlier rules keep their effect."""
    monkeypatch.setattr("totora.raft.core.versions.RULES", int(rules))
    cluster, (calls, *_) = started()
    with cluster:
        for _ in range(3):
            with pytest.raises(error):
                calls.fail.using(key="k").wait(r'"\ud83d"')
        assert calls.take.wait(None) == executions + 1
        assert library_of(cluster.advance(1).machine(1).group.version) >= rules * (executions == 1)


class Failing(Replicated):
    @command
    def fail(self, name: str) -> None:
        raise getattr(builtins, name)("why")


@pytest.mark.parametrize("rules", [Rule.KEYED_STOP_ITERATION - 1, Rule.KEYED_STOP_ITERATION])
def test_key_does_not_change_the_error(rules, monkeypatch):
    monkeypatch.setattr("totora.raft.core.versions.RULES", int(rules))

    def error_of(call, name):
        with pytest.raises(Exception, match=r"why|StopIteration") as raised:
            call.wait(name)
        return raised.type, type(getattr(raised.value, "error", None))

    with Cluster(1, machine=Failing) as cluster:
        fail = cluster.start().attach(Failing()).fail
        for name in "StopIteration", "StopAsyncIteration", "RuntimeError", "KeyError", "TimeoutError":
            expected = error_of(fail, name)
            if name == "StopIteration" and rules < Rule.KEYED_STOP_ITERATION:
                expected = RuntimeError, type(None)
            assert [error_of(fail.using(key=name), name) for _ in range(2)] == [expected, expected], name


def test_key_is_recorded_whatever_prevents_the_encoding_of_its_outcome(monkeypatch):
    def fail(*_, **__):
        raise LookupError

    cluster, (calls, *_) = started()
    with cluster:
        with monkeypatch.context() as patch:
            patch.setattr(idempotency, "encode_with_digests", fail)
            with pytest.raises(LookupError):
                calls.take.using(key="k").wait(None)
        with pytest.raises(OutcomeUnknown, match="was executed"):
            calls.take.using(key="k").wait(None)
        assert calls.take.wait(None) == 2
