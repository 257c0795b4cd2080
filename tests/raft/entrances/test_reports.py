"""What the table of values cannot express: annotations, sizes, earlier nodes, and defaults in a class."""

import ast
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from datetime import date
from typing import Any, TypeVar

import pytest

from tests.raft.entrances.entrances import simulated
from tests.raft.entrances.states import in_memory
from tests.raft.entrances.values import Add, Move, Remove, Start, nested
from totora import Client, EntryTooLarge, InvalidRequest, Node, RangeTooLarge, Unavailable
from totora.raft.core.rules import Rule
from totora.raft.machine.signature import signature_of
from totora.sim import Cluster, Divergence

NODES = {1: "127.0.0.1:7001"}
UNUSABLE = [
    "Missing",
    Add | Remove,
    list[Start] | list[Move],
    str | date,
    Iterable[Add],
    Callable,
    TypeVar("T"),
]


def annotated(result=int, query=Add, answer=int):
    query_type = query

    class Shop:
        def apply(self, command: "Add") -> result: ...

        def query(self, query: query_type) -> answer: ...

    return Shop


@pytest.mark.parametrize("hint", UNUSABLE, ids=range(len(UNUSABLE)))
@pytest.mark.parametrize(
    ("place", "text"),
    [
        ("result", "result of Shop.apply"),
        ("answer", "result of Shop.query"),
        ("query", "argument of Shop.query"),
    ],
)
def test_unusable_annotation_is_reported_and_spares_the_others(hint, place, text):
    machine = annotated(**{place: hint})
    with pytest.warns(RuntimeWarning, match=text) as caught:
        Node(1, NODES, machine=machine())
    assert [each.filename for each in caught] == [__file__]
    assert signature_of(machine).command is Add
    if place != "query":
        assert signature_of(machine).query is Add
        with pytest.warns(RuntimeWarning, match=text):
            Client(NODES, machine=machine)


@pytest.mark.parametrize("hint", [Any, object, None, Iterable[int], list[tuple], Start | Move])
def test_usable_result_type_gives_no_warning(hint):
    Client(NODES, machine=annotated(result=hint, answer=hint))


@pytest.mark.parametrize("entry", ["x" * 500_000, bytes(500_000), ["x" * 500_000]], ids=type)
def test_endless_append_is_refused_early(entry):
    def endless():
        yield from [entry] * 30
        pytest.fail("it reads far beyond the limit")

    with Cluster(1, entry_type=type(entry)) as cluster, pytest.raises(EntryTooLarge):
        cluster.start().call(lambda node: node.append(endless()))


def test_value_beyond_the_stack_is_refused_like_any_deep_one():
    with Cluster(1, entry_type=dict) as cluster, pytest.raises(InvalidRequest, match="200 levels"):
        cluster.start().propose(nested(2_000))


@pytest.mark.ci
def test_range_without_an_end_has_the_usual_limit():
    with Cluster(1, entry_type=bytes) as cluster:
        cluster.start()
        for _ in range(9):
            cluster.propose(bytes(1 << 20))
        with pytest.raises(RangeTooLarge):
            cluster.call(lambda node: node.index_range(1))


def test_earlier_node_gives_no_answer_to_an_empty_query(monkeypatch):
    monkeypatch.setattr(
        "totora.raft.client.connection.ClusterConnection.knows", lambda _, rule: rule < Rule.EMPTY_QUERIES
    )
    with ExitStack() as stack:
        for entrance in simulated(stack, str, in_memory(str), "tcp", None):
            if not entrance.is_local:
                with pytest.raises(Unavailable, match="empty query"):
                    entrance.call("query", "", lambda: None)


class Total:
    value = 0
    names = ()

    def apply(self, amount: int) -> None:
        self.value += amount

    def query(self, _: None) -> None: ...

    def snapshot(self):
        return iter([repr((self.value, self.names)).encode()])

    def restore(self, parts):
        self.value, self.names = ast.literal_eval(b"".join(parts).decode())


def test_simulator_accepts_defaults_in_the_class():
    with Cluster(3, machine=Total) as cluster:
        cluster.start().apply(5)
        cluster.restart(1).settle()


def test_simulator_finds_a_value_that_falls_back_to_its_default():
    class Forgetful(Total):
        def restore(self, parts): ...

    with pytest.raises(Divergence, match="value: 5 and 0"), Cluster(1, machine=Forgetful) as cluster:
        cluster.start().apply(5)
