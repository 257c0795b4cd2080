"""Run the benchmarks, write bench/results.json, and generate the figures of the documentation from it.

Each benchmark is also a command of its own, for example `python -m bench.compare --help`.
Exits with 1 if one of them failed or missed its limit. The results of the others are kept.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Sequence
from typing import Final

from bench.harness.folders import ROOT
from bench.harness.options import argument_parser
from bench.report import pages
from bench.report.recording import new_results, run_case
from bench.report.results import Results

RESULTS: Final = ROOT / "bench/results.json"
CASE_MAX_S: Final = 900.0

CASES: Final = {
    "compare": ("", "--rounds 1 --seconds 0.2"),
    "web_workers": ("", "--rounds 1 --seconds 0.1 --workers 1,2"),
    "etcd_api": ("", "--rounds 1 --seconds 0.3"),
    "etcd_move": ("", "--store-mb 10,20"),
    "failover": ("--trials 3", "--trials 1"),
    "handover": ("", "--trials 1"),
    "connections": ("", "--clients 100 --rounds 1"),
    "restart": ("--commands 0", "--commands 0 --writes 1000 --runs 1"),
    "snapshot_cost": ("--runs 3", "--records 5000 --runs 1"),
    "startup": ("--runs 5", "--runs 1"),
    "simulation": ("--seeds 0:3 --seconds 100", "--seeds 0:1 --seconds 10"),
    "operations": ("", "--items 1000,2000 --waiters 10 --calls 2"),
    "timers": ("", "--pending 2000 --listeners 10 --due 1000 --writes 300 --rounds 3"),
    "transactions": ("", "--rows 2000 --transfers 400 --rounds 1"),
    "records": ("", "--records 2000"),
    "join": ("--state-mb 100", "--state-mb 20"),
}
"""The arguments of each benchmark in a real run and in a trial run."""


def run(is_trial: bool, limit_s: float, only: Sequence[str] = ()) -> None:
    """only: run these benchmarks, and keep the stored results of the others. Default: all."""
    deadline_s = time.monotonic() + limit_s
    current = new_results(is_trial)
    results = Results.load(RESULTS) if only else current
    for name in only or CASES:
        real, trial = CASES[name]
        arguments = ["-m", f"bench.{name}", *(trial if is_trial else real).split()]
        results.cases[name] = case = run_case(arguments, min(CASE_MAX_S, deadline_s - time.monotonic()))
        case.commit = current.commit if only else ""
        results.save(RESULTS)
        print(f"{name:<14}{case.seconds:>5} s  {'; '.join(case.errors) or 'done'}", flush=True)


def main() -> int:
    parser = argument_parser(__doc__)
    sizes = parser.add_mutually_exclusive_group()
    sizes.add_argument("--only", nargs="+", choices=CASES, default=(), help="keep the results of the others")
    sizes.add_argument("--trial", action="store_true", help="use tiny sizes, to check that everything runs")
    parser.add_argument("--minutes", type=float, default=math.inf, help="stop measuring after this time")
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
