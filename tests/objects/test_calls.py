"""Tests that all public methods of users' objects, ready-made objects and `Etcd` are called alike."""

import asyncio
import copy
import inspect
from contextlib import suppress

import pytest

import totora.objects
from support.ports import free_addresses
from support.waiting import run
from tests.objects.public_methods import (
    COMMANDS,
    ITERATORS,
    OTHERS,
    QUERIES,
    WAITING,
    Marker,
    all_objects,
    method_of,
    running,
)
from totora import Client, ConfigurationError, InvalidRequest, NotYet, Stale
from totora.classes.objects import Objects
from totora.classes.ready_made.leases import RENEWAL
from totora.etcd import Etcd, PutRequest
from totora.facade.machine_api import MachineApi
from totora.objects import Dict

pytestmark = pytest.mark.slow


def record(monkeypatch, kind, *names):
    """Record the first argument and the keyword arguments of the calls of these methods."""
    calls = []

    def recording(original):
        def method(self, first, *args, **kwargs):
            calls.append((first, kwargs))
            return original(self, first, *args, **kwargs)

        return method

    for name in names:
        monkeypatch.setattr(kind, name, recording(getattr(kind, name)))
    return calls


def test_tables_list_every_public_method():
    kinds = [Etcd, Marker, *(getattr(totora.objects, name) for name in totora.objects.__all__)]
    kinds.remove(totora.objects.Request)  # It is the type of these methods, and no object.
    methods = {
        f"{kind.__name__}.{name}"
        for kind in kinds
        for name in vars(kind)
        if not name.startswith("_") and callable(getattr(kind, name))
    }
    assert methods - OTHERS == {*COMMANDS, *QUERIES, *WAITING, *ITERATORS}


@pytest.mark.parametrize("caller", ["node", "client"])
def test_commands_keep_call_order(caller, monkeypatch):
    applied = record(monkeypatch, Objects, "start_command")

    async def scenario():
        async with running(caller) as objects:
            mark = objects["Marker"].mark
            for name, arguments in COMMANDS.items():
                method = await method_of(objects, name)
                applied.clear()
                for call in reversed([mark(), method(*arguments), mark()]):
                    with suppress(totora.etcd.EtcdError):
                        await call
                assert ["mark" in type(each).__name__ for each, _ in applied] == [True, False, True], name

    run(scenario())


@pytest.mark.parametrize("caller", ["node", "client"])
@pytest.mark.parametrize("size_bytes", [1, 20_000])
def test_burst_of_etcd_writes_keeps_call_order(caller, size_bytes, monkeypatch):
    monkeypatch.setattr("totora.etcd.server.sender.IN_FLIGHT_BYTES_MAX", 50_000)
    applied = record(monkeypatch, Objects, "start_command")

    async def scenario():
        async with running(caller) as objects:
            etcd = objects["Etcd"]
            burst = [etcd.put("a", bytes(size_bytes)) for _ in range(10)]
            await asyncio.gather(*burst, etcd.put("a", "last"), objects["Marker"].mark())
            assert (await etcd.get("a")).value == b"last"
            assert "mark" in type(applied[-1][0]).__name__

    run(scenario())


@pytest.mark.parametrize("caller", ["node", "client"])
def test_options_reach_every_request(caller, monkeypatch):
    sent = record(monkeypatch, MachineApi, "apply", "query")

    async def check(name, call, read):
        sent.clear()
        with suppress(totora.etcd.EtcdError):
            await call
        # The leases of earlier calls may be renewed at any moment.
        own = [options for request, options in sent if type(request).__name__ != RENEWAL]
        assert own, name
        for options in own:
            # The request of an acquisition outlives its caller.
            assert 300 < options["timeout_s"] <= (660 if ".try_" in name else 400), name
            assert options.get("read") == read, name

    async def scenario():
        async with running(caller) as objects:
            for name, arguments in (COMMANDS | QUERIES).items():
                read = Stale(60) if name in QUERIES else None
                method = (await method_of(objects, name)).using(timeout_s=400, read=read)
                await check(name, method.run(*arguments), read)
                method = (await method_of(objects, name)).using(timeout_s=400, read=read)
                await check(name, asyncio.to_thread(method.wait, *arguments), read)
            for name in ITERATORS:
                items = (await method_of(objects, name))(timeout_s=400, read=Stale(60))
                await check(name, anext(items, None), Stale(60))
            for name in COMMANDS | WAITING:
                with pytest.raises(ConfigurationError, match="read= is for queries"):
                    (await method_of(objects, name)).using(read=Stale(60))

    run(scenario())


