"""A lease is renewed until its handle was collected and its owner has ended. All other combinations keep it."""

import asyncio
import gc
import signal
import threading
from contextlib import suppress
from contextvars import ContextVar
from itertools import product

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from totora import LeaseLost, Node, Service, Settings
from totora.classes.objects import Objects
from totora.objects import Dict, Locks, Queue, holding
from totora.sim import Cluster

pytestmark = pytest.mark.slow

TTL_S = 3_600
KINDS = {
    "lock": lambda locks, jobs, name, ttl_s: locks.lock(name, ttl_s=ttl_s).acquire,
    "try_acquire": lambda locks, jobs, name, ttl_s: locks.lock(name, ttl_s=ttl_s).try_acquire,
    "election": lambda locks, jobs, name, ttl_s: locks.election(name, ttl_s=ttl_s).acquire,
    "job": lambda locks, jobs, name, ttl_s: jobs.take,
    "try_take": lambda locks, jobs, name, ttl_s: jobs.try_take,
}


def token_of(handle):
    return getattr(handle, "held", handle).token


def orphaned(caplog):
    records = [record for record in caplog.records if getattr(record, "event", None) == "lease_orphaned"]
    assert all(record.levelname == "WARNING" for record in records)
    return sorted(record.fields["token"] for record in records)


@pytest.fixture
def cluster():
    with Cluster(1, machine=lambda: Objects([Locks(), Queue(str)])) as cluster:
        cluster.start().leader()
        yield cluster


@pytest.fixture
def without_collector(monkeypatch):
    """totora makes no cycle of references with a handle, so an idle process frees it too."""
    monkeypatch.setattr(gc, "collect", lambda: 0)
    gc.disable()
    yield
    gc.enable()


def leases_of(cluster):
    return set(cluster.machine(1).objects["leases"].ttls)


async def in_own_task(taking):
    return (await asyncio.gather(taking))[0]


@pytest.mark.usefixtures("without_collector")
def test_lease_of_a_task(cluster, caplog):
    locks, jobs = cluster.attach(Locks()), cluster.attach(Queue(str, ttl_s=2))
    cases, kept, tasks = {}, [], []

    async def work(case):
        kind, how, end, is_kept = case
        await jobs.put("job")
        taking = KINDS[kind](locks, jobs, str(case), 2)()
        handle = await (taking if how == "await" else in_own_task(taking))
        cases[token_of(handle)] = case
        kept.append(handle if is_kept else None)
        del handle, taking
        await asyncio.sleep(0.01)  # A traceback may refer to the callback that has delivered the handle.
        if end == "fails":
            raise ValueError
        if end == "is cancelled":
            asyncio.current_task().cancel()
        if end != "returns":
            await asyncio.sleep(TTL_S)

    async def start(_):
        ends = "lives", "returns", "fails", "is cancelled"
        table = product(KINDS, ("await", "gather"), ends, (True, False))
        tasks.extend(asyncio.create_task(work(case)) for case in table)
        await asyncio.sleep(0.2)
        assert len(cases) == len(tasks)
        for task in tasks:
            if task.done() and not task.cancelled():
                task.exception()

    cluster.call(start)
    failed = {token for token, case in cases.items() if case[2] in {"fails", "is cancelled"}}
    dropped = {token for token in failed if not cases[token][3]}
    cluster.advance(5)
    assert [cases[token] for token in leases_of(cluster) ^ (cases.keys() - dropped)] == []
    assert orphaned(caplog) == sorted(dropped)
    kept.clear()
    cluster.advance(10)
    assert [cases[token] for token in leases_of(cluster) ^ (cases.keys() - failed)] == []
    assert orphaned(caplog) == sorted(failed)


