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
