"""Run random histories of upgrades and changes of members in the simulator. The exit code is 1 if a run fails."""

# ruff: noqa: T201

import argparse
import gc
import logging
import math
import sys
import time

from tests.classes.deploys.__main__ import seed_range
from tests.classes.deploys.search import reduce_garbage_collection, until
from tests.versions.history import kind_of, play
from tests.versions.kinds import KINDS


def search(seeds):
    """Run these seeds, print each failure, and return whether there was one."""
    failed, count, began_s = [], 0, time.process_time()
    for count, seed in enumerate(seeds, 1):  # noqa: B007
        try:
            play(seed)
        except Exception as error:
            failed.append(seed)
            print(f"seed {seed}, {kind_of(seed).name}: {type(error).__name__}: {error!s:.300}")
            print(f"  repeat it: {sys.executable} -m {__package__} --seed {seed}", flush=True)
        gc.collect(1)
    print(
        f"{len(failed)} of {count} histories failed, in {time.process_time() - began_s:.0f} s of processor time"
    )
    return bool(failed)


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
    options = parser.parse_args(arguments)
    if options.seed is not None:
        print(*play(options.seed), sep="\n")
        return 0
    chosen = (seed for seed in options.seeds if kind_of(seed).name in options.kinds)
    return int(search(until(options.minutes * 60, chosen)))


if __name__ == "__main__":
    logging.getLogger("totora").setLevel(logging.CRITICAL)
    reduce_garbage_collection()
    sys.exit(main())