@pytest.mark.parametrize("caller", ["node", "client"])
def test_wrong_types_are_invalid_requests(caller):
    async def scenario():
        async with running(caller) as objects:
            for name in (*QUERIES, *ITERATORS):
                method = await method_of(objects, name)
                for option in ("timeout_s", "read"):
                    with pytest.raises(InvalidRequest, match=f"^{option} is .*, not '1'"):
                        (method if name in ITERATORS else method.using)(**{option: "1"})
            api, etcd = objects["Marker"].caller, objects["Etcd"]
            for call, message in [
                (lambda: api.read_index(timeout_s="1"), "timeout_s"),
                (lambda: objects["Queue"].take(timeout_s="1"), "timeout_s"),
                (lambda: objects["Dict"].put("a", "b", ttl_s="1"), "ttl_s"),
                (lambda: etcd.put("a", 0), "not int"),
                (lambda: etcd.delete_prefix(None), "not NoneType"),
                (lambda: etcd.grant(2.5), "integers"),
                (lambda: etcd.txn([], [PutRequest(b"a", "b")]), "bytes"),
            ]:
                with pytest.raises(InvalidRequest, match=message):
                    await call()
            assert list(await api.statuses(timeout_s=float("inf"))) == [1]

    run(scenario())


@pytest.mark.parametrize("first", ["Marker.newer", "Etcd.put"])
def test_delayed_commands_keep_timeouts_and_limit(first, monkeypatch):
    """The first command asks for the version or the quota, and no node answers."""
    monkeypatch.setattr("totora.facade.delayed.DELAYED_BYTES_MAX", 10_000)

    async def scenario():
        objects = all_objects()
        async with Client(free_addresses(1), objects=objects.values()):
            method, put = await method_of(objects, first), objects["Dict"].put.using(timeout_s=600)
            impatient = method.using(timeout_s=0.01)(*COMMANDS[first])
            waiting = [asyncio.ensure_future(method.using(timeout_s=600)(*COMMANDS[first]))]
            with pytest.raises(totora.Unavailable):
                await impatient
            with pytest.raises(totora.Unavailable, match="an earlier command"):
                await put.using(timeout_s=0.01)("a", "b")
            waiting.append(put("a", "b" * 10_000))
            with pytest.raises(totora.Overloaded):
                await put("a", "b")
            assert not any(call.done() for call in waiting)
        for call in waiting:
            with pytest.raises((totora.Unavailable, totora.NodeStopped)):
                await call

    run(scenario())


@pytest.mark.parametrize("timeout_s", [0.05, float("nan")])
def test_timeout_ends_waiting(timeout_s):
    async def scenario():
        async with running("node") as objects:
            await objects["Locks"].lock("a", ttl_s=600).acquire()
            for name, arguments in WAITING.items():
                method = await method_of(objects, name)
                with pytest.raises((NotYet, totora.OutcomeUnknown, totora.Unavailable)):
                    await method.using(timeout_s=timeout_s)(*arguments)

    run(scenario())


def test_started_commands_are_coroutines():
    async def scenario():
        async with running("node") as objects:
            put, loop = objects["Queue"].put, asyncio.get_running_loop()
            assert inspect.iscoroutinefunction(put)
            assert inspect.iscoroutine(call := put("a"))
            assert await asyncio.create_task(call) == 1
            sent = await asyncio.to_thread(lambda: asyncio.run_coroutine_threadsafe(put("b"), loop))
            assert await asyncio.wrap_future(sent) == 2
            refused, third = await asyncio.gather(put(7), put("c"), return_exceptions=True)
            assert (type(refused), third) == (InvalidRequest, 3)
            assert await asyncio.create_task(objects["Dict"].get("a")) is None

    run(scenario())


@pytest.mark.parametrize("how", ["cancel", "close"])
def test_abandoned_try_acquire_frees_the_lock(how):
    async def scenario():
        async with running("node") as objects:
            lock = objects["Locks"].lock("a", ttl_s=600)
            call = lock.try_acquire()
            if how == "cancel":
                asyncio.create_task(call).cancel()
            else:
                call.close()
            async with lock as held:
                assert [holder.token for holder in await lock.holders()] == [held.token]

    run(scenario())


def test_options_are_not_a_parameter():
    get = Dict(str).get
    assert list(inspect.signature(Dict.get).parameters) == ["self", "key"]
    assert copy.copy(get.using(timeout_s=1)) == get.using(timeout_s=1) != get
    with pytest.raises(TypeError, match=r"^Dict\.get\(\): too many positional arguments$"):
        get("a", "b")
