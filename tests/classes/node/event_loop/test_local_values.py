"""A value that is slow to decode delays no other value, and costs no other job a delivery."""

import asyncio
import threading
from dataclasses import dataclass

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.machinery.nodes import QUICK
from totora import Node, NodeStopped, Unavailable
from totora.classes.node.threads.local_values import JOB_THREADS_MAX
from totora.objects import Dict, Queue

pytestmark = pytest.mark.slow

IS_ARMED = threading.Event()
MAY_END = threading.Event()
HANGING = []


@dataclass
class Mail:
    hangs: bool

    def __post_init__(self):
        if self.hangs and IS_ARMED.is_set():
            HANGING.append(self)
            MAY_END.wait(HANG_S)


def run(scenario, *objects, after_stop=None):
    async def main():
        async with asyncio.timeout(10):
            async with Node(1, free_addresses(1), objects=objects, settings=QUICK, data_dir=":memory:"):
                await scenario()
            if after_stop is not None:
                await after_stop()

    IS_ARMED.clear()
    MAY_END.clear()
    HANGING.clear()
    try:
        asyncio.run(main())
    finally:
        MAY_END.set()


async def until_hanging(count):
    while len(HANGING) < count:  # noqa: ASYNC110
        await asyncio.sleep(0.001)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_hanging_value_delays_no_other_value_or_job(is_cancelled):
    mails = Dict(Mail, "mails")
    jobs = Queue(Mail, "jobs", deliveries_max=1)

    async def scenario():
        await mails.put("bad", Mail(hangs=True))
        await mails.put("good", Mail(hangs=False))
        await jobs.put(Mail(hangs=False))
        IS_ARMED.set()
        bad = asyncio.ensure_future(mails.get("bad"))
        await until_hanging(1)
        if is_cancelled:
            bad.cancel()
        assert await mails.get.using(timeout_s=2)("good") == Mail(hangs=False)
        assert (await jobs.take(timeout_s=2)).deliveries == 1
        bad.cancel()

    run(scenario, mails, jobs)


def test_threads_are_limited_for_each_object(monkeypatch):
    monkeypatch.setattr("totora.classes.node.threads.local_values.THREADS_MAX", 2)
    mails = Dict(Mail, "mails")
    others = Dict(Mail, "others")

    async def scenario():
        await mails.put("bad", Mail(hangs=True))
        await others.put("good", Mail(hangs=False))
        IS_ARMED.set()
        gets = asyncio.gather(*(mails.get("bad") for _ in range(5)))
        await until_hanging(2)
        assert await others.get("good") == Mail(hangs=False)
        assert len(HANGING) == 2
        MAY_END.set()
        assert len(await gets) == 5

    run(scenario, mails, others)


def test_job_that_outlasts_the_timeout_of_take_is_delivered():
    jobs = Queue(Mail, "jobs", ttl_s=60, deliveries_max=1)

    async def scenario():
        await jobs.put(Mail(hangs=True))
        IS_ARMED.set()
        take = asyncio.ensure_future(jobs.take(timeout_s=0.3))
        await until_hanging(1)
        await asyncio.wait([take], timeout=0.4)
        MAY_END.set()
        assert (await take).deliveries == 1

    run(scenario, jobs)


def test_job_has_few_threads_however_often_it_is_delivered():
    jobs = Queue(Mail, "jobs", ttl_s=60)

    async def scenario():
        await jobs.put(Mail(hangs=True))
        IS_ARMED.set()
        for count in range(1, JOB_THREADS_MAX + 3):
            take = asyncio.ensure_future(jobs.take())
            await until_hanging(min(count, JOB_THREADS_MAX))
            await asyncio.wait([take], timeout=0.1)
            take.cancel()
        take = asyncio.ensure_future(jobs.take())
        await asyncio.wait([take], timeout=0.1)
        assert len(HANGING) == JOB_THREADS_MAX
        MAY_END.set()
        assert (await take).value.hangs

    run(scenario, jobs)


async def abandon_all_threads_of_a_job(jobs):
    await jobs.put(Mail(hangs=True))
    IS_ARMED.set()
    for count in range(1, JOB_THREADS_MAX + 1):
        take = asyncio.ensure_future(jobs.take())
        await until_hanging(count)
        take.cancel()
        await asyncio.wait([take])


def test_threads_of_one_job_count_as_one(monkeypatch):
    monkeypatch.setattr("totora.classes.node.threads.local_values.THREADS_MAX", 2)
    jobs = Queue(Mail, "jobs", ttl_s=60)

    async def scenario():
        await abandon_all_threads_of_a_job(jobs)
        take = asyncio.ensure_future(jobs.take())
        await asyncio.wait([take], timeout=0.1)
        MAY_END.set()
        assert (await take).value.hangs

    run(scenario, jobs)


def test_delivery_that_waits_for_a_thread_ends_with_its_node():
    jobs = Queue(Mail, "jobs", ttl_s=60)
    takes = []

    async def scenario():
        await abandon_all_threads_of_a_job(jobs)
        takes.append(asyncio.ensure_future(jobs.take()))
        await asyncio.wait(takes, timeout=0.1)

    async def after_stop():
        with pytest.raises(NodeStopped):
            await takes[0]
        assert len(HANGING) == JOB_THREADS_MAX

    run(scenario, jobs, after_stop=after_stop)


def test_job_whose_decoding_has_hung_once_is_decoded_again():
    jobs = Queue(Mail, "jobs", ttl_s=60)

    async def scenario():
        await jobs.put(Mail(hangs=True))
        IS_ARMED.set()
        take = asyncio.ensure_future(jobs.take())
        await until_hanging(1)
        take.cancel()
        IS_ARMED.clear()
        assert (await jobs.take()).value.hangs

    run(scenario, jobs)


def test_no_job_is_taken_without_a_thread(monkeypatch):
    jobs = Queue(Mail, "jobs", ttl_s=60, deliveries_max=1)

    async def scenario():
        await jobs.put(Mail(hangs=True))
        IS_ARMED.set()
        take = asyncio.ensure_future(jobs.take())
        await until_hanging(1)
        take.cancel()
        await asyncio.wait([take])
        monkeypatch.setattr("totora.classes.node.threads.local_values.THREADS_MAX", 1)
        for _ in range(10):
            with pytest.raises(Unavailable, match="takes no further job"):
                await jobs.try_take()
        MAY_END.set()
        assert (await jobs.take()).deliveries == 1

    run(scenario, jobs)


def test_dead_letter_names_a_decoding_that_outlasts_the_ttl():
    jobs = Queue(Mail, "jobs", ttl_s=1, deliveries_max=1)

    async def scenario():
        id = await jobs.put(Mail(hangs=True))
        await jobs.put(Mail(hangs=False))
        IS_ARMED.set()
        assert (await jobs.take()).value == Mail(hangs=False)
        assert len(HANGING) == 1
        MAY_END.set()
        (letter,) = [each async for each in jobs.dead_letters]
        assert letter.id == id
        assert "decoding of a value of 'jobs'" in letter.reason

    run(scenario, jobs)
