"""No kind of state answers a query as if its caller had not set a field, or takes a record of another class."""

from contextlib import ExitStack
from dataclasses import dataclass, make_dataclass
from typing import NamedTuple, TypedDict

import msgspec
import pydantic
import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from totora import (
    Client,
    InvalidRequest,
    Node,
    Replicated,
    Service,
    Settings,
    SqlDatabase,
    Transactional,
    command,
    evolved,
    query,
)
from totora.objects import Dict, Queue, Set
from totora.raft.wire.entries import EntryCodec

pytestmark = pytest.mark.slow

LONG = Settings(request_timeout_s=HANG_S)
FIELDS, ADDED = [("year", int)], ("only_public", bool, False)
RECORDS = {
    "struct": lambda fields: msgspec.defstruct("Filter", fields, tag=True),
    "array": lambda fields: msgspec.defstruct("Filter", fields, tag=True, array_like=True),
    "dataclass": lambda fields: make_dataclass("Filter", fields),
    "model": lambda fields: pydantic.create_model(
        "Filter", **{name: (kind, *(rest or [...])) for name, kind, *rest in fields}
    ),
    "named tuple": lambda fields: NamedTuple("Filter", [each[:2] for each in fields]),
    "typed dictionary": lambda fields: TypedDict("Filter", dict(each[:2] for each in fields)),
}


@pytest.mark.parametrize("record", RECORDS)
@pytest.mark.parametrize("place", ["whole", "optional", "in a list", "in a dictionary"])
def test_unknown_field_is_found_in_each_record_and_place(record, place):
    def codec_and_value(fields, **values):
        value = (kind := RECORDS[record](fields))(year=1, **values)
        hint, value = {
            "whole": (kind, value),
            "optional": (kind | None, value),
            "in a list": (list[kind], [value]),
            "in a dictionary": (dict[int, tuple[kind, int]], {1: (value, 2)}),
        }[place]
        return EntryCodec(hint), value

    former, known = codec_and_value(FIELDS)
    present, unknown = codec_and_value([*FIELDS, ADDED], only_public=True)
    assert former.decode_completely(former.encode(known)) == known
    with pytest.raises(ValueError, match=r"only_public|fewer fields|length"):
        former.decode_completely(present.encode(unknown))


@pytest.mark.parametrize("record", ["struct", "array", "dataclass", "model"])
def test_declared_changes_of_a_query_are_accepted(record):
    former = EntryCodec(before := RECORDS[record](FIELDS))
    added = evolved(added={"only_public": 2})(RECORDS[record]([*FIELDS, ADDED]))
    assert former.decode_completely(EntryCodec(added).encode(added(year=1))) == before(year=1)
    assert EntryCodec(added).decode_completely(former.encode(before(year=1))) == added(year=1)
    removed = evolved(removed={"only_public": 2})(RECORDS[record](FIELDS))
    longer = RECORDS[record]([*FIELDS, ADDED])
    assert EntryCodec(removed).decode_completely(EntryCodec(longer).encode(longer(year=1))) == removed(year=1)


def in_memory(kind):
    class Books:
        def apply(self, title: str) -> None: ...

        def query(self, wanted: kind) -> str:
            return "answered"

    return Books


def on_disk(kind):
    class Books(in_memory(kind)):
        is_storage_failure = None
        snapshot_is_copy = True

        def applied_index(self) -> int:
            return 0

        def apply(self, title: str, index: int) -> None: ...

        def snapshot(self):
            return [b""]

        def restore(self, parts) -> None: ...

    return Books


def with_methods(base, kind):
    class Books(base):
        @command
        def add(self, title: str) -> None: ...

        @query
        def titles(self, wanted: kind) -> str:
            return "answered"

    return Books()


BASES = {"SQLite methods": SqlDatabase, "transactional": Transactional, "plain": Replicated}


@pytest.mark.parametrize("state", ["in memory", "on disk", *BASES])
def test_node_refuses_a_query_with_a_field_that_it_lacks(state, tmp_path):
    def program(kind):
        if state not in BASES:
            return {"machine": (in_memory if state == "in memory" else on_disk)(kind)()}
        books = with_methods(BASES[state], kind)
        return {"machine": books} if state == "SQLite methods" else {"objects": [books]}

    former = RECORDS["struct"](FIELDS)
    present = evolved(added={"only_public": 2})(RECORDS["struct"]([*FIELDS, ADDED]))
    nodes, own = free_addresses(1), program(present)
    with (
        Node(1, nodes, data_dir=tmp_path, settings=LONG, **program(former)),
        Client(nodes, settings=LONG, **own) as client,
    ):
        ask = (own.get("machine") or own["objects"][0]).titles if state in BASES else client.query
        assert client.wait(ask, present(1)) == "answered"
        with pytest.raises(InvalidRequest, match="only_public"):
            client.wait(ask, present(1, only_public=True))


@dataclass(frozen=True)
class Order:
    cents: int


@dataclass(frozen=True)
class Refund:
    cents: int


@pytest.mark.parametrize("base", [Transactional, Replicated])
@pytest.mark.parametrize("at_node", [False, True])
def test_objects_refuse_a_record_of_another_class(base, at_node):
    class Till(base):
        @command
        def book(self, order: Order) -> None: ...

        @query
        def check(self, order: Order) -> None: ...

    objects = till, orders, jobs, known = (
        Till(),
        Dict(Order, "orders"),
        Queue(Order, name="jobs"),
        Set(Order, "known"),
    )
    with ExitStack() as stack:
        if at_node:
            stack.enter_context(
                Node(1, free_addresses(1), objects=objects, data_dir=":memory:", settings=LONG)
            )
        else:
            stack.enter_context(Service(*objects, settings=LONG).testing())
        for call in (
            till.book.wait,
            till.check.wait,
            lambda value: orders.put.wait("a", value),
            jobs.put.wait,
            known.add.wait,
        ):
            call(Order(5))
            with pytest.raises(InvalidRequest, match="Refund arrives as Order"):
                call(Refund(5))
