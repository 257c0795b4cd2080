"""Performs the steps of a plan as an operator would, and checks all nodes after each of them."""

from __future__ import annotations

import re
import traceback
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field

from tests.classes.deploys import manual
from tests.classes.deploys.hosts import Hosts
from tests.classes.deploys.model import Failure, Model, compare_indexes
from tests.classes.deploys.plans import Step
from tests.classes.deploys.shortcuts import shortcuts
from tests.classes.deploys.source import loader
from tests.classes.deploys.traffic import DELAYS_S, Traffic
from totora import ConfigurationError, RaftError

CHECKPOINT_S = 11
"""Within this time, nodes save their states and compare them."""

SAVING_NS = 10**9
"""Within this time, a node saves its state after a version has come into force."""


@dataclass
class Report:
    """lines, logs: what the operator and the callers did, and what the nodes logged, each with its time."""

    failure: Failure | None = None
    steps_begun: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    lines: list[tuple[int, str]] = field(default_factory=list)
    logs: list[tuple] = field(default_factory=list)

    def text(self, *, logs=False):
        lines = self.lines + [
            (ns, f"    {level} {event} {data}") for ns, level, event, data in self.logs if logs
        ]
        lines.sort(key=lambda line: line[0])
        return "\n".join([*(f"{ns / 1e9:7.2f} {text}" for ns, text in lines), str(self.failure or "passed")])


def run(plan):
    with loader() as load, shortcuts():
        deploy = Deploy(plan, Hosts(plan, load))
        report = deploy.report
        try:
            deploy.world.run(lambda _: deploy.perform())
        except Failure as failure:
            report.failure = failure
        except Exception as error:
            report.failure = Failure(
                f"unexpected {type(error).__name__}", f"{error}\n{traceback.format_exc()}"
            )
    report.counts["deploys"] = len(deploy.tried)
    report.counts["refused releases"] = len(deploy.tried - deploy.accepted.keys())
    return report


