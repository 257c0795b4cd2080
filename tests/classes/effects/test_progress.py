"""No command or timer keeps the others from being committed, or puts an entry into the log that stops the nodes."""

import asyncio
import time
from decimal import Decimal
from fractions import Fraction

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually
from tests.classes.effects.ledger import RUNS, Ledgers
from totora import (
    CommandInterrupted,
    Context,
    InvalidRequest,
    Node,
    RaftError,
    Settings,
    Transactional,
    command,
    not_yet,
    query,
    wake,
)
from totora.classes.effects.recorder import INTERRUPTED_MAX, TimerSuspected
from totora.classes.node.execution import job
from totora.classes.node.execution.job import refuse_blocker
from totora.classes.ready_made.queues import Job
from totora.machines import Objects
from totora.objects import Queue
from totora.sim import World
from totora.state.supervision.attempts import ENDS_MAX, Attempts

pytestmark = pytest.mark.slow

LIMIT_S = 1.0
"""For endless commands. It applies to the others too, so a busy machine must not stall them for this long."""

IDS = {"float": float, "decimal": Decimal, "fraction": Fraction, "complex": complex}


class Alias:
    """Equals an ID, but is no number."""

    def __init__(self, id):
        self.id = id

    def __hash__(self):
        return hash(self.id)

    def __eq__(self, other):
        return self.id == other


class OddError(Exception):
    def __str__(self):
        raise SystemExit


class Planner(Transactional):
    done: list[str]

    @command
    def hold(self) -> int:
        return Context(self).after(600, self.note, "late")

    @command
    def cancel(self, timer: int, kind: str) -> bool:
        self.done.append(kind)
        return Context(self).cancel(IDS.get(kind, Alias)(timer))

    @command
    def plan(self, names: list[str]) -> None:
        for name in names:
            if name == "put":
                Context(self).after(0, jobs.machine.put, b"\xa1a")
            elif name == "fail":
                Context(self).after(0, jobs.machine.take, -1)
            else:
                Context(self).after(0, self.note, name)

    @command
    def note(self, name: str) -> None:
        RUNS[name] += 1
        while name == "endless" and not RUNS["released"]:
            time.sleep(0.001)
            len(self.done)
        if name == "odd":
            raise OddError
        self.done.append(name)
        wake(self)

    @command
    def plan_ahead(self, names: list[str]) -> None:
        for name in names:
            Context(self).after(1, self.note, name)

    @command
    def put(self) -> int:
        return jobs.put.direct("b")

    @query
    def until(self, name: str) -> list[str]:
        if name not in self.done:
            raise not_yet(self, name)
        return list(self.done)


jobs = Queue(str, "jobs")


def run(scenario, **settings):
    async def whole():
        planner, queue = Planner(), Queue(str, "jobs")
        async with Node(
            1,
            free_addresses(1),
            objects=[planner, queue],
            settings=Settings(request_timeout_s=HANG_S, **settings),
            data_dir=":memory:",
        ):
            await scenario(planner, queue)

    RUNS.clear()
    asyncio.run(whole())


def test_timer_is_cancelled_by_an_equal_number_and_any_other_value_has_no_effect():
    async def scenario(planner, _):
        for kind in IDS:
            timer = await planner.hold()
            with pytest.raises(InvalidRequest, match="the log cannot hold"):
                await planner.cancel(timer, "alias")
            assert [await planner.cancel(timer, kind) for _ in range(2)] == [True, False]
        assert "alias" not in await planner.until("complex")

    run(scenario)


def test_timers_of_ready_made_objects_lose_no_job_and_stop_no_node():
    async def scenario(planner, queue):
        await planner.plan(["put", "fail", "end"])
        await planner.until("end")
        assert await planner.put() == 2
        with pytest.raises(AssertionError, match="would be lost"):
            queue.machine.insert(Job(1, b""), False)
        assert [each.value for each in queue.machine.jobs.values()] == [b"\xa1a", b"b"]

    run(scenario)


def test_error_whose_text_exits_fails_only_its_call():
    async def scenario(planner, _):
        with pytest.raises(RaftError, match="OddError, which cannot be encoded"):
            await planner.note("odd")
        await planner.note("next")

    run(scenario)


