"""What the table of values cannot express: annotations, sizes, earlier nodes, and defaults in a class."""

import ast
import tracemalloc
from collections import UserDict, UserList, deque
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import make_dataclass
from datetime import date
from typing import Any, TypeVar

import msgspec
import pytest

from tests.facade.entrances.entrances import as_coroutine, awaited, simulated
from tests.facade.entrances.states import in_memory
from tests.facade.entrances.values import Add, Move, Point, Remove, Start, User, nested
from totora import (
    Client,
    ConfigurationError,
    EntryTooLarge,
    InvalidRequest,
    Node,
    RangeTooLarge,
    append_request,
)
from totora.raft.wire.client import QUERY_BYTES_MAX
from totora.raft.wire.entries import EntryCodec
from totora.sim import Cluster, Divergence
from totora.state.machine.signature import signature_of

NODES = {1: "127.0.0.1:7001"}
UNUSABLE = [
    "Missing",
    "ast.Missing",
    "a number",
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
        def apply(self, command: "Add") -> result: ...  # noqa: UP037

        def query(self, query: query_type) -> answer: ...

    return Shop


@pytest.mark.slow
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
        Node(1, NODES, machine=machine(), data_dir=":memory:")
    assert [each.filename for each in caught] == [__file__]
    assert signature_of(machine).command is Add
    if place != "query":
        assert signature_of(machine).query is Add
        with pytest.raises(ConfigurationError, match=text):
            Client(NODES, machine=machine)


@pytest.mark.parametrize("hint", [Any, object, None, Iterable[int], list[tuple], Start | Move])
def test_usable_result_type_gives_no_warning(hint):
    Client(NODES, machine=annotated(result=hint, answer=hint))


def test_type_variable_of_commands_is_reported_unless_entry_type_replaces_it():
    class Stack(annotated()):
        def apply(self, command: list[TypeVar("T")]) -> None: ...

    Node(1, NODES, machine=Stack(), entry_type=list[int], data_dir=":memory:")
    with pytest.warns(RuntimeWarning, match="argument of Stack.apply.*T is a type variable"):
        Node(1, NODES, machine=Stack(), data_dir=":memory:")


def test_client_of_a_query_whose_argument_has_no_usable_annotation_is_not_refused():
    with pytest.warns(RuntimeWarning, match="argument of Shop.query"):
        Client(NODES, machine=annotated(query="Missing"))


@pytest.mark.parametrize("way", [awaited, as_coroutine])
def test_node_copies_only_queries_that_can_change(way):
    frozen = make_dataclass("Frozen", ["value"], frozen=True)
    with Cluster(1, entry_type=int, machine=in_memory(Any)) as cluster:

        def arrived(query, after=lambda: None):
            return cluster.call(lambda node: way(node, "query", query, after))[1]

        cluster.start()
        for constant in Point(1), frozen((date.min, Point(1))), Move(()):
            assert arrived(constant) is constant
        for kind in list, deque, bytearray:
            items = kind([1])
            assert arrived(frozen((items,)), items.clear) == frozen((kind([1]),))


def test_no_mapping_is_a_list_of_entries():
    with pytest.raises(InvalidRequest, match="to append a single one"):
        append_request(UserDict(a=1))


def test_encoded_field_has_the_same_limit_of_depth():
    kind = msgspec.defstruct("Envelope", [("body", msgspec.Raw)])
    with Cluster(1, entry_type=kind) as cluster, pytest.raises(InvalidRequest, match="200 levels"):
        cluster.start().propose(kind(msgspec.Raw(msgspec.msgpack.encode(nested(200)))))


@pytest.mark.slow
@pytest.mark.parametrize("entry", ["x" * 500_000, bytes(500_000), ["x" * 500_000]], ids=type)
@pytest.mark.parametrize("way", [awaited, as_coroutine])
def test_endless_append_is_refused_early(way, entry):
    def endless():
        yield from [entry] * 40
        pytest.fail("it reads far beyond the limit")

    with Cluster(1, entry_type=type(entry)) as cluster, pytest.raises(EntryTooLarge):
        cluster.start().call(lambda node: way(node, "append", endless(), lambda: None))


Upload = msgspec.defstruct("Upload", [("body", bytes)])
HUGE = {
    str: lambda: "x" * 20_000_000,
    Upload: lambda: Upload(bytes(20_000_000)),
    list[bytearray]: lambda: [bytearray(500_000)] * 40,
    list[dict]: lambda: [{"x" * 500_000: 1}] * 40,
    tuple[str | None]: lambda: ("x" * 20_000_000,),
    bytes | None: lambda: bytes(20_000_000),
    list: lambda: [[[["x" * 500_000] * 1_000] * 1_000] * 1_000] * 1_000,
    User: lambda: User(roles=["x" * 500_000] * 40),
}


@pytest.mark.slow
@pytest.mark.parametrize("hint", HUGE, ids=str)
def test_huge_entry_is_neither_encoded_nor_copied(hint):
    entry = HUGE[hint]()

    async def peak_bytes(node):
        tracemalloc.start()
        try:
            for way in awaited, as_coroutine:
                for method, argument in ("append", [entry]), ("propose", entry):
                    with pytest.raises(EntryTooLarge):
                        await way(node, method, argument, lambda: None)
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    with Cluster(1, entry_type=hint) as cluster:
        assert cluster.start().call(peak_bytes) < 5_000_000


@pytest.mark.parametrize("entry", [Upload(b"a"), {"a": [1, {"b": "c"}]}, User(roles=["a"])], ids=type)
def test_usual_entry_needs_no_further_walk(entry, monkeypatch):
    for name in "checked_size", "ChangeSearch.find":
        monkeypatch.delattr(f"totora.raft.wire.entries.{name}")
    codec = EntryCodec(type(entry), warn=pytest.fail)
    assert codec.decode(codec.encode(entry)) == entry


@pytest.mark.slow
def test_query_keeps_its_higher_limit():
    assert EntryCodec(str, warn=pytest.fail).encode("x" * QUERY_BYTES_MAX)
    with ExitStack() as stack:
        for entrance in simulated(stack, str, in_memory(str), "tcp", None):
            if not entrance.is_local:
                with pytest.raises(EntryTooLarge, match=f"a query .* limit of {QUERY_BYTES_MAX:,}"):
                    entrance.call("query", HUGE[str](), lambda: None)


def test_omitted_defaults_make_no_entry_too_large():
    kind = msgspec.defstruct("Letter", [("text", str, "x" * 40_000)], omit_defaults=True)
    with Cluster(1, entry_type=list[kind]) as cluster:
        assert len(cluster.start().propose([kind()] * 600).value) == 600


@pytest.mark.parametrize("kind", [iter, UserList, lambda entries: dict(enumerate(entries)).values()])
def test_run_fixes_the_entries_of_any_iterable(kind):
    async def append(node):
        entry = [1]
        calls = node.run(node.append, kind([entry])), node.run(node.append, entries=kind([entry]))
        entry.clear()
        return [(await call)[0].value for call in calls]

    with Cluster(1, entry_type=list[int]) as cluster:
        assert cluster.start().call(append) == [[1], [1]]


@pytest.mark.parametrize("query", ["a", b"a"])
def test_query_with_an_unresolved_result_keeps_its_released_encoding(query):
    codec = EntryCodec(signature_of(annotated(query=type(query), answer="Missing")).query)
    released = msgspec.msgpack.encode(query)
    assert (codec.encode(query), codec.decode(released)) == (released, query)
    with pytest.raises(InvalidRequest):
        codec.encode(1)


def test_value_beyond_the_stack_is_refused_like_any_deep_one():
    with Cluster(1, entry_type=dict) as cluster, pytest.raises(InvalidRequest, match="200 levels"):
        cluster.start().propose(nested(2_000))


@pytest.mark.slow
def test_range_without_an_end_has_the_usual_limit():
    with Cluster(1, entry_type=bytes) as cluster:
        cluster.start()
        for _ in range(9):
            cluster.propose(bytes(1 << 20))
        with pytest.raises(RangeTooLarge):
            cluster.call(lambda node: node.index_range(1))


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


@pytest.mark.slow
def test_simulator_accepts_defaults_in_the_class():
    with Cluster(3, machine=Total) as cluster:
        cluster.start().apply(5)
        cluster.restart(1).settle()


@pytest.mark.slow
def test_simulator_finds_a_value_that_falls_back_to_its_default():
    class Forgetful(Total):
        def restore(self, parts): ...

    with pytest.raises(Divergence, match="value: 5 and 0"), Cluster(1, machine=Forgetful) as cluster:
        cluster.start().apply(5)
