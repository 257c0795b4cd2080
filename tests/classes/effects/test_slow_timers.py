"""Timers take turns like a client, and back off if they hit the time limit."""

import asyncio
import random
from dataclasses import dataclass, replace
from itertools import pairwise
from types import SimpleNamespace

import pytest

from tests.classes.effects.mill import client_at
from totora import Context, Transactional, command, query
from totora.classes.declaring.timers import REPEATING_IDS, Timers
from totora.classes.effects import timer_pauses
from totora.classes.effects.timer_pauses import TimerPauses
from totora.machines import Objects
from totora.raft.client.diagnosis import diagnose
from totora.rules import Rule
from totora.sim import World
from totora.sim.env.sleepers import Sleepers

pytestmark = pytest.mark.slow

HANGS_MS = 10**9


@dataclass
class Source:
    """Decoding it takes this time, while `is_slow`."""

    duration_ms: int
    is_slow = False
    spend = None

    def __post_init__(self):
        if Source.is_slow:
            Source.spend(self.duration_ms)


class Reports(Transactional):
    steps_s: tuple[float, ...] = ()

    def __init__(self, spend=None):
        self._spend = spend
        super().__init__()

    @command
    def repeat(self, period_s: float, duration_ms: int) -> int:
        return Context(self).every(period_s, self.report, duration_ms)

    @command
    def plan(self, count: int, duration_ms: int) -> None:
        for _ in range(count):
            Context(self).after(0, self.report, duration_ms)

    @command
    def report(self, duration_ms: int) -> None:
        self._spend(duration_ms)

    @command
    def plan_imports(self, durations_ms: list[int]) -> None:
        for duration_ms in durations_ms:
            Context(self).after(1, self.load, Source(duration_ms))

    @command
    def load(self, source: Source) -> None:
        self._spend(0)

    @command
    def plan_steps(self, steps: list[tuple[float, int]]) -> None:
        for after_s, duration_ms in steps:
            Context(self).after(after_s, self.step, after_s, duration_ms)

    @command
    def step(self, after_s: float, duration_ms: int) -> None:
        self._spend(duration_ms)
        self.steps_s = (*self.steps_s, after_s)

    @query
    def steps(self) -> tuple[float, ...]:
        return self.steps_s

    @command
    def sell(self) -> None:
        pass


def run(scenario, world=None):
    """The time limit is 1 s. `scenario` gets the simulated times and the durations of all runs of timers."""
    world = world or World(1, size=1)
    world.sleepers = Sleepers(world.loop)
    world.settings = replace(world.settings, command_timeout_s=1, segment_bytes=1 << 20)
    runs = []

    def spend(duration_ms):
        runs.append((world.loop.now_ns / 1e9, duration_ms))
        if duration_ms:
            world.sleepers.sleep(min(duration_ms, 1_500) * 10**6)

    Source.spend = spend
    world.machine = lambda: Objects([Reports(spend)])

    async def whole(_):
        await world.start_all()
        node = (await world.elected()).running
        objects = Objects([reports := Reports()])
        async with client_at(world, 1, objects):
            await scenario(node, reports, objects.program.schedules, runs)

    try:
        world.run(whole)
    finally:
        Source.is_slow = False
        Source.spend = None


def gaps_s(runs):
    began_s = [time_s for time_s, duration_ms in runs if duration_ms == HANGS_MS]
    return [round(later - earlier) for earlier, later in pairwise(began_s)]


def test_repeating_timer_backs_off_alone_until_it_is_cancelled():
    async def scenario(node, reports, operator, runs):
        id = await reports.repeat(2, HANGS_MS)
        await reports.repeat(5, 0)
        await asyncio.sleep(21)
        assert gaps_s(runs) == [2, 5, 9]
        assert sum(duration_ms == 0 for _, duration_ms in runs) == 4
        (sentence,) = node.status().paused_timers
        assert sentence.startswith(f"the repeating timer {id} for Reports.report is paused")
        assert sentence in diagnose({1: node.status()})
        assert await operator.cancel(id, "") == 1
        assert node.status().paused_timers == ()
        await asyncio.sleep(20)
        assert len(gaps_s(runs)) == 3

    run(scenario)


def test_timers_of_one_command_back_off_together_and_none_is_lost():
    async def scenario(node, reports, _, runs):
        await reports.plan(3, HANGS_MS)
        await reports.plan(2, 0)
        await asyncio.sleep(3)
        assert node.status().paused_timers[0].startswith("the timers for Reports.report are paused")
        await reports.sell.using(timeout_s=0.2)()
        await asyncio.sleep(15)
        assert gaps_s(runs) == [1, 5]
        assert ([duration_ms for _, duration_ms in runs[3:]], node.status().paused_timers) == ([0, 0], ())

    run(scenario)


