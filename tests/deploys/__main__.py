"""Deploy generated releases in the simulator. The exit code is 1 if a run fails."""

# ruff: noqa: T201

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import Counter, defaultdict
from dataclasses import replace
from functools import partial

from tests.deploys.deploy import run
from tests.deploys.edits import ADDITIONS, KINDS
from tests.deploys.plans import generate, generate_additive
from tests.deploys.shortcuts import cache_type_functions
from tests.deploys.shrink import shrink


def seed_range(text):
    first, end = text.split(":")
    return range(int(first), int(end))


def run_many(seeds, plan_of):
    counts, failures, began_s = Counter(), defaultdict(list), time.process_time()
    for seed in seeds:
        report = run(plan_of(seed))
        counts += report.counts
        if report.failure:
            failures[report.failure.kind].append(seed)
            print(f"seed {seed}: {' '.join(str(report.failure).split()):.240}", flush=True)
    for kind, found in sorted(failures.items()):
        print(f"{len(found):5} {kind}: seeds", *found[:12])
    print(f"{sum(map(len, failures.values()))} of {len(seeds)} runs failed")
    print(f"{counts['deploys']} deploys in {time.process_time() - began_s:.1f} s of processor time")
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


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.deploys", description=__doc__)
    seeds = parser.add_mutually_exclusive_group(required=True)
    seeds.add_argument(
        "--seeds", type=seed_range, metavar="A:B", help="run from A to B - 1, and count the failures"
    )
    seeds.add_argument("--seed", type=int, help="run one seed, and show its releases and steps")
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
        return int(run_many(options.seeds, plan_of))
    return int(run_one(plan_of(options.seed), shrinks=options.shrink, logs=options.logs))


if __name__ == "__main__":
    cache_type_functions()
    gc.freeze()  # Collections would otherwise examine all imported modules again and again.
    gc.set_threshold(50_000)
    sys.exit(main())
