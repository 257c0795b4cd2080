"""Makes a failing plan smaller."""

from __future__ import annotations

from dataclasses import replace


def shrink(plan, fails):
    """Returns a plan for which `fails` is still true, but no longer after any single simplification."""
    while True:
        before = plan
        for simplify in _without_releases, _without_steps, _without_edits, _with_plain_choices:
            position = 0
            while position < len(options := list(simplify(plan))):
                if fails(options[position]):
                    plan = options[position]
                else:
                    position += 1
        if plan == before:
            return plan


def _with(items, position, *new):
    return (*items[:position], *new, *items[position + 1 :])


def _without_releases(plan):
    for number in range(1, len(plan.releases)):
        numbers = {each: each - (each > number) for each in range(len(plan.releases))}
        numbers |= {None: None, number: plan.releases[number].parent}
        releases = [replace(each, parent=numbers[each.parent]) for each in _with(plan.releases, number)]
        steps = [
            replace(each, release=numbers[each.release], mistake=numbers[each.mistake])
            for each in plan.steps
            if each.release != number
        ]
        yield replace(plan, releases=tuple(releases), steps=tuple(steps))


def _without_steps(plan):
    for size in 8, 3, 1:
        for start in range(0, len(plan.steps) - size + 1, size):
            yield replace(plan, steps=plan.steps[:start] + plan.steps[start + size :])


def _without_edits(plan):
    for number, release in enumerate(plan.releases):
        for position in range(len(release.edits)):
            smaller = replace(release, edits=_with(release.edits, position))
            yield replace(plan, releases=_with(plan.releases, number, smaller))


def _with_plain_choices(plan):
    options = [
        replace(plan, size=1),
        replace(plan, style="dataclass"),
        replace(plan, is_frozen=False),
        replace(plan, holds=False),
    ]
    for position, step in enumerate(plan.steps):
        simpler = [replace(step, release=None) if step.action == "call" else replace(step, seed=0)]
        if step.action in ("kill", "lag", "replace", "crash", "restore"):
            simpler.append(replace(step, action="restart"))
        options += [replace(plan, steps=_with(plan.steps, position, each)) for each in simpler]
    return [each for each in options if each != plan]
