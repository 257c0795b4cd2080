"""Whether a retry with an idempotency key matches, and whether the key is recorded."""

import builtins
import itertools
import json
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
from pydantic import BaseModel

from tests.released.logs.stored_log import replays
from totora import KeyReused, OutcomeUnknown, Replicated, command
from totora.classes.declaring import idempotency
from totora.machines import Objects
from totora.objects import Dict, Queue, Set
from totora.sim import Cluster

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


def test_order_of_a_list_matters():
    cluster, (calls, *_) = started()
    with cluster:
        require_match(calls.take, "a", *([{"b": set(order), "a": 1.0}] for order in ORDERS))
        with pytest.raises(KeyReused):
            calls.take.using(key="a").wait({"b": [16, 8, 0], "a": 1.0})


def fail_three_times(calls, error):
    for _ in range(3):
        with pytest.raises(error):
            calls.fail.using(key="k").wait(r'"\ud83d"')


def test_key_of_an_error_with_a_lone_surrogate():
    cluster, (calls, *_) = started()
    with cluster:
        fail_three_times(calls, PermissionError)
        assert calls.take.wait(None) == 2


@replays("KEY_BEFORE_OUTCOME")
def test_earlier_rules_record_no_key_for_an_error_with_a_lone_surrogate(log):
    with Cluster(1, machine=Calls) as cluster:
        if log.is_recording:
            fail_three_times(cluster.start().attach(Calls()), UnicodeEncodeError)
        log.load(cluster.world, "lone surrogate")
        assert cluster.start().attach(Calls()).take.wait(None) == 4


class Failing(Replicated):
    @command
    def fail(self, name: str) -> None:
        raise getattr(builtins, name)("why")


def test_key_does_not_change_the_error():
    def error_of(call, name):
        with pytest.raises(Exception, match=r"why|StopIteration") as raised:
            call.wait(name)
        return raised.type, type(getattr(raised.value, "error", None))

    with Cluster(1, machine=Failing) as cluster:
        fail = cluster.start().attach(Failing()).fail
        for name in "StopIteration", "StopAsyncIteration", "RuntimeError", "KeyError", "TimeoutError":
            expected = error_of(fail, name)
            assert [error_of(fail.using(key=name), name) for _ in range(2)] == [expected, expected], name


@replays("KEYED_STOP_ITERATION")
def test_earlier_rules_keep_stop_iteration_as_a_runtime_error(log):
    with Cluster(1, machine=Failing) as cluster:
        fail = cluster.attach(Failing()).fail.using(key="k")
        if log.is_recording:
            cluster.start()
            with pytest.raises(RuntimeError):
                fail.wait("StopIteration")
        log.load(cluster.world, "with a key")
        cluster.start()
        with pytest.raises(RuntimeError, match="StopIteration"):
            fail.wait("StopIteration")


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
