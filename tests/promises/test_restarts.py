"""A restart of the whole cluster never changes acknowledged data silently.

Each run ends all nodes, starts them again, and adds an empty member. `outcomes.judge` decides whether it has ended well,
and each wrong answer on the way needs a warning. `may_be_silent` has the exceptions, which
the last table in docs/design/divergence.md must name too.
"""

import asyncio
import random
from contextlib import nullcontext, suppress
from typing import NamedTuple

import pytest

from tests.machinery.marks import marked
from tests.promises.kinds import KINDS, MEMORY, VARYING_SNAPSHOTS, Kind
from tests.promises.outcomes import judge, look
from tests.promises.site import Site
from totora import RaftError, ReplayMismatch
from totora.state.replica.judging.replay_judge import ReplayJudge
from totora.state.replica.saver import StateSaver

MACHINES = {
    "memory": KINDS["memory"],
    "no_snapshots": Kind(MEMORY.partition("    def snapshot")[0]),
    "varying_snapshots": Kind(MEMORY + VARYING_SNAPSHOTS),
    "stored": KINDS["stored"],
    "sqlite": KINDS["sqlite"],
    "methods": KINDS["methods"],
}
EDITS = {
    "none": {},
    "harmless": {"more": "\n    def describe(self):\n        return 'an account'\n"},
    "effect": {"rate": 2},
}
TOTAL = 310


class Restart(NamedTuple):
    """The plan of a run. Node 1 leads before the restart, and the seed decides which node leads after it.

    endings: "stop", "kill", "power" or "cancel" by node, in the order in which the nodes end.
    order, pause_s: the order in which they return, and the time between their starts.
    has_results: the commands return the total, so that their results show another effect.
    is_young: no node has run long enough for its first checkpoint.
    idle_s: the time between the last command and the end of the first node.
    has_calls: a caller keeps sending commands that add nothing while the nodes return.
    restarts_again: all nodes are stopped and started once more before the empty member joins.
    """

    machine: str
    edit: str
    endings: dict[int, str]
    order: tuple[int, ...] = (1, 2, 3)
    pause_s: float = 0
    has_results: bool = False
    is_young: bool = False
    idle_s: float = 1
    has_calls: bool = False
    restarts_again: bool = False


def generate(machine, edit, seed):
    rng = random.Random(f"{machine} {edit} {seed}")
    return Restart(
        machine,
        edit,
        endings={id: rng.choice(["stop", "kill", "kill", "cancel"]) for id in rng.sample([1, 2, 3], 3)},
        order=tuple(rng.sample([1, 2, 3], 3)),
        pause_s=rng.choice([0, 0, 1, 8]),
        has_results=rng.random() < 0.5,
        is_young=rng.random() < 0.25,
        idle_s=rng.choice([0, 1, 1, 7]),
        has_calls=rng.random() < 0.3,
        restarts_again=rng.random() < 0.2,
    )


def generate_hard(machine, seed):
    """Return a plan in which the edit changes the last commands, and only one node has saved them."""
    rng = random.Random(f"{machine} {seed}")
    *crashed, stopped = order = rng.sample([1, 2, 3], 3)
    plan = generate(machine, "effect", seed)
    return plan._replace(
        endings={**{id: rng.choice(["kill", "power"]) for id in crashed}, stopped: "stop"},
        order=rng.choice([plan.order, tuple(order), tuple(order)]),
        pause_s=rng.choice([1, 3, 8, 8]),
        is_young=False,
        idle_s=1,
    )