def test_pause_delays_one_run_of_a_healthy_repeating_timer_and_shifts_no_other():
    async def scenario(node, reports, _, runs):
        await reports.repeat(10, 0)
        await asyncio.sleep(17.5)
        await reports.plan(2, HANGS_MS)
        await asyncio.sleep(24)
        healthy_s = [time_s for time_s, duration_ms in runs if duration_ms == 0]
        offsets_s = [time_s - healthy_s[0] for time_s in healthy_s]
        assert offsets_s == pytest.approx([0, 13.5, 20, 30], abs=0.2)

    run(scenario)


@pytest.mark.parametrize("seed", range(6))
def test_timers_of_one_command_succeed_in_the_order_of_their_times(seed):
    chance = random.Random(seed)
    hanging = [(chance.uniform(0, 3), HANGS_MS) for _ in range(3)]
    healthy = [(chance.uniform(0, 20), chance.choice([0, 0, 60])) for _ in range(30)]

    async def scenario(node, reports, _, runs):
        await reports.repeat(0.7, 0)  # Its entries could run a paused timer.
        await reports.plan_steps(healthy + hanging)
        await asyncio.sleep(25)
        assert list(await reports.steps()) == sorted(after_s for after_s, _ in healthy)

    run(scenario)


def test_paused_timers_add_no_entries_and_let_others_pass_however_many_they_are():
    async def scenario(node, reports, _, runs):
        await reports.plan_steps([(0, HANGS_MS)] * 2 + [(0, 0)] * 5_000)
        await asyncio.sleep(2.5)
        first_index = node.status().last_index
        await reports.plan(1, 1)
        await asyncio.sleep(1)
        assert [duration_ms for _, duration_ms in runs] == [HANGS_MS, HANGS_MS, 1]
        assert node.status().last_index - first_index < 10
        assert node.status().timers_set_aside == 0

    run(scenario)


@pytest.mark.parametrize("count", [2, 30])
def test_hanging_repeating_timers_block_a_small_share_of_the_time(count):
    async def scenario(node, reports, _, runs):
        await reports.repeat(3, 0)
        for number in range(count):
            await reports.repeat(10, HANGS_MS + number)
        await asyncio.sleep(200)
        before = len(runs)
        await asyncio.sleep(260)
        assert 0 < sum(duration_ms > 0 for _, duration_ms in runs[before:]) <= 8

    run(scenario)


@pytest.mark.parametrize("count", [1, 2, 13, 100, 2_000])
@pytest.mark.parametrize("spacing", [1, 6, 20])
def test_share_of_hanging_timers_is_small_for_any_number_and_spacing(count, spacing):
    """The time limit is 1. A healthy timer of the same command runs whenever it may."""
    pauses = TimerPauses(1)
    dues = {REPEATING_IDS + number: number * spacing for number in range(count)}
    blocked = 0
    for now in range(2_000):
        paused = pauses.ends_ns(now)
        if "A.b" in paused:
            continue
        pauses.ended(1, "A.b", now)
        id = min(dues.keys() - paused.keys(), key=dues.get, default=None)
        if id is not None and dues[id] <= now:
            blocked += 1
            pauses.interrupted(id, "A.b", now + 1)
            dues[id] = now + count * spacing
    assert blocked < 2_000 * 0.05


def test_cancelling_a_timer_by_id_ends_the_pause_of_its_command():
    async def scenario(node, reports, operator, runs):
        await reports.plan(3, HANGS_MS)
        await reports.plan(1, 0)
        await asyncio.sleep(3)
        (sentence,) = node.status().paused_timers
        assert "`totora timers --command Reports.report`" in sentence
        assert "--cancel" not in sentence
        last_hanging = min(timer.id for timer in (await operator.pending(None, "")).timers)
        assert await operator.cancel(last_hanging, "") == 1
        assert node.status().paused_timers == ()
        await asyncio.sleep(4)
        assert [duration_ms for _, duration_ms in runs] == [HANGS_MS, HANGS_MS, 0]

    run(scenario)


def test_slow_timers_take_turns_with_an_operator_who_cancels_them():
    async def scenario(node, reports, operator, runs):
        await reports.plan(600, 50)
        first_index = node.status().last_index
        for _ in range(10):
            await asyncio.sleep(0.12)
            before = len(runs)
            await reports.sell()
            assert len(runs) - before <= 2
        assert node.status().last_index - first_index < 1_000, "few entries fire no timer"
        assert node.status().busiest_clients[0].name == "timers"
        cancelled = await operator.cancel.using(timeout_s=0.5)(0, "Reports.report")
        await asyncio.sleep(1)
        assert (len(runs) > 20, cancelled + len(runs)) == (True, 600)

    run(scenario)


