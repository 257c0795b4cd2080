"""Run the benchmarks, write bench/results.json, and generate the figures of the documentation from it.

Each benchmark is also a command of its own, for example `python -m bench.compare --help`.
Exits with 1 if one of them failed or missed its limit. The results of the others are kept.
The run ends after --minutes; give a slow machine more.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from bench.harness.folders import ROOT
from bench.harness.options import argument_parser
from bench.report import pages
from bench.report.recording import new_results, run_case
from bench.report.results import Results

RESULTS: Final = ROOT / "bench/results.json"
MINUTES: Final = 29.5


class Plan(NamedTuple):
    """The arguments of a benchmark in a real run and in a trial run.

    usual_s: an estimate of its duration in a real run on two fast cores.
    """

    usual_s: int
    real: str
    trial: str


CASES: Final = {
    "shop": Plan(250, "--seconds 0.6", "--rounds 1 --seconds 0.05 --workers 1 --customers 2"),
    "sqlite_shop": Plan(160, "--seconds 0.6", "--rounds 1 --seconds 0.05 --workers 1 --customers 2"),
    "web_workers": Plan(190, "--seconds 0.2", "--rounds 1 --seconds 0.1 --workers 1,2"),
    "compare": Plan(115, "--seconds 0.6 --without raft-rs", "--rounds 1 --seconds 0.2"),
    "failover": Plan(20, "--trials 3", "--trials 1"),
    "etcd_api": Plan(55, "", "--rounds 1 --seconds 0.3"),
    "etcd_move": Plan(25, "--store-mb 100", "--store-mb 10,20"),
    "handover": Plan(20, "", "--trials 1"),
    "connections": Plan(5, "", "--clients 100 --rounds 1"),
    "restart": Plan(50, "--commands 0", "--commands 0 --writes 1000 --runs 1"),
    "snapshot_cost": Plan(5, "--runs 3", "--records 5000 --runs 1"),
    "startup": Plan(3, "--runs 5", "--runs 1"),
    "simulation": Plan(4, "--seeds 0:3 --seconds 100", "--seeds 0:1 --seconds 10"),
    "join": Plan(10, "--state-mb 100", "--state-mb 20"),
    "operations": Plan(50, "--items 20000,200000", "--items 1000,2000 --waiters 10 --calls 2"),
    "timers": Plan(
        45,
        "--pending 200000 --writes 300",
        "--pending 2000 --listeners 10 --due 1000 --writes 300 --rounds 3",
    ),
    "slow_queries": Plan(25, "--rounds 1", "--rows 2000 --queries 50 --rounds 1"),
    "overload": Plan(40, "", "--seconds 0.5 --loads 10 --clients 1 --no-targets"),
    "fairness": Plan(35, "", "--seconds 0.5 --queued 100 --no-targets"),
    "sqlite": Plan(430, "", "--rounds 1 --seconds 0.2 --state-mib 4 --no-targets"),
    "records": Plan(70, "", "--records 2000"),
    "transactions": Plan(160, "", "--rows 2000 --transfers 400 --rounds 1"),
}
"""The benchmarks whose duration varies most come last, where they get the time that the others have left."""


def time_limit_s(names: Sequence[str], left_s: float) -> float:
    """Return the time that the first of these remaining benchmarks may take.

    It leaves the others their usual time, so that one that hangs does not cost their results. If too little
    time is left for that, all are shortened in proportion.
    """
    own_s, later_s = CASES[names[0]].usual_s, sum(CASES[name].usual_s for name in names[1:])
    share_s = left_s * own_s / (own_s + later_s)
    return max(share_s, min(left_s - later_s, 2 * share_s + 30))


def run(is_trial: bool, limit_s: float, only: Sequence[str] = ()) -> None:
    """only: run these benchmarks, and keep the stored results of the others. Default: all."""
    deadline_s = time.monotonic() + limit_s
    current = new_results(is_trial)
    results = Results.load(RESULTS) if only else current
    names = [name for name in CASES if name in only or not only]
    for number, name in enumerate(names):
        arguments = ["-m", f"bench.{name}", *(CASES[name].trial if is_trial else CASES[name].real).split()]
        left_s = deadline_s - time.monotonic()
        # In a trial, each benchmark takes about as long as its processes need to start.
        timeout_s = left_s / 2 if is_trial else time_limit_s(names[number:], left_s)
        results.cases[name] = case = run_case(arguments, timeout_s)
        case.commit = current.commit if only else ""
        results.save(RESULTS)
        print(f"{name:<14}{case.seconds:>5} s  {'; '.join(case.errors) or 'done'}", flush=True)


def main() -> int:
    parser = argument_parser(__doc__)
    sizes = parser.add_mutually_exclusive_group()
    sizes.add_argument("--only", nargs="+", choices=CASES, default=(), help="keep the results of the others")
    sizes.add_argument("--trial", action="store_true", help="use tiny sizes, to check that everything runs")
    parser.add_argument("--minutes", type=float, default=MINUTES, help="stop measuring after this time")
    parser.add_argument("--pages", action="store_true", help="only generate the pages from the result file")
    options = parser.parse_args()
    if not options.pages:
        run(options.trial, options.minutes * 60, options.only)
    results = Results.load(RESULTS)
    for path, text in pages.generate(results).items():
        path.write_text(text)
    return int(not options.pages and any(case.errors for case in results.cases.values()))


if __name__ == "__main__":
    sys.exit(main())