class Deploy:
    """current: the last release that all members ran while its version was in force.
    candidates: the other releases that have run since then.
    refused: the actions and releases of refused starts. The operator does not repeat them on other hosts.
    unsaved: the nodes that were last killed within `SAVING_NS`. The manual lets them refuse a `Baseline`.
    follows_manual: only starts that the manual allows have succeeded. After another one, it promises no acceptance.
    """

    def __init__(self, plan, hosts):
        self.plan, self.hosts, self.world = plan, hosts, hosts.world
        self.programs = plan.programs()
        self.model = Model(self.programs)
        self.traffic = Traffic(hosts, self.model)
        self.report = Report(logs=self.world.log)
        self.current, self.candidates = self.programs[0], []
        self.follows_manual = self.all_answer = True
        self.refused = set()
        self.unsaved = set()
        self.tried, self.accepted = set(), {0: self.current}

    def note(self, text):
        self.report.lines.append((self.world.loop.now_ns, text))

    async def perform(self):
        for id in self.hosts.members:
            if refusal := await self.hosts.start(id, self.current):
                raise Failure("allowed release refused", refusal)
        await self.hosts.catch_up()
        if self.hosts.version() < self.current.version:
            await self.hosts.finalize()
        await self.check()
        for step, following in zip(self.plan.steps, (*self.plan.steps[1:], None), strict=False):
            self.report.steps_begun += 1
            if (step.action, step.release) in self.refused:
                continue
            before = self.report.counts["refused starts"]
            await getattr(self, step.action)(step)
            if self.report.counts["refused starts"] > before:
                self.refused.add((step.action, step.release))
            if not (step.action == "call" and following and following.action == "call"):
                await self.check()
        await self.finish()

    # -- what must be accepted

    def must_accept(self, program):
        if self.plan.is_additive:
            return True
        if not (self.follows_manual and self.model.fits(program)):
            return False
        if not all(
            manual.allows_return(each, is_in_force=False) for each in self.candidates if each is not program
        ):
            return False
        if not all(manual.allows_after(program, each) for each in self.accepted.values()):
            return False
        if program is self.current.parent:
            return not self.candidates and manual.allows_return(self.current, is_in_force=True)
        return program is self.current or (program.parent is self.current and manual.allows(program))

    def must_finalize(self, program):
        """A migration fails if it would store equal values of a derived field that has a unique index."""
        failure = self.hosts.any_node().status().upgrade.failed_migration or ""
        if found := re.search(r"the rows (\d+) and (\d+) have the same (derived_\d+)", failure):
            one, other = (self.model.possible(("rows", int(key), "number")) for key in found.group(1, 2))
            if (found[3], "unique") in program.indexes and set(one) & set(other):
                return False
        return self.must_accept(program)

    def common_release(self):
        first, *others = map(self.hosts.program, self.hosts.members)
        return first if all(each is first for each in others) else None

    def must_succeed(self, caller, outcome):
        if outcome.is_excused or not self.must_accept(caller):
            return False
        if self.plan.is_additive:
            return any(self.hosts.program(id).number >= caller.number for id in self.hosts.members)
        if not self.candidates:
            return caller is self.current
        return (
            outcome.is_plain
            and any(caller is self.hosts.program(id) for id in self.hosts.members)
            and all(map(manual.allows_plain_writes, self.candidates))
        )

    # -- checks

    def require_running(self):
        if stopped := [id for id in self.hosts.members if not self.hosts[id].up]:
            kind = "majority stopped" if len(stopped) > 1 else "node stopped"
            raise Failure(kind, f"{stopped}: {self.hosts.last_error()}")

    async def check(self):
        """Compare all nodes with the model and with each other."""
        self.require_running()
        views, refusals = {}, {}
        for id in self.hosts.members:
            try:
                views[id] = await self.hosts.view(id)
            except RaftError as error:
                refusals[id] = error
        self.require_running()
        for id, error in refusals.items():
            self.note(f"node {id} does not answer: {error!r}")
            if self.must_accept(self.hosts.program(id)):
                raise Failure("allowed query refused", f"node {id}: {error!r}")
        by_release = {}
        for id, view in views.items():
            self.check_view(id, view)
            # A timer or a migration may run between two queries.
            values = {key: each for key, each in view["values"].items() if not key.startswith("timers")}
            other, expected = by_release.setdefault((view["release"], view["version"], *values), (id, values))
            if values != expected:
                raise Failure("replicas differ", f"node {id} has {values}, and node {other} has {expected}")
        for id in self.hosts.members:
            status = self.hosts[id].running.status()
            if alarm := status.diverged or status.unacknowledged:
                raise Failure("alarm", f"node {id}: {alarm}")
        if not refusals and (program := self.common_release()) and program.version == self.hosts.version():
            self.model.require_reachable(program)
            if program.version > self.current.version:
                self.model.note_in_force(program)
            self.current, self.candidates = program, []
        # A job of a wider type waits for a release that reads it, and `finish` must find one.
        self.all_answer = not refusals and not any("waiting jobs" in each for each in views.values())

    def check_view(self, id, view):
        program, who = self.programs[view["release"]], f"node {id} with release {view['release']}"
        if "error" in view:
            raise Failure("value unreadable", f"{who}: {view['error']}")
        if "waiting jobs" in view and self.model.fits(program):
            raise Failure("value unreadable", f"{who}: {view['waiting jobs']}")
        self.model.migrate(view["migrated"])
        for name, version in program.migrations:
            if (name in view["migrated"]) != (version <= view["version"]):
                raise Failure(
                    "migration not run once", f"{who} has {view['migrated']} in version {view['version']}"
                )
        self.model.compare(program, view["values"], who)
        compare_indexes(view, who)

    async def finish(self):
        """Some release must be able to serve on all nodes, with all values and all timers."""
        self.note("the deploy ends")
        first = self.programs[-1] if self.plan.is_additive else self.common_release() or self.current
        for program in first, *reversed(self.accepted.values()):
            for host, id in enumerate(self.hosts.members):
                if self.hosts.program(id) is not program:
                    await self.restart(Step("restart", host, program.number))
            if self.model.awaited:
                await self.finalize(None)
            await self.world.sleep(CHECKPOINT_S + max(DELAYS_S) * bool(self.model.awaited))
            await self.check()
            if self.all_answer and self.common_release() and not self.model.awaited:
                await self.hosts.stop_workers()
                return
        if self.model.awaited:
            raise Failure("timer lost", f"no release runs {sorted(self.model.awaited)}")
        raise Failure("no release serves", "each is refused by some node")

    # -- starts

    def member(self, step):
        return self.hosts.members[step.host % self.plan.size]

    def target(self, step, id):
        return self.hosts.program(id) if step.release is None else self.programs[step.release]

    async def late_refusal(self, id):
        """A node may find only in the log of the leader that its release does not fit."""
        await self.hosts.catch_up()
        if not self.hosts[id].up:
            return f"it has stopped: {self.hosts.last_error()}"
        try:
            await self.hosts.processes[id].shop.last_write()
        except RaftError as error:
            return f"it does not answer: {error!r}"
        return None

    def note_start(self, id, program, refusal, *, may_refuse=False):
        self.note(f"node {id} with release {program.number}: {refusal or 'started'}")
        self.tried |= {program.number} - {0}
        self.report.counts.update({"starts": 1, "refused starts": int(bool(refusal))})
        if refusal:
            may_refuse |= id in self.unsaved and "this program has Baseline" in refusal
            if self.must_accept(program) and not may_refuse:
                raise Failure("allowed release refused", f"release {program.number} at node {id}: {refusal}")
            return
        self.unsaved.discard(id)
        self.follows_manual = self.must_accept(program)
        self.accepted[program.number] = program
        self.model.note_start(program)
        if program is not self.current:
            self.candidates.append(program)

    async def start_unchanged(self, id, program):
        await self.hosts[id].stop()
        if refusal := await self.hosts.start(id, program):
            raise Failure("unchanged program refused", f"release {program.number} at node {id}: {refusal}")
        self.unsaved.discard(id)

    def kill_node(self, id):
        since_ns = self.world.loop.now_ns - SAVING_NS
        recent = (
            fields for ns, _, event, fields in self.world.log if event == "machine_version" and ns > since_ns
        )
        if any(each["node"] == id for each in recent):
            self.unsaved.add(id)
        self.hosts[id].kill()

    async def start(self, id, program, former):
        """If the node refuses the release, it gets its former one again."""
        if program is not former:
            refusal = await self.hosts.start(id, program) or await self.late_refusal(id)
            self.note_start(id, program, refusal)
            if not refusal:
                return await self.await_version()
        await self.start_unchanged(id, former)
        await self.hosts.catch_up()
        return await self.await_version()

    async def await_version(self):
        """Without a hold, the last start puts the version in force."""
        program = self.common_release()
        if program and program.version > self.current.version and not self.plan.holds:
            await self.hosts.until(
                lambda: not self.hosts.running() or self.hosts.version() == program.version, 20
            )
            await self.hosts.catch_up()
            self.require_running()
            if self.hosts.version() < program.version and self.must_finalize(program):
                raise Failure("allowed version refused", self.hosts.any_node().status().upgrade)

    async def start_by_mistake(self, id, program):
        """The operator notices the wrong release of a new host before adding it."""
        refusal = await self.hosts.start(id, program)
        self.note(f"node {id} with release {program.number} by mistake: {refusal or 'started'}")
        await self.world.sleep(1)
        await self.hosts[id].stop()

    async def join(self, program, mistake=None):
        """Returns whether a new host has become a voter. mistake: see `Step`."""
        hosts, id = self.hosts, self.hosts.new_host()
        if mistake is not None:
            await self.start_by_mistake(id, self.programs[mistake])
        if not (refusal := await hosts.start(id, program)):
            try:
                await hosts.any_node().members.add(id, hosts[id].address, voter=False)
                if not (refusal := await self.late_refusal(id)):
                    await hosts.any_node().members.promote(id)
            except RaftError as error:
                refusal = repr(error)
            if refusal:
                await hosts[id].stop()
                with suppress(RaftError):
                    await hosts.any_node().members.remove(id)
                if mistake is not None:
                    await self.require_reusable(id)
        # The manual advises to start new members with the previous release after a baseline.
        self.note_start(id, program, refusal, may_refuse=program.baseline > 1 and program is not self.current)
        if not refusal:
            await hosts.set_members([*hosts.members, id])
        return not refusal

    async def require_reusable(self, id):
        """A host whose release was refused when it joined can start with that of the cluster."""
        program = self.common_release()
        # A `Baseline` refuses a log that ends before its version.
        if program is self.current and program.baseline == 1:
            if refusal := await self.hosts.start(id, program):
                raise Failure("allowed release refused", f"node {id}, after a refused one: {refusal}")
            await self.hosts[id].stop()

    # -- steps

    async def call(self, step, *, is_disturbed=False):
        id = self.member(step)
        if not is_disturbed:
            self.require_running()
        if step.release in self.accepted:
            caller, who = await self.hosts.worker(self.programs[step.release]), "a worker"
        else:
            caller, who = self.hosts.processes[id], f"node {id}"
        is_in_force = not self.candidates and not is_disturbed
        outcome = await self.traffic.call(caller, step, is_in_force=is_in_force)
        text = f"{who} with release {caller.program.number}: {outcome.call}"
        self.note(f"{text} -> {outcome.error!r}" if outcome.error else text)
        self.report.counts.update({"calls": 1, "refused calls": int(outcome.error is not None)})
        if outcome.error is None:
            return
        if not is_disturbed and self.must_succeed(caller.program, outcome):
            raise Failure("allowed call refused", f"{text} -> {outcome.error!r}")
        if isinstance(outcome.error, ConfigurationError):
            await self.hosts.stop_workers()

    async def restart(self, step):
        id, other = self.member(step), step.host + 1
        self.note(f"{step.action} node {id}; node {self.hosts.leader()} leads")
        others_serve = self.plan.size > 1 and self.all_answer
        is_busy = step.seed and others_serve
        if is_busy:
            call = self.world.task(self.call(Step("call", other, None, step.seed), is_disturbed=True))
            await self.world.sleep(step.seed % 8 / 2000)
        if step.action == "kill":
            self.kill_node(id)
        await self.hosts[id].stop()
        if is_busy:
            await call
        if step.action == "lag" and others_serve:
            # The node misses entries, and the others compact their logs.
            for seed in range(3):
                await self.call(
                    Step("call", other, None, self.plan.seed + step.seed + seed), is_disturbed=True
                )
            for each in self.hosts.running():
                await self.hosts.snapshot(each)
        await self.start(id, self.target(step, id), self.hosts.program(id))

    kill = lag = restart

    async def replace(self, step):
        hosts, old = self.hosts, self.member(step)
        self.note(f"replace node {old} by a new host")
        if not await self.join(self.target(step, old), step.mistake):
            return
        *members, new = hosts.members
        await hosts[new].running.members.remove(old)
        await hosts[old].stop()
        await hosts.set_members([new if each == old else each for each in members])
        await hosts.catch_up()
        await self.await_version()

    async def crash(self, step):
        self.note("kill all nodes")
        former = {id: self.hosts.program(id) for id in self.hosts.members}
        for id in former:
            self.kill_node(id)
        changed = []
        for id, program in former.items():
            if (target := self.target(step, id)) is not program:
                if not (refusal := await self.hosts.start(id, target)):
                    changed.append(id)
                    continue
                self.note_start(id, target, refusal)
            await self.start_unchanged(id, program)
        refusals = {id: await self.late_refusal(id) for id in changed}
        for id, refusal in refusals.items():
            self.note_start(id, self.hosts.program(id), refusal)
            if refusal:
                await self.start_unchanged(id, former[id])
        await self.hosts.catch_up()
        await self.await_version()

    async def restore(self, step):
        hosts = self.hosts
        source = hosts.leader() or self.member(step)
        self.note(f"restore a backup of node {source} on new hosts")
        id = await hosts.restored_host(source)
        for each in hosts.members:
            hosts[each].kill()
        await hosts.set_members([id])
        await self.start(id, self.target(step, source), hosts.program(source))
        await self.check()
        for _ in range(self.plan.size - 1):
            if not await self.join(hosts.program(id)):
                raise Failure("unchanged program refused", "a new member has the release of all others")

    async def lead(self, step):
        with suppress(RaftError):
            await self.hosts.any_node().transfer(self.member(step))
        await self.hosts.catch_up()
        self.note(f"transfer the leadership; node {self.hosts.leader()} leads")

    async def snapshot(self, step):
        self.note(f"snapshot at node {self.member(step)}")
        await self.hosts.snapshot(self.member(step))

    async def wait(self, step):
        self.note("wait for a checkpoint")
        await self.world.sleep(CHECKPOINT_S)

    async def finalize(self, step):
        if not self.candidates:
            return
        try:
            await self.hosts.finalize()
            self.note("finalize")
        except RaftError as error:
            self.note(f"finalize -> {error!r}")
            if (program := self.common_release()) and self.must_finalize(program):
                raise Failure("allowed version refused", repr(error)) from None
        await self.hosts.catch_up()