@pytest.mark.usefixtures("without_collector")
def test_lease_of_a_thread(caplog, monkeypatch):
    monkeypatch.setattr(holding, "_next_renewal_ns", lambda since_ns, _: since_ns + 20_000_000)
    locks, jobs = Locks(), Queue(str, ttl_s=TTL_S)
    node = Node(
        1,
        free_addresses(1),
        objects=[locks, jobs],
        settings=Settings(request_timeout_s=HANG_S),
        data_dir=":memory:",
    )
    cases, kept, threads, finish = {}, [], [], threading.Event()

    async def awaited(take):
        return await take()

    ways = {
        "wait": lambda take: take.wait(),
        "node.wait": node.wait,
        "coroutine at the node": lambda take: node.wait(awaited, take),
        "own loop": lambda take: asyncio.run(awaited(take)),
    }

    def work(case):
        kind, way, lives, is_kept = case
        jobs.put.wait("job")
        kept.append(ways[way](KINDS[kind](locks, jobs, str(case), TTL_S)))
        cases[token_of(kept[-1])] = case
        if not is_kept:
            kept.pop()
        taken.set()
        if lives:
            finish.wait()

    def require_orphaned(tokens):
        eventually_in_thread("they are reported", lambda: tokens <= set(orphaned(caplog)))
        ends = dict(locks.machine.leases.ends)
        eventually_in_thread(
            "the others are renewed",
            lambda: all(locks.machine.leases.ends[token] > ends[token] for token in cases.keys() - tokens),
        )
        assert orphaned(caplog) == sorted(tokens)
        assert {*locks._keeper._held, *jobs._keeper._held} == cases.keys() - tokens

    with node:
        try:
            for case in product(KINDS, ways, (True, False), (True, False)):
                taken = threading.Event()
                threads.append(threading.Thread(target=work, args=(case,)))
                threads[-1].start()
                assert taken.wait(HANG_S)
            require_orphaned({token for token, case in cases.items() if case[2:] == (False, False)})
        finally:
            finish.set()
            for thread in threads:
                thread.join()
        require_orphaned({token for token, case in cases.items() if not case[3]})


def test_error_of_the_owner_is_still_logged():
    locks, messages = Locks(), []

    async def fail():
        await locks.lock("a").acquire()
        raise ValueError

    async def main():
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: messages.append(context["message"])
        )
        async with Node(
            1,
            free_addresses(1),
            objects=[locks],
            settings=Settings(request_timeout_s=HANG_S),
            data_dir=":memory:",
        ):
            await asyncio.wait([asyncio.create_task(fail())])
        gc.collect()

    asyncio.run(main())
    assert messages == ["Task exception was never retrieved"]


def test_block_keeps_its_task_alive(cluster):
    election = cluster.attach(Locks()).election("a", ttl_s=2)

    async def lead():
        async with election:
            await asyncio.Event().wait()

    async def start(_):
        asyncio.create_task(lead())  # noqa: RUF006
        await asyncio.sleep(1)
        gc.collect()

    cluster.call(start)
    assert leases_of(cluster.advance(5))


def test_lease_expires_if_the_exit_of_its_block_never_began(cluster, monkeypatch):
    lock = cluster.attach(Locks()).lock("a", ttl_s=2)

    def interrupted(*_):
        raise TimeoutError

    async def work(_):
        monkeypatch.setattr(lock._tasks, "take", interrupted)
        with suppress(TimeoutError):
            async with lock as held:
                await asyncio.sleep(5)
        assert held.is_held
        await asyncio.sleep(5)  # The end of the lease does not cancel this.
        with pytest.raises(LeaseLost):
            held.check()

    cluster.call(work)
    assert not leases_of(cluster)


def test_looking_up_the_exit_does_not_end_a_lease(cluster):
    lock = cluster.attach(Locks()).lock("a", ttl_s=2)
    leave = lock.__exit__
    held = lock.__enter__()
    del leave
    assert leases_of(cluster.advance(5)) == {held.token}


class StopError(Exception): ...


def cancelled_by(error):
    cancelled = asyncio.CancelledError()
    cancelled.__context__ = error
    return cancelled


