"""Deploy generated releases in the simulator. The exit code is 1 if a run fails."""

# ruff: noqa: T201

from __future__ import annotations

import argparse
import math
import shlex
import sys
from collections import Counter, defaultdict
from dataclasses import replace
from functools import partial

from tests.classes.deploys.deploy import run
from tests.classes.deploys.edits import ADDITIONS, KINDS
from tests.classes.deploys.plans import generate, generate_additive
from tests.classes.deploys.search import outcome_of, reduce_garbage_collection, search, until
from tests.classes.deploys.shrink import shrink
from totora.sim.workers import Workers


def seed_range(text):
    first, end = text.split(":")
    return range(int(first), int(end) if end else sys.maxsize)


def run_many(seeds, plan_of, jobs, command):
    workers = Workers(jobs)
    try:
        return summarize(search(partial(workers.submit, outcome_of, plan_of), seeds, jobs), command)
    finally:
        workers.kill()


def summarize(outcomes, command):
    """Return whether a run has failed. command: generates the same plans, if a seed is added."""
    counts = Counter()
    failures = defaultdict(list)
    processor_s = 0.0
    for outcome in outcomes:
        counts += outcome.counts
        counts["runs"] += 1
        processor_s += outcome.processor_s
        if outcome.kind:
            failures[outcome.kind].append(outcome.seed)
            print(f"seed {outcome.seed}: {' '.join(outcome.text.split()):.240}")
            print(f"  repeat it: {command} --seed {outcome.seed} --shrink", flush=True)
    for kind, found in sorted(failures.items()):
        print(f"{len(found):5} {kind}: seeds", *sorted(found)[:12])
    print(f"{sum(map(len, failures.values()))} of {counts['runs']} runs failed")
    print(f"{counts['deploys']} deploys in {processor_s:.1f} s of processor time")
    for name, total in (
        ("releases", counts["deploys"]),
        ("starts", counts["starts"]),
        ("calls", counts["calls"]),
    ):
        refused = counts[f"refused {name}"]
        print(f"refused {name}: {refused} of {total} ({refused / max(total, 1):.1%})")
    return bool(failures)


def run_one(plan, *, shrinks, logs):
    report = run(plan)
    if report.failure and shrinks:
        symptom = report.failure.symptom
        plan = replace(plan, steps=plan.steps[: report.steps_begun])
        plan = shrink(plan, lambda smaller: getattr(run(smaller).failure, "symptom", None) == symptom)
        report = run(plan)
    print(plan, report.text(logs=logs), sep="\n\n")
    return bool(report.failure)


def command_of(options):
    """Return the command with the options that decide the plan of a seed."""
    words = [sys.executable, "-m", "tests.classes.deploys"]
    if options.additive:
        words.append("--additive")
    if any(options.edits):
        words += ["--edits", *options.edits]
    return shlex.join(words)


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.classes.deploys", description=__doc__)
    seeds = parser.add_mutually_exclusive_group(required=True)
    seeds.add_argument(
        "--seeds",
        type=seed_range,
        metavar="A:B",
        help="run from A to B - 1, and count the failures; A: has no end",
    )
    seeds.add_argument("--seed", type=int, help="run one seed, and show its releases and steps")
    parser.add_argument(
        "--minutes", type=float, default=math.inf, help="with --seeds: start no run after this time"
    )
    parser.add_argument("--jobs", type=int, default=1, help="with --seeds: the number of processes")
    parser.add_argument(
        "--shrink", action="store_true", help="with --seed: drop what the failure does not need"
    )
    parser.add_argument("--logs", action="store_true", help="with --seed: show the logs of the nodes")
    parser.add_argument(
        "--edits", nargs="+", default=[""], metavar="PREFIX", help=f"use only some of: {', '.join(KINDS)}"
    )
    parser.add_argument(
        "--additive", action="store_true", help="only additions without marks; no call may fail"
    )
    options = parser.parse_args(arguments)
    if options.jobs < 1 or not options.minutes > 0:
        parser.error("--jobs and --minutes must be positive")
    if options.seeds is not None and not options.seeds:
        parser.error("--seeds contains no seed")
    if not (
        kinds := [
            each
            for each in (ADDITIONS if options.additive else KINDS)
            if each.startswith(tuple(options.edits))
        ]
    ):
        parser.error("no kind of edit has such a prefix")
    plan_of = partial(generate_additive if options.additive else generate, kinds=kinds)
    if options.seed is None:
        seeds = until(options.minutes * 60, options.seeds)
        return int(run_many(seeds, plan_of, options.jobs, command_of(options)))
    return int(run_one(plan_of(options.seed), shrinks=options.shrink, logs=options.logs))


if __name__ == "__main__":
    reduce_garbage_collection()
    sys.exit(main())
