"""Tests that locks and jobs are not left with callers that timed out, were cancelled or died."""

import asyncio

import pytest

from totora import LeaseLost, NotYet, RaftError, Unavailable
from totora.classes.objects import Objects
from totora.objects import Locks, Queue
from totora.sim import Cluster
from totora.state.apply import call_gate

TTL_S = 3_600


@pytest.fixture
def cluster():
    with Cluster(3, machine=lambda: Objects([Locks(), Queue(str)])) as cluster:
        cluster.start().leader()
        yield cluster


def follower(cluster):
    return min(cluster.others(cluster.leader()))


async def give_up(method, how, after_s):
    if how == "timeout":
        with pytest.raises(Unavailable):
            await method.using(timeout_s=after_s)()
    else:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(method(), after_s)


@pytest.mark.parametrize("how", ["timeout", "cancel"])
def test_late_result_is_given_back(cluster, how):
    locks, jobs = cluster.attach(Locks()), cluster.attach(Queue(str, ttl_s=TTL_S, deliveries_max=1))
    lock, leader, caller = locks.lock("x", ttl_s=TTL_S), cluster.leader(), follower(cluster)
    for method in lock.acquire, lock.try_acquire, jobs.take, jobs.try_take:
        id = cluster.call(lambda _: jobs.put("job"), at=caller)
        leases = cluster.machine(leader).objects["leases"]
        before = leases.last
        cluster.pause(leader)
        cluster.call(lambda _, method=method: give_up(method, how, 0.1), at=caller)
        cluster.resume(leader).advance(0.2)
        assert (leases.last, leases.ttls) == (before + 1, {})
        task = cluster.call(lambda _: jobs.take(), at=caller)
        assert (task.id, task.deliveries) == (id, 1)
        cluster.call(lambda _, task=task: task.done(), at=caller)


@pytest.mark.slow
def test_waiter_has_left_when_its_call_ends(cluster):
    lock = cluster.attach(Locks()).lock("x", ttl_s=TTL_S)
    leases = cluster.machine(cluster.leader()).objects["leases"]

    async def work(_):
        held = await lock.acquire()
        with pytest.raises(NotYet):
            await lock.acquire(timeout_s=0.2)
        assert list(leases.ttls) == [held.token]
        await give_up(lock.acquire, "cancel", 0.2)
        assert list(leases.ttls) == [held.token]

    cluster.call(work, at=cluster.leader())


@pytest.mark.slow
def test_release_continues_after_an_outage(cluster):
    lock, jobs = cluster.attach(Locks()).lock("x", ttl_s=TTL_S), cluster.attach(Queue(str, ttl_s=TTL_S))
    caller = follower(cluster)
    _, held, task = cluster.call(
        lambda _: asyncio.gather(jobs.put(""), lock.acquire(), jobs.take()), at=caller
    )
    cluster.partition({caller}, cluster.others(caller)).advance(5)
    cluster.call(lambda _: held.release.using(timeout_s=0.1)(), at=caller)
    with pytest.raises(RaftError):
        cluster.call(lambda _: task.done.using(timeout_s=0.1)(), at=caller)
    cluster.heal().advance(12)
    assert cluster.machine(caller).objects["leases"].ttls == {}


@pytest.mark.parametrize("deliveries_max", [None, 1])
def test_dead_workers_use_no_deliveries(cluster, deliveries_max):
    dead, alive = (cluster.attach(Queue(str, ttl_s=2, deliveries_max=deliveries_max)) for _ in range(2))
    for _ in range(4):
        cluster.spawn(lambda _: dead.take(), at=follower(cluster))
    cluster.advance(0.2).kill(follower(cluster))
    cluster.call(lambda _: alive.put("job"))
    task = cluster.call(lambda _: alive.take(timeout_s=5))
    assert task.deliveries == 1
    cluster.call(lambda _: task.held.release())
    assert cluster.call(lambda _: alive.dead_letters.count()) == (deliveries_max or 0), "a claimed job counts"


@pytest.mark.slow
def test_leases_end_after_an_overload(cluster, monkeypatch):
    lock, leader = cluster.attach(Locks()).lock("x", ttl_s=TTL_S), cluster.leader()

    async def work(_):
        held = await lock.acquire(timeout_s=float("inf"))
        waiter = asyncio.create_task(give_up(lock.acquire, "cancel", 0.2))
        await asyncio.sleep(0.1)
        with monkeypatch.context() as patch:
            patch.setattr(call_gate, "PENDING_CALLS_MAX", 0)
            await held.release()
            await waiter

    cluster.call(work, at=leader)
    assert cluster.advance(2).machine(leader).objects["leases"].ttls == {}


@pytest.mark.slow
@pytest.mark.parametrize("method", ["done", "reject"])
def test_failed_end_of_a_job_can_be_repeated(cluster, method):
    jobs, caller = cluster.attach(Queue(str, ttl_s=TTL_S)), follower(cluster)
    _, task = cluster.call(lambda _: asyncio.gather(jobs.put(""), jobs.take()), at=caller)
    end = getattr(task, method).using(timeout_s=11)
    cluster.partition({caller}, cluster.others(caller)).advance(5)
    for _ in range(2):
        with pytest.raises(RaftError):
            cluster.call(lambda _: end(), at=caller)
    cluster.heal().call(lambda _: end(), at=caller)
    assert cluster.machine(caller).objects["Queue"].jobs == {}


@pytest.mark.slow
def test_lost_lock_is_free_after_an_outage(cluster):
    lock = cluster.attach(Locks()).lock("x", ttl_s=20)

    async def hold(_):
        async with lock:
            await asyncio.sleep(TTL_S)

    holding = cluster.spawn(hold)
    cluster.advance(1).partition({1}, {2}, {3})
    with pytest.raises(LeaseLost):
        holding.result()
    assert cluster.heal().advance(10).machine(1).objects["leases"].ttls == {}


@pytest.mark.slow
@pytest.mark.parametrize("then", ["give_back", "done"])
def test_worker_decides_after_a_refused_done(cluster, monkeypatch, then):
    jobs = cluster.attach(Queue(str, ttl_s=TTL_S))

    async def work(_):
        await jobs.put("")
        with monkeypatch.context() as patch, pytest.raises(RaftError):
            async with await jobs.take() as task:
                patch.setattr(call_gate, "PENDING_CALLS_MAX", 0)
        await asyncio.sleep(2)
        await getattr(task, then)()
        return await jobs.count()

    count = cluster.call(work)
    assert (count.waiting, count.taken) == (then == "give_back", 0)


@pytest.mark.slow
def test_repeated_done_mentions_the_first_call(cluster):
    jobs = cluster.attach(Queue(str, ttl_s=TTL_S))
    _, task = cluster.call(lambda _: asyncio.gather(jobs.put(""), jobs.take()))
    cluster.call(lambda _: give_up(task.done, "cancel", 1e-6))
    with pytest.raises(LeaseLost, match="an earlier call has succeeded"):
        cluster.call(lambda _: task.done())
