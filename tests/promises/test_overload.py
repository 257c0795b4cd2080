"""An overload costs the calls that do not fit, and no others."""

import asyncio
from collections import Counter

import pytest

from tests.promises.offering import Case, Trial, outcomes_of

NARROW = {"size_bytes": 2_000, "bytes_per_s": 20_000}


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.slow)


@pytest.mark.parametrize(
    ("case", "factor"),
    [
        (Case("stored", "leader", command_ms=200), 2),
        slow(Case("memory", "leader"), 2),
        slow(Case("log", **NARROW), 5),
        slow(Case("log", "follower", **NARROW), 3),
        slow(Case("memory"), 5),
        slow(Case("stored", "follower"), 5),
        slow(Case("stored", senders=10), 5),
        slow(Case("methods", "follower", command_ms=40, trip_ms=200), 5),
        slow(Case("methods", senders=5, command_ms=40, sync_ms=400), 5),
        slow(Case("methods", command_ms=20, size_bytes=20_000, bytes_per_s=125_000), 5),
        # Each of them has about one call in flight, so only the leader can refuse.
        slow(Case("methods", senders=100, command_ms=40, sync_ms=400), 5),
    ],
    ids=lambda each: "-".join(map(str, each[:3])) if isinstance(each, Case) else None,
)
def test_cluster_returns_to_its_rate(case, factor):
    async def scenario(trial):
        possible = await trial.possible_rate()
        settled_s = trial.now_s + 40
        await trial.offer(factor * possible, 60)
        return possible, settled_s

    trial = Trial(case)
    possible, settled_s = trial.run(scenario)
    ended = Counter(call.outcome for call in trial.calls.values() if 0 < call.ended_s - settled_s <= 20)
    assert ended["acknowledged"] >= 0.7 * 20 * possible, ended
    if case.senders <= 10:
        assert ended["acknowledged"] + ended["Overloaded"] >= 0.9 * ended.total(), ended


@pytest.mark.slow
@pytest.mark.parametrize(
    ("place", "factor", "period_s"), [("client", 2, 3), ("leader", 3, 2), ("follower", 2, 2)]
)
def test_cluster_serves_an_overload_that_comes_in_waves(place, factor, period_s):
    """The calls of a wave begin in one iteration of the event loop, so they form one group."""

    async def scenario(trial):
        settled_s = trial.now_s + 40
        for _ in range(60 // period_s):
            for _ in range(4 * factor * period_s):
                trial.call()
            await trial.world.sleep(period_s)
        return settled_s

    trial = Trial(Case("stored", place, command_ms=250))
    settled_s = trial.run(scenario)
    ended = Counter(call.outcome for call in trial.calls.values() if 0 < call.ended_s - settled_s <= 20)
    assert ended["acknowledged"] >= 0.7 * 20 * 4, ended


async def time_out_once(trial, timeout_s):
    """Let a few calls time out right after an answer, behind two slow commands."""
    tasks = []
    for cost_ms in 560 * timeout_s, 560 * timeout_s, *[1] * 6:
        tasks.append(trial.call(timeout_s, cost_ms))
        await trial.world.sleep(0.02)
    assert await outcomes_of(tasks) == {"acknowledged": 1, "OutcomeUnknown": 7}


async def bursts_after_one_timeout(trial):
    await time_out_once(trial, 5)
    await trial.world.sleep(1)
    tasks = []
    for _ in range(3):
        for _ in range(45):
            tasks.append(trial.call())
            await trial.world.sleep(0.004)
        await trial.world.sleep(7.8)
    return tasks


async def distant_calls_after_one_timeout(trial):
    await trial.offer(2, 5, timeout_s=2)
    await trial.world.sleep(2)
    await time_out_once(trial, 2)
    await trial.world.sleep(1)
    return await trial.offer(2, 30, timeout_s=2)


async def burst_near_the_timeout(trial):
    return [trial.call() for _ in range(45)]


async def workers_near_the_timeout(trial):
    """Each of 40 workers waits 4 s of its 5 s, while an impatient call times out among their answers."""
    end_s = trial.now_s + 30

    async def work(number):
        await trial.world.sleep(number / 20)
        while trial.now_s < end_s:
            await trial.call()

    workers = asyncio.gather(*(work(number) for number in range(40)))
    await trial.world.sleep(8)
    impatient = trial.call(1)
    assert await impatient == "OutcomeUnknown"
    await workers
    return [task for task in trial.tasks if task is not impatient]


async def calls_behind_one_slow_command(trial):
    """The calls of the first 2 s time out behind a command of 7 s. No answer arrives meanwhile."""
    await trial.offer(20, 1, cost_ms=1)
    trial.call(60, 7_000)
    await trial.offer(20, 2.5, cost_ms=1)
    return await trial.offer(20, 8, cost_ms=1)


async def proposals_beside_a_slow_apply(trial):
    return await trial.offer(30, 12, waits_for_result=False)


async def burst_after_an_overload(trial):
    """The limit has ended, so a burst gets its whole timeout."""
    assert "Overloaded" in await outcomes_of(await trial.offer(20, 15))
    await trial.offer(2, 20)
    await trial.world.sleep(1)
    return [trial.call() for _ in range(45)]


async def burst_right_after_a_healed_link(trial):
    trial.set_links(100, 20_000)
    assert "Overloaded" in await outcomes_of(await trial.offer(30, 12))
    trial.set_links(100)
    while await trial.call() != "acknowledged":
        pass
    await trial.offer(30, 1)
    return [trial.call() for _ in range(500)]


@pytest.mark.parametrize(
    ("scenario", "case"),
    [
        (burst_near_the_timeout, Case("stored")),
        slow(workers_near_the_timeout, Case("stored")),
        slow(bursts_after_one_timeout, Case("stored")),
        slow(bursts_after_one_timeout, Case("stored", "leader")),
        slow(distant_calls_after_one_timeout, Case("stored", "follower", command_ms=1, trip_ms=400)),
        slow(calls_behind_one_slow_command, Case("stored")),
        slow(calls_behind_one_slow_command, Case("methods", "follower")),
        slow(proposals_beside_a_slow_apply, Case("stored", "leader")),
        slow(burst_after_an_overload, Case("stored")),
        slow(burst_after_an_overload, Case("stored", "follower")),
        slow(burst_right_after_a_healed_link, Case("log", "follower", size_bytes=2_000)),
    ],
    ids=lambda each: "-".join(each[:2]) if isinstance(each, Case) else None,
)
def test_calls_that_fit_are_served(scenario, case):
    async def outcomes(trial):
        return await outcomes_of(await scenario(trial))

    assert set(Trial(case).run(outcomes)) == {"acknowledged"}
