"""No job blocks its queue, however its deliveries end, and its dead letter says why it has failed."""

import asyncio
from contextlib import suppress

import pytest

from tests.machinery.simulated.releases import back_up_and_restore, client, deploy, logged
from tests.objects.simulated.queues import listed
from tests.released.logs.stored_log import replays
from totora import DecodeFailed, Settings
from totora.classes.ready_made.endings import ERROR_CHARS_MAX, RETURNS_MAX
from totora.objects import Queue
from totora.sim import Cluster
from totora.sim.world import World

pytestmark = pytest.mark.slow

TTL_S = 1


@pytest.fixture
def cluster():
    with Cluster(1, seed=1, machine=lambda: Queue(str)) as cluster:
        yield cluster.start().settle()


def raising(error):
    async def end(task):
        with suppress(type(error)):
            async with task:
                raise error

    return end


async def crash(task):
    task.held.lose()
    await asyncio.sleep(1.5 * TTL_S)


async def give_back_in_handler(task, **delay):
    async with task:
        try:
            raise OSError("no route")
        except OSError:
            await task.give_back(**delay)


# How a delivery ends, whether that counts from the beginning, and the error that it leaves.
ENDINGS = {
    "exit": (raising(SystemExit(2)), False, "SystemExit: 2"),
    "interrupt": (raising(KeyboardInterrupt()), False, "KeyboardInterrupt"),
    "group": (
        raising(BaseExceptionGroup("all", [SystemExit()])),
        False,
        "BaseExceptionGroup: all (1 sub-exception)",
    ),
    "give back": (lambda task: task.give_back(), False, None),
    "give back in a handler": (give_back_in_handler, False, "OSError: no route"),
    "error": (raising(OSError("no route")), True, "OSError: no route"),
    "cancel": (raising(asyncio.CancelledError()), True, "CancelledError"),
    "release": (lambda task: task.held.release(), True, None),
    "crash": (crash, True, None),
}


async def work_off(jobs, end, rounds):
    """End each delivery of the job "bad" in this way. Returns the values and the deliveries that were taken."""
    await jobs.put("bad")
    await jobs.put("good")
    taken = []
    while len(taken) < rounds and (await jobs.count()).waiting:
        task = await jobs.take()
        taken.append((task.value, task.deliveries))
        await (end(task) if task.value == "bad" else task.done())
    return taken


@pytest.mark.parametrize("deliveries_max", [None, 8])
@pytest.mark.parametrize("ending", ENDINGS)
def test_other_jobs_pass_a_job_that_keeps_returning(cluster, ending, deliveries_max):
    end, counts, error = ENDINGS[ending]
    jobs = cluster.attach(Queue(str, ttl_s=TTL_S, deliveries_max=deliveries_max))
    taken = cluster.call(lambda _: work_off(jobs, end, 15))
    assert taken[RETURNS_MAX + 1] == ("good", 1)
    expected = [1] * (0 if counts else RETURNS_MAX) + list(range(1, (deliveries_max or 14) + 1))
    assert [deliveries for value, deliveries in taken if value == "bad"] == expected[:14]
    reason = "delivered 8 times and never done" + (f"; last error: {error}" if error else "")
    assert cluster.call(lambda _: listed(jobs)) == ([(1, 8, reason)] if deliveries_max else [])


@pytest.mark.parametrize("ending", ["exit", "error"])
@replays("LIMITED_RETURNS")
def test_rules_6_keep_their_effect(log, ending):
    with Cluster(1, seed=1, machine=lambda: Queue(str)) as cluster:
        jobs = cluster.attach(Queue(str, deliveries_max=8))
        if log.is_recording:
            taken = cluster.start().settle().call(lambda _: work_off(jobs, ENDINGS[ending][0], 8))
            assert taken == [("bad", 1 if ending == "exit" else count) for count in range(1, 9)]
        log.load(cluster.world, ending)
        letters = [] if ending == "exit" else [(1, 8, "delivered 8 times and never done")]
        assert cluster.start().settle().call(lambda _: listed(jobs)) == letters
        endings = cluster.machine(1).objects["Queue.(endings)"]
        assert (endings.returns, endings.last_leases, endings.errors) == ({}, {}, {})


def wait_and_die(cluster, jobs, count):
    """Workers ask for a job, and never renew their leases."""
    for number in range(count):
        cluster.call(lambda _, ttl_ns=10**9 + number * 10**8: jobs._claims.take(ttl_ns, 1))


