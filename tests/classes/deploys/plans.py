"""Turns a seed into releases and the steps that deploy them.

Each seed enables only a few kinds of edits and steps (swarm testing). With all of them in one run, nearly every
release would be refused for some reason, and no table would ever be empty.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from difflib import unified_diff

from tests.classes.deploys.edits import ADDITIONS, KINDS, PARTS, Edit, edited
from tests.classes.deploys.programs import smallest
from tests.classes.deploys.source import outline


@dataclass(frozen=True)
class Release:
    parent: int | None
    edits: tuple[Edit, ...]


@dataclass(frozen=True)
class Step:
    """Any list of steps is valid, so the shrinker can drop each of them.

    action: a method of `Deploy`.
    host: the position of a member, from 0 to 2.
    release: what the host or the worker runs. None: the host keeps its release, or calls by itself.
    seed: chooses a call. In a restart, that call runs at the same time; 0: none does.
    clears: the call writes a false value, or deletes a row.
    mistake: a release with which a new host is started first, and stopped before it is added. None: it is not.
    """

    action: str
    host: int = 0
    release: int | None = None
    seed: int = 0
    clears: bool = False
    mistake: int | None = None


@dataclass(frozen=True)
class Plan:
    seed: int
    releases: tuple[Release, ...]
    steps: tuple[Step, ...]
    style: str = "dataclass"
    is_frozen: bool = False
    holds: bool = False
    size: int = 3
    is_additive: bool = False

    def programs(self):
        programs = []
        for number, release in enumerate(self.releases):
            parent = None if release.parent is None else programs[release.parent]
            start = parent or smallest(self.style, self.is_frozen)
            programs.append(edited(replace(start, number=number, parent=parent, changes=()), release.edits))
        return programs

    def __str__(self):
        first, *later = self.programs()
        lines = [
            f"# seed {self.seed}, size {self.size}, {'with' if self.holds else 'without'} a hold; release 0:",
            outline(first),
        ]
        for program in later:
            edits = ", ".join(f"{each.kind} ({each.mark} mark)" for each in program.changes)
            lines.append(f"# release {program.number}, from {program.parent.number}: {edits}")
            difference = unified_diff(
                outline(program.parent).splitlines(), outline(program).splitlines(), n=1
            )
            lines += [each for each in list(difference)[2:] if each[1:] and not each.startswith("@@")]
        return "\n".join(lines)


def generate(seed, kinds=tuple(KINDS)):
    """kinds: the edits from which the seed chooses."""
    # No seed that has found a fault has one of these remainders, so those keep their plans.
    if seed % 11 == 0 and "add migration" in kinds:
        return _MergingGenerator(seed, kinds).plan()
    if seed % 11 == 1:
        of_fields = [each for each in kinds if each in ("add field", "remove field")]
        return _Generator(seed, of_fields or kinds, is_careless=True).plan()
    return _Generator(seed, kinds).plan()


def generate_additive(seed, kinds=tuple(ADDITIONS)):
    """Each release adds to the one before it, without marks."""
    return replace(_AdditiveGenerator(seed, kinds).plan(), is_additive=True, holds=False)


class _Generator:
    """is_careless: commands prune rows and rebuild lists whatever the releases are. Each new host gets a wrong release first."""

    is_additive = False

    def __init__(self, seed, kinds, *, is_careless=False):
        self.seed = seed
        self.is_careless = is_careless
        self.rng = rng = random.Random(seed)
        # These edits are the most common ones in real programs.
        common = ("add field", "add attribute", "add table", "add member", "remove field", "rename field")
        self.kinds = rng.choices(kinds, [3 if each in common else 1 for each in kinds], k=rng.randint(1, 3))
        self.marks = rng.choice(
            (("right",), ("right",), ("missing",), ("stale", "right"), ("right", "missing"))
        )
        self.ways = rng.choices(("restart", "kill", "replace", "lag"), (5, 2, 3, 1), k=2)
        self.events = self.some(("lead",), 0.7) * 3 + self.some(("snapshot", "restart", "kill", "wait"), 0.25)
        self.events += self.some(("crash", "restore"), 0.1)
        self.size = rng.choice((1, 3, 3))
        self.is_leader_last = seed % 2 == 0
        self.calls_max = rng.choice((2, 4, 6))
        self.has_workers, self.is_busy = rng.random() < 0.4, rng.random() < 0.3
        self.edit_seeds = iter(rng.sample(range(1, 1000), 100))
        self.releases, self.steps = [], []
        if is_careless:
            self.ways.append("replace")
            self.calls_max = 6

    def some(self, options, share):
        return [each for each in options if self.rng.random() < share]

    def plan(self):
        rng = self.rng
        first = self.some(
            (*PARTS, "add events", "add object", "add attribute", "add dictionary", "add index"), 0.15
        )
        first += self.some(("use saving",), 0.6 * self.has_workers) + ["add command"] * (
            "stale" in self.marks
        )
        first += filter(None, ((KINDS | ADDITIONS)[each][1] for each in self.kinds))
        edits = tuple(Edit(each, next(self.edit_seeds)) for each in dict.fromkeys(first))
        # This draws no random number, so the seeds that have found faults keep their plans.
        sends = self.seed % 7 in (1, 5) and not self.is_additive
        edits += (Edit("use sending", 0),) * sends
        edits += (Edit("use pruning", 0), Edit("use lists", 0)) * self.is_careless
        self.release(None, edits)
        self.calls(8 if self.is_careless else rng.choice((0, 0, 3, 6)))
        self.deploy_all()
        style = rng.choice(("dataclass", "dataclass", "struct", "pydantic"))
        return Plan(
            self.seed,
            tuple(self.releases),
            tuple(self.steps),
            style,
            rng.random() < 0.3,
            rng.random() < 0.5,
            self.size,
        )

    def deploy_all(self):
        current = 0
        for _ in range(self.rng.choice((1, 1, 2, 3) if self.size > 1 else (3, 5))):
            current = self.deploy(current)

    def edits(self):
        kinds = self.rng.choices(self.kinds, k=self.rng.choice((1, 1, 2, 3)))
        kinds += self.some(("add command",), 0.2)
        return tuple(Edit(each, next(self.edit_seeds), self.rng.choice(self.marks)) for each in kinds)

    def release(self, parent, edits):
        self.releases.append(Release(parent, edits))
        return len(self.releases) - 1

    def deploy(self, old):
        """Add a release and its steps. Returns the release that the hosts should run afterwards."""
        rng, edits = self.rng, self.edits()
        new = self.release(old, edits)
        running = [old] * self.size
        course = rng.choice(("forward", "back", "back and forward", "back and forward", "corrected"))
        if course != "forward":
            self.roll(running, new, rng.choice((1, 2, 3, 3)))
            if course == "back":
                self.roll(running, old, 3)
                return old
            self.roll(running, old, rng.choice((0, 0, 3) if course == "corrected" else (1, 2, 3)))
        if course == "corrected":
            corrected = tuple(replace(each, mark="right", variant=1) for each in edits)
            new = self.release(old, corrected if rng.random() < 0.7 else self.edits())
        self.roll(running, new, 3)
        self.steps.append(Step("finalize"))
        self.calls(20 if self.has_workers else 8)
        return new

    def roll(self, running, release, count):
        rng = self.rng
        calls_max = rng.choice((0, *[self.calls_max] * 5))
        clears = rng.random() < 0.35
        hosts = [each for each in rng.sample(range(self.size), self.size) if running[each] != release]
        if self.is_leader_last and count and len(hosts) > 1:
            self.steps.append(Step("lead", hosts[-1]))
        for host in hosts[:count]:
            running[host] = release
            step = Step(rng.choice(self.ways), host, release, self.is_busy * rng.randrange(10**6))
            if self.is_careless and step.action == "replace":
                others = [each for each in range(len(self.releases)) if each != release]
                step = replace(step, mistake=rng.choice(others))
            self.steps.append(step)
            if self.events and rng.random() < 0.5:
                action = rng.choice(self.events)
                target = None
                if action == "restore" or (action == "crash" and rng.random() < 0.5):
                    target, running[:] = release, [release] * self.size
                self.steps.append(Step(action, rng.choice((host, rng.randrange(3))), target))
            self.calls(rng.randint(calls_max // 2, calls_max), clears=clears)
        self.calls(rng.randint(calls_max // 2, calls_max), clears=clears)

    def calls(self, count, *, clears=False):
        rng = self.rng
        recent = (
            len(self.releases) - 1,
            *[self.releases[-1].parent or 0] * 2,
            rng.randrange(len(self.releases)),
        )
        for _ in range(count):
            worker = rng.choice(recent) if self.has_workers and rng.random() < 0.5 else None
            self.steps.append(Step("call", rng.randrange(3), worker, rng.randrange(1, 10**6), clears))


class _MergingGenerator(_Generator):
    """A merged branch brings a migration whose number is in force. The next release corrects the number."""

    def __init__(self, seed, kinds):
        super().__init__(seed, kinds, is_careless=True)
        self.calls_max = 2

    def deploy_all(self):
        rng = self.rng
        running = [0] * self.size
        current = self.deploy_one(running, 0, Edit("add migration", next(self.edit_seeds)))
        if tidying := rng.choice(("set baseline", "set baseline", "rename migration", None)):
            current = self.deploy_one(running, current, Edit(tidying, next(self.edit_seeds)))
        merged = Edit(rng.choice(("add migration", "replace migration")), next(self.edit_seeds), "stale")
        self.roll(running, self.release(current, (merged,)), 1)
        self.deploy_one(running, current, replace(merged, kind="add migration", mark="right"))

    def deploy_one(self, running, old, edit):
        new = self.release(old, (edit,))
        self.roll(running, new, 3)
        self.steps.append(Step("finalize"))
        return new


class _AdditiveGenerator(_Generator):
    is_additive = True

    def __init__(self, seed, kinds):
        # As in `generate`, the seeds that have found faults keep their plans.
        super().__init__(seed, kinds, is_careless=seed % 3 != 1)
        self.kinds += self.rng.choices(kinds, k=2)
        self.has_workers, self.running = True, [0] * self.size

    def deploy(self, old):
        rng = self.rng
        kinds = rng.choices(self.kinds, k=rng.randint(1, 4))
        new = self.release(old, tuple(Edit(each, next(self.edit_seeds), "missing") for each in kinds))
        self.roll(self.running, new, rng.choice((1, 2, 3, 3)))
        self.roll(self.running, rng.choice((old, old, 0)), rng.choice((0, 1, 3, 3)))
        self.roll(self.running, new, rng.choice((0, 3, 3)))
        return new
