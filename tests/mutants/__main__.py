"""Count the random runs that it takes to find each seeded bug, or run the tests that the bugs name."""

from __future__ import annotations

import argparse
import os
import statistics
import sys
from collections.abc import Iterator
from concurrent.futures import as_completed

from tests import costs
from tests.mutants import BUGS, Bug
from tests.mutants.detectors import DETECTED_MIN, in_make_test, locations
from tests.mutants.hunt import SEEDS_MAX, Catch, hunt
from tests.mutants.named_tests import problem_of
from totora.sim.workers import Workers


def describe(bugs: list[Bug]) -> None:
    for bug in bugs:
        print(f"{bug.name}: {bug.breaks} ({bug.source})")
        print(f"  Must fail: {', '.join((*bug.violates, *bug.tests))}")
        if bug.unlikely:
            print(f"  Random runs rarely find it: {bug.unlikely}")


def run_tests(bugs: list[Bug]) -> bool:
    os.environ["LEVEL"] = "ci"
    problems = []
    for bug in bugs:
        for test in bug.tests:
            problems.append(problem_of(bug, locations()[test]))
            print(f"{bug.name}: {test} {problems[-1] or 'detects it'}", flush=True)
    return not any(problems)


def run_quick_tests(bugs: list[Bug]) -> bool:
    """Run each bug's test in `make test` at its small size, at which it may miss what it detects at the large one."""
    os.environ["LEVEL"] = "quick"
    tests, detected = in_make_test(costs.read()), 0
    for bug in bugs:
        if bug.name not in tests:
            print(f"{bug.name}: make test contains none of its tests", flush=True)
            continue
        problem = problem_of(bug, tests[bug.name])
        detected += problem is None
        print(f"{bug.name}: {tests[bug.name][0].name} {problem or 'detects it'}", flush=True)
    print(f"make test detects {detected} of {len(bugs)} bugs")
    return detected >= DETECTED_MIN * len(bugs)


def search(bugs: list[Bug], seeds: range, jobs: int) -> Iterator[Catch]:
    """Yield the result of each search when it ends."""
    workers = Workers(jobs)
    try:
        for done in as_completed([workers.submit(hunt, bug.name, seeds) for bug in bugs]):
            yield done.result()
    finally:
        workers.kill()


def report(catches: Iterator[Catch]) -> bool:
    runs, missed = [], 0
    for catch in catches:
        if catch.seed is None:
            missed += 1
        else:
            runs.append(catch.runs)
        found = "not found" if catch.seed is None else f"seed {catch.seed}"
        print(f"{catch.name:49} {found:>10} {catch.runs:5} runs  {dict(catch.violated)}", flush=True)
    print(f"{len(runs)} of {len(runs) + missed} bugs found", end="")
    print(f", the median within {statistics.median(runs):g} runs" if runs else "")
    return not missed


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="names of bugs; default: all")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    parser.add_argument("--seeds", type=int, default=SEEDS_MAX, help="maximum number of runs for each bug")
    parser.add_argument("--first-seed", type=int, default=0, help="the seed of the first run")
    parser.add_argument("--tests", action="store_true", help="run the named tests instead of random runs")
    parser.add_argument("--quick", action="store_true", help="count the bugs that make test detects")
    parser.add_argument("--list", action="store_true", help="describe the bugs, and run nothing")
    options = parser.parse_args()
    if options.jobs < 1 or options.seeds < 1:
        parser.error("--jobs and --seeds are 1 or more")
    if unknown := [name for name in options.names if name not in BUGS]:
        parser.error(f"no such bug: {', '.join(unknown)}")
    bugs = [BUGS[name] for name in options.names or BUGS]
    if options.list:
        describe(bugs)
        return 0
    if options.quick:
        return 0 if run_quick_tests(bugs) else 1
    if options.tests:
        return 0 if run_tests(bugs) else 1
    bugs = [bug for bug in bugs if options.names or bug.violates]
    seeds = range(options.first_seed, options.first_seed + options.seeds)
    return 0 if report(search(bugs, seeds, options.jobs)) else 1


if __name__ == "__main__":
    sys.exit(main())