def test_hanging_checks_of_arguments_back_off_and_stop_no_other_timer():
    async def scenario(node, reports, operator, runs):
        await reports.repeat(0.1, 0)
        await reports.plan_imports([HANGS_MS] * 4)
        Source.is_slow = True
        await asyncio.sleep(4)
        assert node.status().paused_timers[0].startswith("the timers for Reports.load are paused")
        await asyncio.sleep(15)
        assert gaps_s(runs) == [1, 5, 9], "each hangs once"
        healthy_s = [time_s for time_s, duration_ms in runs if duration_ms == 0]
        assert max(later - earlier for earlier, later in pairwise(healthy_s)) < 0.6
        failures = [failure for _, _, failure in await operator.page(0)]
        assert ["decoding its arguments" in failure.error for failure in failures] == [True] * 4

    run(scenario)


def test_slow_checks_that_reach_the_limit_together_fail_no_timer():
    """The rounds end both where a check ends, and where the turn of the timers does."""

    async def scenario(node, reports, operator, runs):
        await reports.plan_imports([90] * 30)
        Source.is_slow = True
        first_index = node.status().last_index
        while (await operator.pending(None, "")).timers:
            await reports.sell()
            await asyncio.sleep(0.3)
        assert sum(duration_ms == 0 for _, duration_ms in runs) == 30
        assert (await operator.page(0), node.status().paused_timers) == ([], ())
        assert node.status().last_index - first_index < 300, "few entries fire no timer"

    run(scenario)


@pytest.mark.parametrize("durations_ms", [[400, 700], [200, 950], [490, 990, 10, 990]])
def test_check_within_the_limit_does_not_fail_because_of_other_checks(durations_ms):
    async def scenario(node, reports, operator, runs):
        await reports.plan_imports(durations_ms)
        Source.is_slow = True
        await asyncio.sleep(15)
        assert await operator.page(0) == []
        assert sum(duration_ms == 0 for _, duration_ms in runs) == len(durations_ms)

    run(scenario)


def test_successes_between_interruptions_end_no_back_off():
    pauses = TimerPauses(1)
    pauses.interrupted(1, "A.b", 100)
    pauses.ended(2, "A.b", 101)
    pauses.interrupted(3, "A.b", 102)
    assert pauses.ends_ns(102) == {"A.b": 106}
    pauses.ended(4, "A.b", 106 + 63)
    assert pauses.records
    pauses.ended(4, "A.b", 106 + 64)
    assert not pauses.records


@pytest.mark.parametrize("is_repeating", [False, True])
def test_pauses_of_many_timers_are_bounded(is_repeating, monkeypatch):
    monkeypatch.setattr(timer_pauses, "RECORDS_MAX", 4)
    pauses = TimerPauses(1)
    for id in range(20):
        pauses.interrupted(id + REPEATING_IDS * is_repeating, "A.b", 0)
    assert len(pauses.records) <= 4
    assert [pauses.ends_ns(now_ns) for now_ns in (0, 63, 64)] == [{"A.b": 64}, {"A.b": 64}, {}]


def test_hidden_timers_run_after_their_node_has_lost_and_regained_the_leadership():
    world = World(1, size=3)

    async def scenario(node, reports, operator, runs):
        first = (await world.elected()).id
        await reports.plan(4, HANGS_MS)
        await reports.plan(1, 0)
        await asyncio.sleep(2.5)
        assert node.status().paused_timers
        await node.transfer(first % 3 + 1)
        await asyncio.sleep(3)
        await (await world.elected()).running.transfer(first)
        await asyncio.sleep(15)
        assert (await world.elected()).id == first
        assert runs[-1][1] == 0

    run(scenario, world)


def test_held_timers_stay_hidden_when_those_that_are_set_aside_are_shown():
    timers = Timers()
    for id in 1, 2, 3:
        timers.insert(id, id, b"", 0)
    timers.hold(1, "A.b")
    timers.set_aside(2)
    timers.end_set_aside()
    assert timers.earliest() == 2
    moment = SimpleNamespace(batch=SimpleNamespace(rules=Rule.TIMERS_IN_ORDER))
    assert timers.fired_by(3, moment) == 1
    assert list(timers.held_for("A.b")) == [1]
