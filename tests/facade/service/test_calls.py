"""Calls of a service from threads and event loops."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from threading import Event
from unittest.mock import create_autospec

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, eventually_in_thread, run
from tests.facade.service.shop import Seats, Shop, Taken
from tests.machinery.nodes import QUICK
from totora import Client, ConfigurationError, LeaseLost, Node, NodeStopped, Service, Since
from totora.etcd import Etcd
from totora.objects import Counter, Dict, Locks

pytestmark = pytest.mark.slow


def test_threads_and_loops_at_once(shop):
    shop.service.close()  # All of them make the first call.
    with ThreadPoolExecutor(8) as pool:
        calls = [pool.submit(shop.work, f"t{n}") for n in range(4)]
        calls += [pool.submit(run, shop.work_in_task(f"l{n}")) for n in range(4)]
        for call in calls:
            call.result()
    shop.check(8)


def test_commands_keep_their_order(shop):
    async def send():
        calls = [
            shop.numbers.put(str(n), n) if n % 2 else shop.numbers.put_if(str(n), n, 0) for n in range(50)
        ]
        return [await call for call in reversed(calls)]

    assert run(send()) == list(range(50, 0, -1))


def test_lock_and_watch_outlive_their_loop(shop):
    changes = shop.numbers.watch(revision=0)
    held = run(shop.locks.lock("a").acquire())
    with pytest.raises(TimeoutError):
        run(anext(changes), 0.01)
    shop.numbers.put.wait("a", 1)
    assert run(anext(changes)).value == 1
    run(held.release())
    assert list(shop.locks.items()) == []


@pytest.mark.parametrize("kind", ["lock", "job"])
def test_result_of_cancelled_call_is_given_back(shop, kind):
    shop.jobs.put.wait("a")
    lock = shop.locks.lock("a")
    take, is_taken = lock.acquire, lock.holders.wait
    if kind == "job":
        take, is_taken = shop.jobs.take, lambda: not shop.jobs.count.wait().waiting

    async def cancel_late():
        task = asyncio.create_task(take())
        await asyncio.sleep(0)
        eventually_in_thread("it is taken", is_taken)  # Blocks this loop, so the result cannot arrive.
        assert is_taken()
        task.cancel()
        await eventually("it is given back", lambda: not is_taken())

    run(cancel_late())


def test_lost_lock_cancels_body_on_other_loop(shop):
    async def hold():
        async with shop.locks.lock("a") as held:
            shop.seats.caller.wait(held.lose)
            await asyncio.sleep(HANG_S)
            pytest.fail("the body continued")

    with pytest.raises(LeaseLost):
        run(hold())


def test_close_ends_waiting_calls(shop):
    async def wait():
        waiting = asyncio.ensure_future(anext(shop.numbers.watch(revision=0)))
        await shop.visits.add()
        shop.service.close()
        await waiting

    with pytest.raises(NodeStopped):
        run(wait())
    assert shop.visits.add.wait() == 2


def test_etcd_store():
    with Service(store := Etcd()).testing():
        assert run(store.put("a", "1")) + 1 == store.put.wait("a", "2")


def test_exception_shows_remote_line(shop):
    shop.seats.take.wait("A1")
    with pytest.raises(Taken, match=r"^A1 is taken$") as raised:
        shop.seats.take.wait("A1")
    assert raised.value.seats == {"A1"}
    line = Seats.take.function.__code__.co_firstlineno + 3
    assert f'File "tests/facade/service/shop.py", line {line}, in take\n    raise ' in str(
        raised.value.__cause__
    )


@pytest.mark.parametrize("name", ["taken", "rows", "index"])
def test_reading_state_is_an_error(shop, name):
    for seats in shop.seats, Shop().seats:
        with pytest.raises(ConfigurationError, match=f"Seats.{name} .* @query"):
            getattr(seats, name)
        assert repr(seats) == "<Seats>"
    assert Seats().is_free("A1"), "other objects of the class have a state"


def test_assigning_state_is_an_error(shop):
    for seats in shop.seats, Shop().seats:
        with pytest.raises(ConfigurationError, match=r"Seats.taken .* @command"):
            seats.taken = ["A1"]
        seats.note = "not part of the state"
    assert shop.seats.all.wait() == []


def test_own_setattr_is_kept():
    class Own(Seats):
        def __setattr__(self, name, value):
            super().__setattr__(name, value)

    own = Own.__setattr__
    with Client(free_addresses(1), objects=[Own()]):
        assert Own.__setattr__ is own
    assert Own.__setattr__ is own


def test_hooks_of_later_base_classes_run():
    class Own(Seats):
        pass

    class Hooks(Seats):
        def __getattribute__(self, name):
            return "read" if name == "computed" else super().__getattribute__(name)

        def __setattr__(self, name, value):
            super().__setattr__(name, value.upper() if name == "note" else value)

    class Both(Own, Hooks):
        pass

    with Client(free_addresses(1), objects=[Own(), guarded := Both()]):
        for seats in guarded, Both():
            seats.note = "set"
            assert (seats.note, seats.computed) == ("SET", "read")
        with pytest.raises(ConfigurationError, match="@command"):
            guarded.taken = []


def test_object_can_be_the_spec_of_a_mock():
    seats = create_autospec(Shop().seats)
    seats.take.wait("A1")
    seats.take.wait.assert_called_once_with("A1")


def test_thread_name_does_not_allow_reading_state(shop):
    with ThreadPoolExecutor(thread_name_prefix="totora") as pool, pytest.raises(ConfigurationError):
        pool.submit(shop.seats.is_free, "A1").result()


def test_reading_state_at_client_is_refused():
    class Own(Seats):
        pass

    with (
        Client(free_addresses(1), objects=[seats := Own()]),
        pytest.raises(ConfigurationError, match="@query"),
    ):
        seats.is_free("A1")
    assert vars(Own).keys().isdisjoint(("__getattribute__", "__setattr__"))


def test_node_takes_over_the_objects():
    shop = Shop()
    with Node(1, free_addresses(1), objects=shop.service.objects, data_dir=":memory:"):
        shop.seats.take.wait("A1")
        assert shop.seats.taken == ["A1"]


def test_some_objects(shop):
    with closing(Service(seats := Seats())), closing(Service(locks := Locks())), locks.lock("a"):
        seats.take.wait("A1")
    assert shop.seats.all.wait() == ["A1"]


def test_only_objects_of_a_later_version():
    with Service(Seats(), Since(2, Counter())).testing(), closing(Service(Since(2, visits := Counter()))):
        assert visits.add.wait() == visits.get.wait() == 1


@pytest.mark.parametrize("other", [lambda: Counter("unknown"), lambda: Dict(str), lambda: Counter("Seats")])
@pytest.mark.usefixtures("shop")
def test_other_objects_are_refused(other):
    with closing(Service(visits := Counter(), other())), pytest.raises(ConfigurationError, match="refused"):
        visits.add.wait()


def test_rolling_release_fails_no_call(tmp_path):
    nodes, done, names = free_addresses(3), Event(), []
    shop, stacks = Shop(nodes=nodes), {id: ExitStack() for id in nodes}

    def start(id, *added):
        objects = [*Shop().service.objects, *added]
        stacks[id].enter_context(
            Node(id, nodes, objects=objects, data_dir=tmp_path / str(id), settings=QUICK)
        )

    def work():
        while not done.is_set():
            run(shop.work_in_task(name := str(len(names))))
            names.append(name)

    def progress():
        count = len(names)
        eventually_in_thread("a run ends", lambda: len(names) > count or working.done())

    with stacks[1], stacks[2], stacks[3], closing(shop.service), ThreadPoolExecutor(1) as pool:
        for id in nodes:
            start(id)
        working = pool.submit(work)
        try:
            for id in nodes:
                progress()
                stacks[id].close()
                progress()
                start(id, Since(2, Counter("new")))
        finally:
            done.set()
        working.result()
        shop.check(len(names))