def test_workers_that_die_together_count_once(cluster):
    jobs = cluster.attach(Queue(str, deliveries_max=1))
    wait_and_die(cluster, jobs, 3 * RETURNS_MAX)
    cluster.call(lambda _: jobs.put("job"))
    cluster.advance(5)
    assert cluster.call(lambda _: jobs.take()).deliveries == 1


def test_job_that_no_worker_claims_becomes_a_dead_letter(cluster):
    """Each worker dies when it gets the job, and another one is waiting by then."""
    jobs = cluster.attach(Queue(str, deliveries_max=1))
    wait_and_die(cluster, jobs, 1)
    cluster.call(lambda _: jobs.put("job"))
    for _ in range(4 * RETURNS_MAX):
        wait_and_die(cluster, jobs, 1)
        cluster.advance(0.7)
    assert cluster.call(lambda _: jobs.dead_letters.count()) == 1


class UnprintableError(Exception):
    def __str__(self):
        raise TypeError


@pytest.mark.parametrize("retry_delay_s", [0, 1])
@pytest.mark.parametrize(
    ("end", "text"),
    [
        (raising(ValueError("\udcff\nname")), r"ValueError: \udcff name"),
        (raising(ValueError("x" * 10**6)), ("ValueError: " + "x" * ERROR_CHARS_MAX)[:ERROR_CHARS_MAX]),
        (raising(UnprintableError()), "UnprintableError"),
        (lambda task: give_back_in_handler(task, delay_s=1), "OSError: no route"),
    ],
    ids=["surrogate", "long", "no text", "own delay"],
)
def test_dead_letter_has_the_last_error(cluster, end, text, retry_delay_s):
    jobs = cluster.attach(Queue(str, deliveries_max=2, retry_delay_s=retry_delay_s))

    async def work(_):
        await jobs.put("bad")
        await raising(KeyError("first"))(await jobs.take())
        await end(await jobs.take())
        assert await listed(jobs) == [(1, 2, f"delivered 2 times and never done; last error: {text}")]

    cluster.call(work)


@pytest.mark.parametrize("where", ["in the block", "before the block"])
def test_dead_letter_says_that_the_job_could_not_be_decoded(cluster, where):
    texts, numbers = (
        cluster.attach(Queue(str)),
        cluster.attach(Queue(int, "Queue", ttl_s=TTL_S, deliveries_max=1)),
    )

    async def work(_):
        await texts.put("mail")
        task = await numbers.take()
        if where == "in the block":
            with pytest.raises(DecodeFailed):
                async with task:
                    _ = task.value
        else:
            await crash(task)
        ((_, _, reason),) = await listed(texts)
        assert "last error: DecodeFailed: job 1 in 'Queue' is not of type int" in reason

    cluster.call(work)


def test_requeued_job_begins_again_and_leaves_nothing(cluster):
    jobs = cluster.attach(Queue(str, deliveries_max=1))

    async def work(_):
        await work_off(jobs, ENDINGS["exit"][0], 20)
        await jobs.dead_letters.requeue(1)
        await ENDINGS["exit"][0](await jobs.take())
        await (await jobs.take()).done()

    cluster.call(work)
    endings = cluster.machine(1).objects["Queue.(endings)"]
    assert (endings.returns, endings.last_leases, endings.errors) == ({}, {}, {})


@pytest.mark.parametrize("way", ["log", "checkpoint", "snapshot", "backup"])
def test_endings_survive(way):
    def program(_):
        return [Queue(str, deliveries_max=1)]

    async def scenario(world):
        await deploy(world, None, 1, program=program)
        async with client(world, objects := program(None)):
            await work_off(objects[0], ENDINGS["exit"][0], RETURNS_MAX)
        if way in ("snapshot", "backup"):
            await world.hosts[1].running.snapshot()
        if way == "backup":
            await back_up_and_restore(world)
        elif way == "log":
            world.hosts[1].kill()
        await deploy(world, None, 1, program=program)
        async with client(world, objects := program(None)):
            await (await objects[0].take()).give_back()
            reason = "delivered 1 times and never done; last error: SystemExit: 2"
            assert await listed(objects[0]) == [(1, 1, reason)]
        assert logged(world, "diverged") == []
        await world.stop_all()

    World(1, size=1, settings=Settings(segment_bytes=4_096)).run(scenario)
