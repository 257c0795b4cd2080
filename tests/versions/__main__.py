"""Run random histories of upgrades and changes of members in the simulator. The exit code is 1 if a run fails."""

# ruff: noqa: T201

import argparse
import math
import shlex
import sys
from functools import partial

from tests.classes.deploys.__main__ import seed_range
from tests.classes.deploys.search import search, until
from tests.versions.history import kind_of, outcome_of, play
from tests.versions.kinds import KINDS
from totora.sim.workers import Workers


def summarize(outcomes):
    """Print each failure when it is found, and return whether there was one."""
    count, failed_count, processor_s = 0, 0, 0.0
    for outcome in outcomes:
        count, processor_s = count + 1, processor_s + outcome.processor_s
        if outcome.kind:
            failed_count += 1
            print(f"seed {outcome.seed}, {kind_of(outcome.seed).name}: {outcome.kind}: {outcome.text:.300}")
            command = shlex.join([sys.executable, "-m", __package__])
            print(f"  repeat it: {command} --seed {outcome.seed}", flush=True)
    print(f"{failed_count} of {count} histories failed, in {processor_s:.0f} s of processor time")
    return bool(failed_count)


def main(arguments=None):
    names = [kind.name for kind in KINDS]
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    seeds = parser.add_mutually_exclusive_group(required=True)
    seeds.add_argument("--seeds", type=seed_range, metavar="A:B", help="run from A to B - 1; A: has no end")
    seeds.add_argument("--seed", type=int, help="run one seed, and show its steps")
    parser.add_argument(
        "--kinds", nargs="+", choices=names, default=names, help="skip the seeds of other kinds"
    )
    parser.add_argument("--minutes", type=float, default=math.inf, help="start no run after this time")
    parser.add_argument("--jobs", type=int, default=1, help="with --seeds: the number of processes")
    options = parser.parse_args(arguments)
    if options.seed is not None:
        print(*play(options.seed), sep="\n")
        return 0
    workers = Workers(options.jobs)
    try:
        chosen = (seed for seed in options.seeds if kind_of(seed).name in options.kinds)
        seeds = until(options.minutes * 60, chosen)
        return int(summarize(search(partial(workers.submit, outcome_of), seeds, options.jobs)))
    finally:
        workers.kill()


if __name__ == "__main__":
    sys.exit(main())