@pytest.mark.parametrize("count", [1, 2, 5])
def test_timers_keep_their_order_when_a_slow_command_sets_earlier_ones(count):
    planners, earlier = {}, [f"earlier {n}" for n in range(count)]

    async def scenario(world):
        for id, host in world.hosts.items():
            planners[id] = Planner()
            machine = Objects([planners[id]])
            world.machine = lambda machine=machine: machine
            machine.bind(await host.start())
        await world.elected()
        id = next(id for id, host in world.hosts.items() if host.running.status().role == "leader")
        await planners[id].plan_ahead(["open", "bill", "close"])
        await asyncio.sleep(0.8)
        durations = iter([500_000_000])
        world.hosts[id].query_ns = lambda: next(durations, 0)
        await planners[id].plan(earlier)
        await asyncio.sleep(1)
        assert await planners[id].until("close") == [*earlier, "open", "bill", "close"]

    World(1).run(scenario)


def test_round_of_timers_ends_at_the_first_interrupted_one():
    async def scenario(planner, _):
        await planner.plan(["first", *["endless"] * 4, "last"])
        assert await planner.until("last") == ["first", "last"]
        assert (RUNS["first"], RUNS["endless"]) == (2, 4)

    run(scenario, command_timeout_s=LIMIT_S)


def test_long_round_of_timers_is_committed_in_parts_and_in_order(monkeypatch):
    monkeypatch.setattr(job, "ROUND_NS", 0)

    async def scenario(planner, _):
        await planner.plan(["a", "b", "endless", "c"])
        assert await planner.until("c") == ["a", "b", "c"]
        assert set(RUNS.values()) == {1}

    run(scenario, command_timeout_s=LIMIT_S)


def test_request_has_a_limit_for_interrupted_calls():
    async def scenario(planner, _):
        await planner.note("first")
        outcomes = await asyncio.gather(*(planner.note("endless") for _ in range(20)), return_exceptions=True)
        assert {type(each) for each in outcomes} == {CommandInterrupted}
        assert RUNS["endless"] <= INTERRUPTED_MAX + 1  # The first call may travel alone.
        await planner.note("last")

    run(scenario, command_timeout_s=LIMIT_S)


def test_call_that_blocks_the_event_loop_is_noted_and_fails_after_two_lost_leaderships(monkeypatch):
    blocked = []
    monkeypatch.setattr(Attempts, "blocked", lambda _, call: blocked.append(call))

    async def scenario(planner, _):
        await planner.note("first")
        endless = asyncio.ensure_future(planner.note("endless"))
        await eventually("the command runs", lambda: RUNS["endless"])
        until_s = time.process_time() + 0.4
        while time.process_time() < until_s:
            pass
        RUNS["released"] = 1
        await endless

    run(scenario, heartbeat_s=0.05, election_min_s=0.2, election_max_s=0.4)
    monkeypatch.undo()
    attempts = Attempts(None, print)
    for call, error, remedy in (
        (blocked[-1], CommandInterrupted, "execute_on='all'"),
        ((0, 1), TimerSuspected, "postponed"),
    ):
        for _ in range(ENDS_MAX):
            attempts.begin(call, "A.sort", refuse_blocker=refuse_blocker)
            attempts.blocked(call)
            attempts.blocked(call)
            attempts.lost_leadership()
            attempts.lost_leadership()
        with pytest.raises(error, match=rf"A\.sort has blocked .*{remedy}"):
            attempts.begin(call, "A.sort", refuse_blocker=refuse_blocker)


def test_suspected_timer_runs_later(monkeypatch):
    monkeypatch.setattr("totora.classes.effects.recorder.SUSPENDED_NS", 1_000_000)
    suspicions = [TimerSuspected("it has blocked")]

    def begin(_, call, *__, **___):
        if not call[0] and suspicions:
            raise suspicions.pop()

    async def scenario(planner, _):
        await planner.plan(["nightly"])
        assert (await planner.until("nightly"), suspicions) == (["nightly"], [])

    monkeypatch.setattr(Attempts, "begin", begin)
    run(scenario)


def test_slow_command_that_lets_the_event_loop_run_is_not_noted(monkeypatch):
    blocked = []
    monkeypatch.setattr(Attempts, "blocked", lambda _, call: blocked.append(call))

    async def scenario(cluster):
        cluster.hosts[cluster.leader].query_ns = lambda: 5 * 10**9
        await cluster.ledger(cluster.leader).pay.using(timeout_s=60)(1)

    Ledgers().run(scenario)
    assert blocked == []
