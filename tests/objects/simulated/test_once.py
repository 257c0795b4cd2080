"""`Once` in virtual time, on hosts with different clocks that fail and are cut off."""

import asyncio
from datetime import UTC, datetime

import pytest

from totora import ConfigurationError, InvalidRequest, LeaseLost, NotYet
from totora.classes.objects import Objects
from totora.objects import Dict, Locks, Once
from totora.sim import Cluster

pytestmark = pytest.mark.slow

MIDNIGHT = datetime(2030, 1, 7, tzinfo=UTC)
"""A Monday."""


@pytest.fixture
def cluster():
    with Cluster(3, machine=lambda: Objects([Locks(), Dict(str)])) as cluster:
        cluster.start().leader()
        yield cluster


def new_once(cluster, **options):
    locks, records = cluster.attach(Locks()), cluster.attach(Dict(str))
    return Once("report", locks=locks, records=records, **{"per_s": 86_400} | options)


def start(cluster, at, job, clock_s=0, timeout_s=None, **options):
    """Start the job on a host whose clock shows this many seconds after midnight."""
    once = new_once(cluster, **options)

    async def run(node):
        clock = node.clock
        clock.wall_offset_ns = round((MIDNIGHT.timestamp() + clock_s) * 1e9) - clock.now_ns()
        try:
            return await once.run(job, timeout_s=timeout_s)
        except (ValueError, LeaseLost, NotYet) as error:
            return type(error)

    pending = cluster.spawn(run, at=at)
    cluster.advance(0.1)
    return pending


class Job:
    def __init__(self, seconds=1, failures=0):
        self.seconds, self.failures = seconds, failures
        self.begun, self.ended, self.running = [], [], 0

    async def __call__(self, run):
        self.begun.append((run.period - MIDNIGHT).total_seconds())
        self.running += 1
        try:
            await asyncio.sleep(self.seconds)
            if len(self.begun) <= self.failures:
                raise ValueError
            self.ended.append(self.running)
        finally:
            self.running -= 1


def results(*pending):
    return [each.result(within=1_000) for each in pending]


def test_job_runs_once_in_each_period(cluster):
    """Hosts start a little early or late by their own clocks, during the run or after it."""
    job = Job()
    for day_s in 0, 86_400:
        first = start(cluster, 1, job, day_s - 3), start(cluster, 2, job, day_s)
        assert results(*first) == [True, False]
        assert results(start(cluster, 3, job, day_s + 86_000)) == [False]
    assert job.begun == [0, 86_400]


def test_host_whose_clock_is_years_ahead_does_not_prevent_runs(cluster):
    job = Job()
    assert results(start(cluster, 1, job, 1e8), start(cluster, 2, job)) == [True, True]


@pytest.mark.parametrize(
    ("options", "clock_s", "period_s"),
    [
        ({}, -31, -86_400),
        ({"per_s": 60}, -7, -60),
        ({"per_s": 60}, -5, 0),
        ({"per_s": 7 * 86_400}, 6 * 86_400, 0),
        ({"offset_s": 3_600}, 1_800, 3_600 - 86_400),
    ],
)
def test_period(cluster, options, clock_s, period_s):
    job = Job()
    results(start(cluster, 1, job, clock_s, **options))
    assert job.begun == [period_s]


def test_next_host_runs_a_job_that_failed(cluster):
    job = Job(failures=1)
    assert results(*(start(cluster, id, job) for id in (1, 2, 3))) == [ValueError, True, False]


def test_next_host_takes_over_after_a_crash(cluster):
    job = Job(15)
    start(cluster, 1, Job(15))
    waiting = start(cluster, 2, job), start(cluster, 3, job)
    cluster.kill(1)
    assert sorted(results(*waiting)) == [False, True]
    assert job.begun == [0]


def test_job_of_a_host_that_is_cut_off_ends_before_the_next_begins(cluster):
    job = Job(15)
    pending = start(cluster, 1, job), start(cluster, 2, job)
    cluster.partition({1})
    assert results(*pending) == [LeaseLost, True]
    assert (job.begun, job.ended) == ([0, 0], [1])


def test_success_is_recorded_after_an_outage_longer_than_the_lease(cluster):
    job = Job()
    pending = start(cluster, 1, job), start(cluster, 2, job)
    cluster.partition({1}, {2}, {3}).advance(30).heal()
    assert results(*pending) == [True, False]


def test_runs_that_are_longer_than_a_period_do_not_overlap_or_accumulate(cluster):
    job, pending = Job(25), []
    for number in range(4):
        pending.append(start(cluster, 1 + number % 3, job, 10 * number, per_s=10))
        cluster.advance(10)
    assert results(*pending) == [True, NotYet, True, NotYet]
    assert (job.begun, job.ended) == ([0, 20], [1, 1])


def test_records_expire(cluster):
    results(start(cluster, 1, Job(), per_s=60))
    records = cluster.attach(Dict(str))
    assert [key for key, _ in records.items()] == ["once/report/2030-01-07T00:00:00Z"]
    item = records.machine.get.wait("once/report/2030-01-07T00:00:00Z")
    assert item.end_ns / 1e9 == pytest.approx(3_720, abs=30)


def test_asynchronous_job_is_no_success_in_a_thread(cluster):
    once = new_once(cluster)
    with pytest.raises(ConfigurationError, match="asynchronous"):
        once.wait(Job())
    assert [once.wait(lambda run: None) for _ in range(2)] == [True, False]


async def forgets_to_await(run):
    return Job()(run)


@pytest.mark.parametrize(
    ("job", "remedy"), [(lambda run: None, "to_thread"), (forgets_to_await, "await it in the job")]
)
def test_job_that_is_not_awaited_is_no_success(cluster, job, remedy):
    with pytest.raises(ConfigurationError, match=remedy):
        results(start(cluster, 1, job))
    assert results(start(cluster, 2, lambda _: asyncio.sleep(1))) == [True]


def test_timeout_of_zero_waits_only_for_the_cluster(cluster):
    job = Job(5)
    first = start(cluster, 1, job, timeout_s=0)
    assert results(start(cluster, 2, job, timeout_s=0), first) == [NotYet, True]
    assert results(start(cluster, 3, job, timeout_s=0)) == [False]


def generator(run):
    yield


async def asynchronous_generator(run):
    yield


@pytest.mark.parametrize("job", [generator, asynchronous_generator])
def test_generator_is_no_success(cluster, job):
    once = new_once(cluster)
    with pytest.raises(ConfigurationError, match="generator"):
        once.wait(job)
    with pytest.raises(ConfigurationError, match="generator"):
        results(start(cluster, 1, job))
    assert once.wait(lambda run: None)


@pytest.mark.parametrize(
    "options",
    [
        *({"per_s": each} for each in (0, 1.5, "1d", 1e9, float("nan"))),
        {"offset_s": 60},
        {"ttl_s": 0},
        {"records": Dict(int)},
    ],
)
def test_wrong_arguments_are_refused_at_once(options):
    with pytest.raises(InvalidRequest):
        Once("a", **{"per_s": 60, "locks": Locks(), "records": Dict(str)} | options)
