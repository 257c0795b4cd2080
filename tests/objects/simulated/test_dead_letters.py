"""Tests of jobs that cannot be decoded or fail repeatedly.

Workers continue, and no job is lost (docs/appendix/guide/locks-and-queues.md).
"""

from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

from tests.objects.simulated.queues import listed
from tests.released.logs.stored_log import StoredLog
from totora import DecodeFailed, InvalidRequest, Settings
from totora.objects import Jobs, Queue
from totora.sim import Cluster

pytestmark = pytest.mark.slow

SMALL = Settings(segment_bytes=64 << 10, snapshot_bytes=2_000)


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(3, machine=lambda: Queue(str), settings=SMALL) as cluster:
        cluster.start().leader()
        yield cluster


def call(cluster: Cluster, ask: Callable[[], Awaitable[Any]]) -> Any:
    return cluster.call(lambda _: ask())


async def fail(jobs: Queue[Any]) -> None:
    """Take a job and raise an error."""
    with pytest.raises(OSError, match="no route"):
        async with await jobs.take():
            raise OSError("no route")


def test_job_of_another_type_is_delivered_as_its_bytes(cluster: Cluster) -> None:
    """The worker can complete it like any other job, and then gets the next one."""
    texts, numbers = cluster.attach(Queue(str)), cluster.attach(Queue(int, "Queue"))

    async def work() -> None:
        await texts.put("mail")
        await numbers.put(7)
        async for task in numbers:
            async with task:
                if task.id == 1:
                    assert task.encoded == b"mail"
                    with pytest.raises(DecodeFailed, match="job 1 in 'Queue' is not of type int") as raised:
                        _ = task.value
                    assert raised.value.index == 1
                else:
                    assert task.value == 7
                    break
        assert await numbers.count() == Jobs(0, 0)

    call(cluster, work)


def test_undecodable_job_is_dead_lettered(cluster: Cluster) -> None:
    """The restarted worker gets the next job. The dead letter can be returned to the queue for a worker that can decode it."""
    texts, numbers = cluster.attach(Queue(str)), cluster.attach(Queue(int, "Queue"))

    async def work() -> None:
        await texts.put("mail")
        await numbers.put(7)
        with pytest.raises(DecodeFailed):
            async with await numbers.take() as task:
                _ = task.value
        async with await numbers.take() as task:
            assert task.value == 7
        (letter,) = [letter async for letter in texts.dead_letters]
        assert (letter.id, letter.value, letter.encoded, letter.deliveries) == (1, "mail", b"mail", 1)
        assert letter.reason.startswith("job 1 in 'Queue' is not of type int: ")
        assert await texts.dead_letters.requeue(1)
        assert not await texts.dead_letters.requeue(1)
        async with await texts.take() as again:
            assert (again.id, again.value, again.deliveries) == (1, "mail", 1)
        assert await texts.dead_letters.count() == 0

    call(cluster, work)


def test_job_over_delivery_limit_is_dead_lettered(cluster: Cluster) -> None:
    """The worker may raise an error, crash or release its lease. Jobs that can be decoded count the same as others."""
    jobs = cluster.attach(Queue(str, ttl_s=2, deliveries_max=3))
    dies = min(cluster.others(cluster.leader()))
    call(cluster, lambda: jobs.put("bad"))
    call(cluster, lambda: fail(jobs))
    cluster.call(lambda _: jobs.take(), at=dies)
    cluster.kill(dies).advance(5)
    jobs = cluster.attach(Queue(str, ttl_s=2, deliveries_max=3))

    async def work() -> None:
        await jobs.put("good")
        await (await jobs.take()).held.release()
        async with await jobs.take() as task:
            assert task.value == "good"
        reason = "delivered 3 times and never done; last error, in delivery 1: OSError: no route"
        assert await listed(jobs) == [(1, 3, reason)]
        assert await jobs.count() == Jobs(0, 0)

    call(cluster, work)
    cluster.start(dies).settle()


def test_without_a_limit_a_job_is_delivered_for_ever(cluster: Cluster) -> None:
    jobs = cluster.attach(Queue(str))

    async def work() -> None:
        await jobs.put("bad")
        for _ in range(20):
            await fail(jobs)
        assert (await jobs.take()).deliveries == 21
        assert await listed(jobs) == []

    call(cluster, work)


def test_dead_letters_survive_snapshots_and_restarts(cluster: Cluster) -> None:
    jobs = cluster.attach(Queue(str))

    async def work() -> None:
        for number in range(50):
            await jobs.put(f"job {number} " + "x" * 4_000)
            await (await jobs.take()).reject("not today")

    call(cluster, work)
    cluster.settle().restart().settle()
    jobs = cluster.attach(Queue(str))
    assert min(cluster.status(id).first_index for id in cluster.ids) > 1
    assert call(cluster, lambda: listed(jobs)) == [(id, 1, "not today") for id in range(1, 51)]
    assert call(cluster, lambda: jobs.dead_letters.remove(50))
    assert call(cluster, jobs.dead_letters.count) == 49


def test_delivery_limit_is_validated() -> None:
    with pytest.raises(InvalidRequest, match="1 or more"):
        Queue(str, deliveries_max=0)


def test_job_that_has_failed_under_rules_1_becomes_a_dead_letter_only_at_its_next_failure() -> None:
    with StoredLog("DEAD_LETTERS") as log, Cluster(3, machine=lambda: Queue(str)) as cluster:
        jobs = cluster.attach(Queue(str, deliveries_max=1))
        if log.is_recording:
            call(cluster.start(), lambda: jobs.put("bad"))
            for _ in range(2):
                call(cluster, lambda: fail(jobs))
        log.load(cluster.world, "two failures")
        assert call(cluster.start().settle(), lambda: listed(jobs)) == []
        call(cluster, lambda: fail(jobs))
        assert [(id, deliveries) for id, deliveries, _ in call(cluster, lambda: listed(jobs))] == [(1, 3)]
        assert not [fields for _, _, event, fields in cluster.settle().world.log if event == "diverged"]
