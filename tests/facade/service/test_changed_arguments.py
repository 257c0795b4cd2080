"""A call has the arguments as they are when it is made, however late it is encoded or executed."""

import asyncio
import threading
from collections import OrderedDict
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec
import pytest
from pydantic import BaseModel

from support.ports import free_addresses
from support.waiting import HANG_S, run
from totora import InvalidRequest, Node, Replicated, Service, Settings, command, query
from totora.etcd import Etcd, PutRequest
from totora.objects import Dict, Queue, Set
from totora.schema.copies import copied
from totora.schema.models import encode

SETTINGS = Settings(request_timeout_s=HANG_S)


class Echo(Replicated):
    @command
    def write(self, items: list[int]) -> list[int]:
        return items

    @query
    def read(self, items: list[int]) -> list[int]:
        return items

    @command
    def ignore(self, value: Any) -> None:
        pass


class Program:
    def __init__(self):
        self.echo, self.etcd = Echo(), Etcd()
        self.lists, self.seen, self.jobs = Dict(list[int]), Set(list[int]), Queue(list[int])
        self.all = self.echo, self.etcd, self.lists, self.seen, self.jobs

    async def has_list(self, _):
        return await self.lists.get("a")

    async def has_member(self, _):
        return (await self.seen.all())[0]

    async def has_job(self, _):
        return (await anext(self.jobs.items()))[1]

    async def has_keys(self, _):
        return [1] if await self.etcd.get("1") else []

    async def has_result(self, result):
        return result


CALLS = {
    "command": ("result", lambda p, items: p.echo.write(items)),
    "by name": ("result", lambda p, items: p.echo.write(items=items)),
    "timeout": ("result", lambda p, items: p.echo.write.using(timeout_s=HANG_S)(items)),
    "key": ("result", lambda p, items: p.echo.write.using(key="k")(items)),
    "query": ("result", lambda p, items: p.echo.read(items)),
    "put": ("list", lambda p, items: p.lists.put("a", items)),
    "put of the class": ("list", lambda p, items: Dict.put(p.lists, "a", items)),
    "put_if": ("list", lambda p, items: p.lists.put_if.using(key="k")("a", items, 0)),
    "swap": ("list", lambda p, items: p.lists.swap("a", None, new=items)),
    "add": ("member", lambda p, items: p.seen.add(items)),
    "job": ("job", lambda p, items: p.jobs.put(items)),
    "txn": ("keys", lambda p, items: p.etcd.txn([], (PutRequest(key=b"%d" % each) for each in items))),
}


@contextmanager
def stopped_loop(caller):
    """The event loop of the client does nothing during this block."""
    release = threading.Event()
    caller._loop.call_soon_threadsafe(release.wait)
    try:
        yield
    finally:
        release.set()


@pytest.mark.slow
@pytest.mark.parametrize("name", CALLS)
@pytest.mark.parametrize("through", ["service", "node"])
def test_later_change_has_no_effect(name, through):
    program, (found, call) = Program(), CALLS[name]

    async def main():
        items = [1]
        if through == "service":
            with stopped_loop(program.echo.caller):
                pending = call(program, items)
                items.clear()
        else:
            pending = call(program, items)
            items.clear()
        return await getattr(program, f"has_{found}")(await pending)

    async def at_node():
        async with Node(1, free_addresses(1), objects=program.all, settings=SETTINGS, data_dir=":memory:"):
            return await main()

    if through == "node":
        assert run(at_node()) == [1]
    else:
        with Service(*program.all, settings=SETTINGS).testing():
            assert run(main()) == [1]


@pytest.mark.slow
@pytest.mark.parametrize("is_ready_made", [False, True])
def test_blocking_call_is_not_affected_while_it_connects_or_waits(is_ready_made):
    program, items = Program(), [1]
    service = Service(*program.all, settings=SETTINGS)
    with service.testing():
        service.close()
        own = (program.lists.machine if is_ready_made else program.echo).__totora__.binding
        connect = own.portal
        own.portal = lambda: items.clear() or connect()  # As another thread may do meanwhile.
        if is_ready_made:
            program.lists.put.wait("a", items)
            assert program.lists.get.wait("a") == [1]
        else:
            assert program.echo.write.wait(items) == [1]
        assert items == []


@pytest.mark.slow
def test_value_that_contains_itself_is_refused():
    program, items = Program(), []
    items.append(items)

    async def main():
        return await asyncio.gather(program.echo.ignore(items), return_exceptions=True)

    with Service(*program.all, settings=SETTINGS).testing():
        assert type(run(main())[0]) is InvalidRequest
        with pytest.raises(InvalidRequest):
            program.lists.put.wait("a", items)


@dataclass(eq=False)
class Plain:
    inner: Any

    def __post_init__(self):
        self.inner = [self.inner]


@dataclass(frozen=True, slots=True)
class Frozen:
    inner: Any


class Struct(msgspec.Struct, frozen=True):
    inner: Any


class Named(NamedTuple):
    inner: Any


class Model(BaseModel):
    inner: Any
    unset: int = 0


class Items(list):
    pass


OUTER = [
    *(Plain, Frozen, Struct, Named, lambda inner: Model(inner=inner)),
    *(lambda inner, kind=kind: kind([0, inner]) for kind in (list, tuple, Items)),
    *(lambda inner, kind=kind: kind([(Plain(inner))]) for kind in (set, frozenset)),
    *(lambda inner, kind=kind: kind(b=0, a=inner) for kind in (dict, OrderedDict)),
    lambda inner: {Plain(inner): 0},
]


@pytest.mark.parametrize("make", [lambda: [1], lambda: {1}, lambda: {1: 2}, lambda: bytearray(b"a")])
def test_copy_has_the_same_encoding_and_shares_nothing(make):
    for outer in OUTER:
        for middle in OUTER:
            value = outer(middle(inner := make()))
            before, copy = encode(value), copied(value)
            inner.clear()
            assert type(copy) is type(value)
            assert encode(copy) == before != encode(value)


def test_view_of_a_buffer_is_copied():
    copy = copied(memoryview(buffer := bytearray(b"a")))
    buffer[0] = 0
    assert copy == b"a"