async def end(host, how):
    if how == "stop":
        await host.stop()
    elif how == "power":
        host.lose_power()
    elif how == "cancel":
        # As at the end of `asyncio.run`, all tasks of the process are cancelled and awaited, and then it exits.
        host.gate.enter(lambda: host.world.task(host.running.stop()))
        await asyncio.sleep(0)
        tasks = list(host.gate._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    host.kill()


class Run:
    """Carries out a `Restart`, and checks each answer.

    totals: all that the nodes have answered since the restart. last_totals: the last answer of each.
    late: the nodes that were not back yet when a new command was acknowledged.
    """

    def __init__(self, plan, seed, folder, monkeypatch):
        kind = MACHINES[plan.machine]
        if not plan.has_results:
            kind = kind._replace(source=kind.source.replace("if amount else 0", "if amount == 10 else 0"))
        # `Site` begins with a command of 10. It keeps its effect, or its result would reveal every edit.
        kind = kind._replace(
            source=kind.source.replace("price(amount)", "(10 if amount == 10 else price(amount))")
        )
        self.plan, self.site = plan, Site(kind, folder, monkeypatch, seed)
        self.world, self.totals, self.last_totals = self.site.world, set(), {}
        self.late = set()
        self.site.run(self._scenario)

    async def _scenario(self, site):
        plan, world = self.plan, self.world
        await world.sleep(0 if plan.is_young else 7)
        for _ in range(3):
            await site.at[1].add(100)
        await world.sleep(plan.idle_s)
        for id, how in plan.endings.items():
            await end(site.hosts[id], how)
        world.log.clear()
        site.edit(**EDITS[plan.edit])
        await self._start_all()
        if plan.restarts_again:
            await world.stop_all()
            await self._start_all()
        if len(site.running) >= 2:
            joining = asyncio.create_task(self._start(4))
            with self._allowing(RaftError):
                await site.caller.client.members.add(4, site.hosts[4].address, timeout_s=30)
            await joining
            await self._check_all()
        await self._judge()
        if plan.edit != "effect":
            assert site.running == [1, 2, 3, 4], plan
            assert not site.problems(), plan
            assert not self.nodes_that_logged("diverged", "repair_failed"), plan
            await site.caller.add(1)
            await site.expect_total(TOTAL + 1)
        if plan.edit == "none":
            assert not self.nodes_that_logged("replay_unverified"), plan

    async def _judge(self):
        plan, site = self.plan, self.site
        looks = [await look(site, site.at)]
        if set(looks[0].totals.values()) - {TOTAL} and looks[0].problems:
            for id in site.running:
                await site.hosts[id].stop()
                await self._start(id)
            await self.world.sleep(7)
            looks.append(await look(site, site.at))
        # Directly after a command, a follower may not know yet that it is committed.
        saved = {id for id, how in plan.endings.items() if how in ("stop", "cancel") and plan.idle_s}
        originals = set(plan.endings) if plan.idle_s >= 7 else saved
        is_in_memory = plan.machine in ("memory", "varying_snapshots")
        outcome = judge(looks, TOTAL, originals, self.late if is_in_memory else set())
        assert outcome not in ("overwritten", "silent") or self._is_edit_unknown, (outcome, looks, plan)

    def _allowing(self, error):
        """Only a program with another effect may be refused."""
        return suppress(error) if self.plan.edit == "effect" else nullcontext()

    async def _start_all(self):
        starts = []
        calls = self.world.task(self._keep_calling())
        for id in self.plan.order:
            starts.append(asyncio.create_task(self._start(id)))
            await self.world.sleep(self.plan.pause_s)
        await asyncio.gather(*starts)
        calls.cancel()
        await self._check_all()

    async def _keep_calling(self):
        while self.plan.has_calls:
            with suppress(RaftError):
                await self.site.caller.add(0)
                self.late |= {1, 2, 3} - set(self.site.running)
            await asyncio.sleep(0.3)

    async def _start(self, id):
        with self._allowing(ReplayMismatch):
            await self.site.start(id)
            self.site.hosts[id]._may_fail = self.plan.edit == "effect"
            await self._check(id)

    async def _check_all(self):
        await self.world.sleep(7)
        for id in self.site.running:
            await self._check(id)

    async def _check(self, id):
        with self._allowing(RaftError):
            total = await self.site.at[id].total(timeout_s=30)
            self.totals.add(total)
            self.last_totals[id] = total
            if total != TOTAL:
                assert self.plan.edit == "effect", self.plan
                await self.world.sleep(
                    1
                )  # A node that agrees with the leader learns of its warning from a report.
                has_warned = id in self.nodes_that_logged("replay_unverified", "diverged")
                status = self.site.node(id).status()
                # Data on disk whose results agree is served before it is compared, and the status says so.
                is_reported = has_warned or status.faults or "edited code may have executed" in repr(status)
                assert is_reported or self.may_be_silent(id), f"node {id} answers {total}: {self.plan}"

    @property
    def _is_edit_unknown(self):
        """Whether the first nodes that serve cannot know that their program is edited."""
        plan = self.plan
        # A killed node of a young cluster has no checkpoint that names the former program. Only a member can tell it.
        first_majority = plan.order[:2] if plan.pause_s else plan.order
        has_no_record = (
            plan.is_young and plan.idle_s < 7 and all(plan.endings[each] == "kill" for each in first_majority)
        )
        return plan.machine == "no_snapshots" or has_no_record

    def may_be_silent(self, id):
        """Whether this node cannot know that an edit has changed its data."""
        # A node warns once. After its next restart, it no longer tells the members that take its state.
        is_forgotten = (
            self.plan.restarts_again and id == 4 and bool(self.nodes_that_logged("replay_unverified"))
        )
        return self._is_edit_unknown or is_forgotten

    def nodes_that_logged(self, *events):
        return {fields["node"] for event in events for fields in self.site.logged(event)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", marked(range(10), release_from=1))
@pytest.mark.parametrize("edit", EDITS)
@pytest.mark.parametrize("machine", MACHINES)
def test_generated_restarts_change_no_data_silently(machine, edit, seed, tmp_path, monkeypatch):
    Run(generate(machine, edit, seed), seed, tmp_path, monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize("seed", marked(range(10), release_from=1))
@pytest.mark.parametrize("machine", ["memory", "varying_snapshots", "sqlite"])
def test_generated_restarts_keep_the_only_original_state(machine, seed, tmp_path, monkeypatch):
    Run(generate_hard(machine, seed), seed, tmp_path, monkeypatch)


@pytest.mark.parametrize("is_young", [False, True])
def test_killed_node_that_leads_takes_the_state_of_the_others(is_young, tmp_path, monkeypatch):
    plan = Restart("memory", "effect", {1: "kill", 2: "stop", 3: "stop"}, is_young=is_young)
    for seed in range(30):
        run = Run(plan, seed, tmp_path, monkeypatch)
        assert run.totals == {TOTAL}
        assert not run.nodes_that_logged("replay_unverified")
        if run.site.logged("became_leader")[0]["node"] == 1:
            return
    pytest.fail("the killed node has won no election")


@pytest.mark.slow
def test_two_killed_nodes_without_a_checkpoint_do_not_confirm_each_other(tmp_path, monkeypatch):
    plan = Restart("memory", "effect", {1: "kill", 3: "stop", 2: "kill"}, order=(1, 3, 2), is_young=True)
    assert Run(plan, 7, tmp_path, monkeypatch).totals == {TOTAL}


@pytest.mark.slow
def test_killed_majority_waits_for_a_member_that_starts_a_moment_later(tmp_path, monkeypatch):
    plan = Restart("memory", "effect", {1: "kill", 2: "kill", 3: "stop"}, pause_s=1)
    assert Run(plan, 1, tmp_path, monkeypatch).totals == {TOTAL}


@pytest.mark.slow
def test_starting_the_stopped_node_first_keeps_its_state_under_load(tmp_path, monkeypatch):
    plan = Restart(
        "memory", "effect", {1: "kill", 2: "kill", 3: "stop"}, (3, 1, 2), pause_s=1, has_calls=True
    )
    assert Run(plan, 2, tmp_path, monkeypatch).totals == {TOTAL}


class RunWithTwoReleases(Run):
    async def _start(self, id):
        self.site.edit(**EDITS["effect"], **(EDITS["harmless"] if id == 2 else {"more": ""}))
        await super()._start(id)


@pytest.mark.slow
@pytest.mark.parametrize("seed", marked(range(4), release_from=2))
@pytest.mark.parametrize("run", [Run, RunWithTwoReleases])
def test_edited_replays_that_agree_take_the_only_original_state(run, seed, tmp_path, monkeypatch):
    plan = Restart("memory", "effect", {1: "kill", 2: "kill", 3: "stop"}, (3, 1, 2), pause_s=0.1)
    assert run(plan, seed, tmp_path, monkeypatch).totals == {TOTAL}


def delay_checksums(monkeypatch):
    def finish_late(saver, *outcome, finish=StateSaver._finished):
        is_slow = Site.current.rate == 2 and saver._raft.role_name == "leader"
        saver._clock.call_at(saver._clock.now_ns() + is_slow * 4 * 10**9, lambda: finish(saver, *outcome))

    monkeypatch.setattr(StateSaver, "_finished", finish_late)


def delay_replay(monkeypatch):
    def replay_slowly(judge, replaying=ReplayJudge.replaying):
        context = judge._context
        if Site.current.rate == 2 and context.raft.id == 1 and not judge.is_unchecked:
            context.applier.pause()
            context.clock.call_at(context.clock.now_ns() + 6 * 10**9, context.applier.resume)
        replaying(judge)

    monkeypatch.setattr(ReplayJudge, "replaying", replay_slowly)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("delay", "is_young"), [(delay_checksums, False), (delay_checksums, True), (delay_replay, False)]
)
def test_late_checksums_of_a_slow_leader_still_lead_to_a_repair(delay, is_young, tmp_path, monkeypatch):
    delay(monkeypatch)
    plan = Restart("memory", "effect", {1: "kill", 2: "kill", 3: "stop"}, pause_s=1, is_young=is_young)
    run = Run(plan, 1, tmp_path, monkeypatch)
    assert run.nodes_that_logged("replay_unverified")
    assert run.nodes_that_logged("repaired") >= {1, 2}
    assert run.last_totals == dict.fromkeys((1, 2, 3, 4), TOTAL)


@pytest.mark.parametrize("machine", ["memory", "varying_snapshots"])
def test_all_nodes_warn_of_a_replay_that_nothing_confirms(machine, tmp_path, monkeypatch):
    """That includes the late ones, which agree with the leader or copy its state."""
    plan = Restart(machine, "effect", dict.fromkeys((1, 2, 3), "kill"), pause_s=8, has_calls=True)
    run = Run(plan, 1, tmp_path, monkeypatch)
    assert run.nodes_that_logged("replay_unverified") == set(run.site.at) == {1, 2, 3, 4}
    assert run.totals == {610}


@pytest.mark.slow
def test_harmless_edit_that_a_member_confirms_needs_no_copy(tmp_path, monkeypatch):
    run = Run(Restart("memory", "harmless", {1: "kill", 2: "stop", 3: "kill"}), 1, tmp_path, monkeypatch)
    assert not run.nodes_that_logged("replay_unverified", "repaired")


@pytest.mark.slow
def test_replay_on_disk_is_reported_until_it_is_repaired(tmp_path, monkeypatch):
    plan = Restart("sqlite", "effect", {3: "kill", 2: "cancel", 1: "stop"}, (2, 1, 3), pause_s=1, idle_s=0)
    assert 3 in Run(plan, 12, tmp_path, monkeypatch).nodes_that_logged("repaired")


@pytest.mark.slow
def test_cancelled_nodes_save_their_state(tmp_path, monkeypatch):
    plan = Restart("memory", "effect", dict.fromkeys((1, 2, 3), "cancel"))
    assert Run(plan, 1, tmp_path, monkeypatch).totals == {TOTAL}