ENDS = {
    "KeyboardInterrupt": (KeyboardInterrupt, False),
    "SystemExit": (SystemExit, False),
    "group of exits": (lambda: BaseExceptionGroup("", [SystemExit()]), False),
    "cancelled by an exit": (lambda: cancelled_by(SystemExit()), False),
    "mixed group": (lambda: BaseExceptionGroup("", [SystemExit(), StopError()]), True),
    "error": (StopError, True),
    "cancelled": (asyncio.CancelledError, True),
    "give_back": ({}, False),
    "give_back with a delay": ({"delay_s": 1}, True),
}


@pytest.mark.parametrize(
    ("style", "retry_delay_s"), [("with", 0), ("async with", 0), ("with", 1), ("async with", 1)]
)
def test_orderly_end_uses_no_delivery(cluster, style, retry_delay_s):
    jobs = cluster.attach(Queue(str, deliveries_max=1, retry_delay_s=retry_delay_s))

    async def in_task(end):
        with suppress(BaseException):
            async with await jobs.take() as task:
                if not isinstance(end, dict):
                    raise end()
                await task.give_back(**end)

    def in_thread(end):
        with suppress(BaseException), jobs.take.wait() as task:
            if not isinstance(end, dict):
                raise end()
            task.give_back.wait(**end)

    for name, (end, counts) in ENDS.items():
        id = jobs.put.wait(name)
        if style == "with":
            in_thread(end)
        else:
            cluster.call(lambda _, end=end: in_task(end))
        assert jobs.dead_letters.remove.wait(id) == counts, name
        if not counts:
            with jobs.try_take.wait() as task:
                assert (task.id, task.deliveries) == (id, 1), name


@pytest.mark.parametrize("first", ["lease", "command", "mirror"])
@pytest.mark.parametrize("kind", KINDS)
def test_context_variables_of_an_ended_thread_keep_no_lease(kind, first, caplog, monkeypatch):
    """Flask's `g` is such a variable. The first call of a request also starts the tasks and timers of the client."""
    monkeypatch.setattr(holding, "_next_renewal_ns", lambda since_ns, _: since_ns + 20_000_000)
    locks, jobs, flags = Locks(), Queue(str, ttl_s=TTL_S), Dict(bool)
    service = Service(locks, jobs, flags, settings=Settings(request_timeout_s=HANG_S))
    request, mirror = ContextVar("request"), flags.mirror("")

    def work():
        request.set([])
        if first == "command":
            flags.put.wait("a", True)
        if first == "mirror":
            mirror.copy()
        request.get().append(KINDS[kind](locks, jobs, "a", TTL_S).wait())

    def is_orphaned():
        gc.collect()
        return orphaned(caplog)

    with service.testing():
        jobs.put.wait("job")
        service.close()
        thread = threading.Thread(target=work)
        thread.start()
        thread.join()
        del thread  # Since Python 3.14, this object keeps the context of its thread.
        eventually_in_thread("the lease is reported", is_orphaned, every_s=0.1)


@pytest.mark.parametrize("place", ["main task", "task group", "other task"])
@pytest.mark.parametrize("cause", ["Ctrl-C", "cancellation"])
def test_ctrl_c_in_asyncio_run_uses_no_delivery(place, cause):
    jobs = Queue(str, ttl_s=TTL_S)
    service = Service(jobs, settings=Settings(request_timeout_s=HANG_S))

    async def work(main_task):
        async with await jobs.take():
            signal.raise_signal(signal.SIGINT) if cause == "Ctrl-C" else main_task.cancel()
            await asyncio.Event().wait()

    async def main():
        working = work(asyncio.current_task())
        if place == "task group":
            async with asyncio.TaskGroup() as group:
                group.create_task(working)
        await (working if place == "main task" else asyncio.create_task(working))

    with service.testing():
        jobs.put.wait("job")
        with pytest.raises(KeyboardInterrupt if cause == "Ctrl-C" else asyncio.CancelledError):
            asyncio.run(main())
        with jobs.take.wait() as task:
            assert task.deliveries == (1 if cause == "Ctrl-C" else 2)
