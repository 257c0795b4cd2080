"""Tests of locks, elections, queues and barriers in virtual time, as a service uses them. Clients wait, give up and crash."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from itertools import pairwise
from typing import Any

import pytest

from totora.classes.objects import Objects
from totora.classes.ready_made.locks import Locks as LocksMachine
from totora.classes.store.containers import pages
from totora.config import Settings
from totora.errors import LeaseLost, NotYet
from totora.objects import Barriers, Held, Jobs, Locks, Queue, Task
from totora.sim import Cluster
from totora.sim.cluster import Pending

TTL_S = 10.0
SLACK_S = 0.2
"""The time for a commit and a round trip."""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(3, machine=Locks) as cluster:
        cluster.start().leader()
        yield cluster


def room(cluster: Cluster) -> tuple[int, int]:
    """Return the number of holders of "x" and the number of waiting clients."""
    machine = cluster.machine(cluster.leader()).objects["Locks"]
    assert isinstance(machine, LocksMachine)
    found = machine.rooms.get("x")
    return (0, 0) if found is None else (len(found.inside), len(found.waiting))


def hold(cluster: Cluster, seconds: float, *, at: int | None = None) -> Pending[tuple[int, float, float]]:
    """Hold the lock for this time in a separate process.

    Return the token, and the times at which it was acquired and released.
    """
    locks = cluster.attach(Locks())

    async def work(_: object) -> tuple[int, float, float]:
        async with locks.lock("x", ttl_s=TTL_S) as held:
            began = cluster.now
            await asyncio.sleep(seconds)
            held.check()
            return held.token, began, cluster.now

    return cluster.spawn(work, at=at)


def acquired(cluster: Cluster, *, at: int | None = None) -> Held:
    """Acquire the lock in a process that continues to run."""
    locks = cluster.attach(Locks())
    return cluster.call(lambda _: locks.lock("x", ttl_s=TTL_S).acquire(), at=at)


# -- waiting


@pytest.mark.slow
def test_lock_is_mutually_exclusive(cluster: Cluster) -> None:
    """Clients get the lock in the order of their requests, through any node.

    They hold it for much longer than the duration of a lease.
    """
    working: list[Pending[tuple[int, float, float]]] = []
    for id in (3, 1, 2, 1):
        working.append(hold(cluster, 2 * TTL_S, at=id))
        cluster.advance(0.1)
    held = [work.result(within=200) for work in working]
    assert held == sorted(held), "tokens rise"
    for (_, _, ended), (_, began, _) in pairwise(held):
        assert ended <= began <= ended + SLACK_S
    assert room(cluster) == (0, 0)


@pytest.mark.slow
def test_long_wait_keeps_queue_position(cluster: Cluster) -> None:
    first = hold(cluster, 3 * TTL_S)
    cluster.advance(0.1)
    second = hold(cluster, 0)
    cluster.advance(2 * TTL_S)
    third = hold(cluster, 0)
    assert [each.result()[0] for each in (first, second, third)] == [1, 2, 3]


@pytest.mark.slow
def test_timed_out_waiter_leaves_queue(cluster: Cluster) -> None:
    working = hold(cluster, 5)
    cluster.advance(0.1)
    lock = cluster.attach(Locks()).lock("x")
    began = cluster.now
    with pytest.raises(NotYet, match="held by others"):
        cluster.call(lambda _: lock.acquire(timeout_s=2))
    assert 2 <= cluster.now - began <= 2 + SLACK_S
    cluster.advance(SLACK_S)
    assert room(cluster) == (1, 0)
    working.result()


@pytest.mark.slow
@pytest.mark.parametrize("others", [0, 1])
@pytest.mark.parametrize("after_s", [0.0, 0.0001, 0.0003])
def test_cancellation_releases_lock(cluster: Cluster, others: int, after_s: float) -> None:
    """The lock or the place in the queue is released, even if the client had not received it yet."""
    if others:
        acquired(cluster)
    locks = cluster.attach(Locks())

    async def give_up(_: object) -> bool:
        entering = asyncio.create_task(locks.lock("x", ttl_s=1_000).acquire())
        await asyncio.sleep(after_s)
        entering.cancel()
        await asyncio.wait((entering,))
        return entering.cancelled()

    assert cluster.call(give_up)
    cluster.advance(SLACK_S)
    assert room(cluster) == (others, 0)


@pytest.mark.slow
def test_cancelled_waiter_leaves_queue(cluster: Cluster) -> None:
    acquired(cluster)
    lock = cluster.attach(Locks()).lock("x", ttl_s=1_000)

    async def give_up(_: object) -> None:
        async with asyncio.timeout(2):
            async with lock:
                raise AssertionError("another has it")

    async def given_up(node: object) -> bool:
        try:
            await give_up(node)
        except TimeoutError:
            return True
        return False

    assert cluster.call(given_up)
    cluster.advance(SLACK_S)
    assert room(cluster) == (1, 0)


@pytest.mark.slow
def test_nonblocking_acquire(cluster: Cluster) -> None:
    lock = cluster.attach(Locks()).lock("x")
    held = cluster.call(lambda _: lock.try_acquire())
    assert held is not None
    assert cluster.call(lambda _: lock.try_acquire()) is None
    cluster.call(lambda _: held.release())
    assert not held.is_held
    assert cluster.call(lambda _: lock.try_acquire()) is not None


@pytest.mark.slow
def test_acquire_waits_for_leader(cluster: Cluster) -> None:
    """The client waits longer than the timeout of a single request."""
    leader = cluster.leader()
    others = cluster.others(leader)
    cluster.kill(*others)
    asked = hold(cluster, 1, at=leader)
    cluster.advance(30)
    assert not asked.done
    cluster.start(*others)
    asked.result()


@pytest.mark.slow
def test_semaphore_may_be_entered_twice_by_one_task(cluster: Cluster) -> None:
    semaphore = cluster.attach(Locks()).semaphore("x", 2)

    async def work(_: object) -> tuple[int, int]:
        async with semaphore as outer:
            async with semaphore as inner:
                assert room(cluster) == (2, 0)
            assert outer.is_held
            assert not inner.is_held
            return outer.token, inner.token

    assert cluster.call(work) == (1, 2)
    assert room(cluster) == (0, 0)


# -- lost locks


@pytest.mark.slow
def test_lost_lock_cancels_body(cluster: Cluster) -> None:
    """The body is cancelled when the lock is lost and before another client gets it. LeaseLost contains the reason."""
    holder = min(cluster.others(cluster.leader()))
    locks = cluster.attach(Locks())
    notified_at: list[float] = []

    async def work(_: object) -> None:
        async with locks.lock("x", ttl_s=TTL_S) as held:
            try:
                await asyncio.sleep(1_000)
            except asyncio.CancelledError:
                assert not held.is_held
                notified_at.append(cluster.now)
                raise

    working = cluster.spawn(work, at=holder)
    cluster.advance(25)
    cut_off = cluster.now
    cluster.partition({holder}, cluster.others(holder))
    token, began, _ = hold(cluster, 1, at=cluster.leader()).result()
    with pytest.raises(LeaseLost, match="did not reach the cluster in time"):
        working.result()
    assert 0.5 * TTL_S <= notified_at[0] - cut_off <= 0.8 * TTL_S
    assert notified_at[0] < began <= cut_off + TTL_S + 1 + SLACK_S
    assert token == 2


def test_lease_counts_from_the_request(cluster):
    """The response is late, and the holder cannot know how long the lease has existed by then."""
    leader = cluster.leader()
    holder = min(cluster.others(leader))
    locks = cluster.attach(Locks())
    cluster.advance(1).pause(leader)
    acquiring = cluster.spawn(lambda _: locks.lock("x", ttl_s=TTL_S).acquire(), at=holder)
    requested = cluster.now
    cluster.advance(0.5).resume(leader)
    held = acquiring.result()
    cluster.partition({holder}, cluster.others(holder))
    assert held.is_held
    cluster.advance(requested + 0.8 * TTL_S + SLACK_S - cluster.now)
    assert not held.is_held


@pytest.mark.slow
def test_paused_holder_gets_error_on_exit(cluster: Cluster) -> None:
    """The process was blocked, so its timers could not cancel the body. The error is raised at the end of the body."""
    holder = min(cluster.others(cluster.leader()))
    working = hold(cluster, 2 * TTL_S, at=holder)
    cluster.advance(1).pause(holder)
    cluster.advance(2 * TTL_S).resume(holder)
    with pytest.raises(LeaseLost):
        working.result()


@pytest.mark.slow
@pytest.mark.parametrize("why", ["cancelled", "raised"])
def test_exception_or_cancellation_releases_lock(cluster: Cluster, why: str) -> None:
    """The exception or cancellation continues unchanged."""
    locks = cluster.attach(Locks())

    async def body() -> None:
        async with locks.lock("x"):
            if why == "raised":
                raise NotYet("enough")
            await asyncio.sleep(1_000)

    async def work(_: object) -> BaseException | None:
        task = asyncio.create_task(body())
        await asyncio.sleep(1)
        task.cancel()
        await asyncio.wait((task,))
        return None if task.cancelled() else task.exception()

    assert (cluster.call(work) is None) == (why == "cancelled")
    assert room(cluster) == (0, 0)


@pytest.mark.slow
def test_stale_fencing_token_is_refused(cluster: Cluster) -> None:
    """A paused process believes that it still has the lock. The token lets the systems to which it writes detect this."""
    holder = min(cluster.others(cluster.leader()))
    late = acquired(cluster, at=holder)
    cluster.pause(holder)
    other = acquired(cluster, at=cluster.leader())
    assert other.token > late.token
    assert other.is_held
    assert not late.is_held
    with pytest.raises(LeaseLost):
        late.check()


@pytest.mark.slow
@pytest.mark.parametrize("leaders", [0, 1, 2])
def test_change_of_the_leader_never_shortens_a_lease(leaders: int) -> None:
    """Each election extends the lease by its duration, and by up to a second that was not in the log."""
    with Cluster(5, machine=Locks, seed=leaders) as cluster:
        holder = max(cluster.start().others(cluster.leader()))
        acquired(cluster, at=holder)
        cluster.kill(holder)
        killed = cluster.now
        waiting = hold(cluster, 0, at=min(cluster.others(holder, cluster.leader())))
        lost_s = 0.0
        for _ in range(leaders):
            cluster.advance(2)
            leader, before = cluster.leader(), cluster.now
            cluster.transfer() if cluster.chance.random() < 0.5 else cluster.kill(leader).start(leader)
            cluster.leader()
            lost_s += cluster.now - before + 1
        _, began, _ = waiting.result()
        assert killed + TTL_S - SLACK_S <= began <= killed + TTL_S + lost_s + SLACK_S


@pytest.mark.slow
def test_one_command_renews_all_leases(cluster: Cluster) -> None:
    locks = cluster.attach(Locks())

    async def take(_: object) -> list[Held]:
        return [await locks.lock(f"{number}", ttl_s=TTL_S).acquire() for number in range(20)]

    held = cluster.call(take)
    before = len(cluster.values(1))
    cluster.advance(10 * TTL_S)
    assert all(each.is_held for each in held)
    assert len(cluster.values(1)) - before <= 4 * 10 + 1

    async def release(_: object) -> None:
        await asyncio.gather(*(each.release() for each in held))

    cluster.call(release)
    cluster.advance(1)
    before = len(cluster.values(1))
    cluster.advance(10 * TTL_S)
    assert len(cluster.values(1)) == before, "who holds nothing says nothing"


@pytest.mark.slow
def test_short_lease_beside_a_long_one_is_kept(cluster: Cluster) -> None:
    locks = cluster.attach(Locks())

    async def take(_: object) -> Held:
        await locks.lock("long", ttl_s=1_000).acquire()
        await asyncio.sleep(1)
        return await locks.lock("short", ttl_s=1).acquire()

    held = cluster.call(take)
    cluster.advance(30)
    assert held.is_held


# -- elections


@pytest.mark.slow
def test_election_is_observed(cluster: Cluster) -> None:
    seen: list[tuple[str | None, float]] = []
    watching = cluster.attach(Locks()).election("x")

    def note(name: str | None) -> None:
        seen.append((name, cluster.now))

    async def watch(_: object) -> None:
        async for leader in watching.observe():
            note(None if leader is None else leader.note)

    async def campaign(name: str, seconds: float) -> None:
        async with offices[name]:
            await asyncio.sleep(seconds)

    offices = {name: cluster.attach(Locks()).election("x", note=name) for name in ("ann", "bob")}
    leader = cluster.leader()
    cluster.spawn(watch, at=leader)
    cluster.advance(0.1)
    for name, seconds in (("ann", 20.0), ("bob", 10.0)):
        cluster.spawn(lambda _, name=name, seconds=seconds: campaign(name, seconds), at=leader)  # type: ignore[misc]
        cluster.advance(0.1)
    elected = cluster.call(lambda _: watching.leader())
    assert elected is not None
    assert elected.note == "ann"
    cluster.advance(40)
    assert [name for name, _ in seen] == [None, "ann", "bob", None]
    assert seen[3][1] - seen[2][1] == pytest.approx(10, abs=SLACK_S)


# -- queues


@pytest.fixture
def queues() -> Iterator[Cluster]:
    with Cluster(3, machine=lambda: Queue(str)) as cluster:
        cluster.start().leader()
        yield cluster


def worker(queues: Cluster) -> Queue[str]:
    return queues.attach(Queue(str, ttl_s=TTL_S))


def in_queue(cluster: Cluster, ask: Callable[[Queue[str]], Awaitable[Any]]) -> Any:
    jobs = worker(cluster)
    return cluster.call(lambda _: ask(jobs))


@pytest.mark.slow
def test_job_of_dead_worker_is_redelivered(queues: Cluster) -> None:
    dies = min(queues.others(queues.leader()))
    in_queue(queues, lambda jobs: jobs.put("mail"))
    jobs = worker(queues)
    queues.call(lambda _: jobs.take(), at=dies)
    queues.advance(3 * TTL_S)
    assert in_queue(queues, lambda jobs: jobs.try_take()) is None, "as long as it lives it has the job"
    queues.kill(dies)
    killed = queues.now
    task = in_queue(queues, lambda jobs: jobs.take())
    assert isinstance(task, Task)
    assert (task.value, task.deliveries) == ("mail", 2)
    assert 0.5 * TTL_S <= queues.now - killed <= TTL_S + SLACK_S


@pytest.mark.slow
def test_job_completes_on_block_exit(queues: Cluster) -> None:
    """After an error another worker gets the job. A job that the body completed explicitly stays completed."""
    jobs = worker(queues)

    async def work(_: object) -> list[tuple[str, int]]:
        seen: list[tuple[str, int]] = []
        for name in ("good", "bad", "by hand"):
            await jobs.put(name)
        async for task in jobs:
            seen.append((task.value, task.deliveries))
            try:
                async with task:
                    if task.value == "by hand":
                        await task.done()
                    if task.value == "bad" and task.deliveries == 1:
                        raise ValueError("not yet")
            except ValueError:
                continue
            if len(seen) == 4:
                break
        assert await jobs.count() == Jobs(0, 0)
        return seen

    assert queues.call(work) == [("good", 1), ("bad", 1), ("bad", 2), ("by hand", 1)]


@pytest.mark.slow
def test_late_completion_raises(queues: Cluster) -> None:
    late = min(queues.others(queues.leader()))
    in_queue(queues, lambda jobs: jobs.put("mail"))
    jobs = worker(queues)
    task = queues.call(lambda _: jobs.take(), at=late)
    queues.partition({late}, queues.others(late))
    again = in_queue(queues, lambda jobs: jobs.take())
    assert again.deliveries == 2
    queues.heal()
    with pytest.raises(LeaseLost, match="another worker"):
        queues.call(lambda _: task.done(), at=late)
    queues.call(lambda _: again.done())
    assert in_queue(queues, lambda jobs: jobs.count()) == Jobs(0, 0)


@pytest.mark.slow
def test_worker_waits_through_a_failure(queues: Cluster) -> None:
    """The worker loses its place in the queue and takes a new one."""
    waits = min(queues.others(queues.leader()))
    jobs = worker(queues)
    waiting = queues.spawn(lambda _: jobs.take(), at=waits)
    queues.advance(1).partition({waits}, queues.others(waits))
    queues.advance(3 * TTL_S).heal()
    in_queue(queues, lambda jobs: jobs.put("mail"))
    assert waiting.result().value == "mail"


# -- barriers


@pytest.mark.slow
def test_barrier_waits_for_all_parties() -> None:
    with Cluster(3, machine=Barriers) as cluster:
        cluster.start().leader()
        arrived: list[Pending[None]] = []
        for id in cluster.ids:
            barriers = cluster.attach(Barriers())
            assert not any(each.done for each in arrived)
            arrived.append(cluster.spawn(lambda _, b=barriers: b.wait("b", 3), at=id))  # type: ignore[misc]
            cluster.advance(2 * TTL_S)
        assert all(each.done for each in arrived)
        alone = cluster.attach(Barriers())
        with pytest.raises(NotYet, match="1 of 3"):
            cluster.call(lambda _: alone.wait("b", 3, timeout_s=1))
        cluster.advance(SLACK_S)
        assert cluster.machine(1).objects["Barriers"].gates == {}


@pytest.mark.slow
def test_more_leases_than_fit_into_one_entry_are_renewed():
    with Cluster(1, machine=Locks, settings=Settings(segment_bytes=64 << 10, entry_max_bytes=64)) as cluster:
        cluster.start().leader()
        locks = cluster.attach(Locks())

        async def acquire_all(_):
            return await asyncio.gather(*(locks.lock(str(n), ttl_s=TTL_S).acquire() for n in range(150)))

        held = cluster.call(acquire_all)
        cluster.advance(2 * TTL_S)
        assert sum(each.is_held for each in held) == 150


@pytest.mark.slow
def test_long_leases_are_not_renewed_with_short_ones(cluster):
    locks = cluster.attach(Locks())
    cluster.call(lambda _: asyncio.gather(*(locks.lock(str(n), ttl_s=1_000).acquire() for n in range(20))))
    short = cluster.call(lambda _: locks.lock("short", ttl_s=1).acquire())
    cluster.advance(2)
    renewed = [lease for command in cluster.values(1) for lease in getattr(command, "leases", ())]
    assert renewed.count(short.token) >= 8
    assert renewed.count(1) <= 1


@pytest.mark.slow
def test_jobs_and_holders_are_read_in_pages(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_MAX", 2)
    with Cluster(1, machine=lambda: Objects([Locks(), Queue(str)])) as cluster:
        locks, jobs = cluster.start().attach(Locks()), cluster.attach(Queue(str))

        async def work(_):
            held = [await locks.lock(name).acquire() for name in "edcba"]
            await asyncio.gather(*map(jobs.put, "edcba"), held[0].release())
            await (await jobs.take()).done()
            await jobs.take()
            assert [item async for item in jobs.items()] == list(enumerate("dcba", 2))
            assert [(each.token, name) async for name, each in locks.items()] == list(enumerate("dcba", 2))

        cluster.call(work)
