"""Check that the tests and the random runs detect the seeded bugs. The exit code is 1 if a check fails.

Without --tests, --quick or --random, all three checks run.
"""

import argparse
import multiprocessing
import os
import statistics
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from typing import Final, NamedTuple

from tests.mutants.bug import Bug
from tests.mutants.catalogue import BUGS
from tests.mutants.hunt import Catch, hunt, runs_allowed
from tests.mutants.named_tests import problem_of
from totora.sim.workers import Workers

DETECTED_MIN: Final = 0.9
"""The share of the seeded bugs that `make test` must detect."""


class Trial(NamedTuple):
    """A bug, and the names of tests of which one must detect it."""

    bug_name: str
    tests: Sequence[str]


def describe(bugs: list[Bug]) -> None:
    for bug in bugs:
        print(f"{bug.name}: {bug.breaks} ({bug.source})")
        print(f"  Must fail: {', '.join((*bug.violates, *bug.tests))}")
        if bug.unlikely:
            print(f"  Random runs rarely find it: {bug.unlikely}")


def count_detections(trials: list[Trial], jobs: int, *, is_quick: bool) -> int:
    """Run the trials in new processes, because test modules read their sizes when they are imported."""
    os.environ["LARGE"] = "0" if is_quick else "1"
    detected = 0
    # The processes of `Workers` are daemons, in which a test could not use `multiprocessing`.
    pool = ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn"))
    try:
        futures = [pool.submit(problem_of, *trial, is_quick) for trial in trials]
        for trial, future in zip(trials, futures, strict=True):
            problem = future.result()
            detected += problem is None
            print(f"{trial.bug_name}: {' or '.join(trial.tests)} {problem or 'detects it'}", flush=True)
    finally:
        pool.shutdown(cancel_futures=True)
    return detected


def run_tests(bugs: list[Bug], jobs: int) -> bool:
    """Each named test must fail with its bug."""
    trials = [Trial(bug.name, [test]) for bug in bugs for test in bug.tests]
    detected = count_detections(trials, jobs, is_quick=False)
    print(f"{detected} of {len(trials)} named tests detect their bug")
    return detected == len(trials)


def run_quick_tests(bugs: list[Bug], jobs: int) -> bool:
    """Run the unmarked cases of the named tests at small sizes, at which they may miss what they detect at large ones."""
    detected = count_detections([Trial(bug.name, bug.tests) for bug in bugs], jobs, is_quick=True)
    print(f"make test detects {detected} of {len(bugs)} bugs, and must detect {DETECTED_MIN:.0%}")
    return detected >= DETECTED_MIN * len(bugs)


def run_searches(bugs: list[Bug], jobs: int, first_seed: int, runs: int | None) -> bool:
    """Random runs must find each bug. runs: the limit for all bugs; None: each has its own."""
    workers = Workers(jobs)
    try:
        futures = []
        for bug in bugs:
            seeds = range(first_seed, first_seed + (runs or runs_allowed(bug.name)))
            futures.append(workers.submit(hunt, bug.name, seeds))
        return report(done.result() for done in as_completed(futures))
    finally:
        workers.kill()


def report(catches: Iterable[Catch]) -> bool:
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


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="names of bugs; default: all")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    parser.add_argument("--tests", action="store_true", help="run the named tests with each bug")
    parser.add_argument("--quick", action="store_true", help="count the bugs that make test detects")
    parser.add_argument("--random", action="store_true", help="count the random runs that each bug needs")
    parser.add_argument("--seeds", type=int, help="maximum number of random runs for each bug")
    parser.add_argument("--first-seed", type=int, default=0, help="the seed of the first random run")
    parser.add_argument("--list", action="store_true", help="describe the bugs, and run nothing")
    options = parser.parse_args(arguments)
    if options.jobs < 1 or (options.seeds is not None and options.seeds < 1):
        parser.error("--jobs and --seeds are 1 or more")
    if unknown := [name for name in options.names if name not in BUGS]:
        parser.error(f"no such bug: {', '.join(unknown)}")
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse(arguments)
    bugs = [BUGS[name] for name in options.names or BUGS]
    if options.list:
        describe(bugs)
        return 0
    runs_all = not (options.tests or options.quick or options.random)
    failed = []
    if (runs_all or options.tests) and not run_tests(bugs, options.jobs):
        failed.append("--tests")
    if (runs_all or options.quick) and not run_quick_tests(bugs, options.jobs):
        failed.append("--quick")
    if runs_all or options.random:
        # A new bug names no property yet. A search for it by its name shows which one it violates.
        is_requested = options.random and options.names
        searched = [bug for bug in bugs if bug.violates or is_requested]
        if not run_searches(searched, options.jobs, options.first_seed, options.seeds):
            failed.append("--random")
    if failed:
        print(f"error: these checks failed: {', '.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
