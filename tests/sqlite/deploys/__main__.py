"""Deploy random sets of edits of SQLite methods in the simulator. The exit code is 1 if a run fails."""

import argparse
import math
import shlex
import sys
from functools import partial

from tests.classes.deploys.__main__ import seed_range, summarize
from tests.classes.deploys.search import search, until
from tests.sqlite.deploys.generated import outcome_of, shrunk
from totora.sim.workers import Workers


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.sqlite.deploys", description=__doc__)
    seeds = parser.add_mutually_exclusive_group(required=True)
    seeds.add_argument("--seeds", type=seed_range, metavar="A:B", help="run from A to B - 1; A: has no end")
    seeds.add_argument("--seed", type=int, help="run one seed")
    parser.add_argument("--minutes", type=float, default=math.inf, help="start no run after this time")
    parser.add_argument("--jobs", type=int, default=1, help="with --seeds: the number of processes")
    parser.add_argument(
        "--shrink", action="store_true", help="with --seed: drop the edits that a failure does not need"
    )
    options = parser.parse_args(arguments)
    command = shlex.join([sys.executable, "-m", __package__])
    if options.seed is not None:
        return int(summarize([(shrunk if options.shrink else outcome_of)(options.seed)], command))
    workers = Workers(options.jobs)
    try:
        seeds = until(options.minutes * 60, options.seeds)
        return int(summarize(search(partial(workers.submit, outcome_of), seeds, options.jobs), command))
    finally:
        workers.kill()


if __name__ == "__main__":
    sys.exit(main())
