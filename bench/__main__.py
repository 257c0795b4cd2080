"""Run the benchmarks, write bench/results.json, and generate the figures of the documentation from it.

Each benchmark is also a command of its own, for example `python -m bench.compare --help`.
Exits with 1 if one of them failed. The results of the others are kept.
The run ends after --minutes; give a slow machine more.
"""

import sys
import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from bench.harness.folders import ROOT
from bench.harness.options import argument_parser
from bench.report import pages
from bench.report.recording import new_results, run_case
from bench.report.results import SPREAD_MAX, Case, Results

RESULTS: Final = ROOT / "bench/results.json"
MINUTES: Final = 70.0
"""The time limit of a run. It leaves room for the repetitions of disturbed rounds."""


class Plan(NamedTuple):
    """How a benchmark is run.

    usual_s: its duration in a real run on two cores, from which its time limit follows.
    real: its arguments. trial: further ones for a trial run, which override the sizes.
    spread_max: see `Case`.
    """

    usual_s: int
    real: str
    trial: str
    spread_max: float = SPREAD_MAX

    def arguments(self, is_trial: bool) -> list[str]:
        return self.real.split() + (self.trial.split() if is_trial else [])


TINY_SHOP: Final = "--rounds 1 --seconds 0.05 --workers 1 --customers 2"
CASES: Final = {
    "compare": Plan(
        730,
        "--rounds 5 --seconds 5 --read-seconds 2",
        "--rounds 1 --seconds 0.2 --read-seconds 0.2 --keys 1000",
    ),
    # Election timeouts are random, so the spread is part of the result.
    "failover": Plan(60, "--trials 5", "--trials 1", spread_max=0),
    "sqlite_shop": Plan(400, "--rounds 3 --seconds 5", TINY_SHOP),
    "tickets": Plan(260, "--rounds 3 --seconds 5", "--rounds 1 --seconds 0.05 --workers 1"),
    "steady": Plan(340, "--seconds 100", "--seconds 2 --scale 0.01", spread_max=0),
    "log_uses": Plan(160, "--rounds 5 --seconds 2", "--rounds 1 --seconds 0.1 --entries 1000"),
    "machines": Plan(260, "--rounds 5 --seconds 2", "--rounds 1 --seconds 0.1 --commands 1000"),
    "shop": Plan(265, "--rounds 3 --seconds 5 --calls mix page transfer", TINY_SHOP),
    "django_pages": Plan(380, "--rounds 5 --seconds 2", "--rounds 1 --seconds 0.05 --workers 1"),
    "orm_jobs": Plan(120, "--rounds 3 --seconds 0.2", "--rounds 1 --seconds 0.01 --scale 0.01"),
    "web_workers": Plan(115, "--rounds 3 --seconds 2", "--rounds 1 --seconds 0.1 --workers 1,2"),
    "etcd_api": Plan(110, "--rounds 3 --seconds 2", "--rounds 1 --seconds 1"),
}
"""The figures of the README come first. The last benchmark keeps its finished rounds if the time runs out."""

TARGETS: Final = {
    "startup": "--runs 5",
    "snapshot_cost": "--runs 3",
    "restart": "--commands 0",
    "overload": "",
    "fairness": "",
    "timers": "--pending 200000 --writes 300",
    "records": "",
    "etcd_move": "--store-mb 100",
    "sqlite": "",
}
"""The benchmarks that must meet their targets before a release, with their arguments."""


def time_limit_s(names: Sequence[str], left_s: float) -> float:
    """Return the time that the first of these remaining benchmarks may take.

    It leaves the others their usual time, so that one that hangs does not cost their results. If too little
    time is left for that, all are shortened in proportion.
    """
    own_s, later_s = CASES[names[0]].usual_s, sum(CASES[name].usual_s for name in names[1:])
    share_s = left_s * own_s / (own_s + later_s)
    return max(share_s, min(left_s - later_s, 2 * share_s + 30))


def run(is_trial: bool, limit_s: float, only: Sequence[str] = ()) -> None:
    """Run the benchmarks, and save the results after each of them.

    only: run these, and keep the stored results of the others, which must be from the same hardware. Default: all.
    """
    deadline_s = time.monotonic() + limit_s
    current = new_results(is_trial)
    results = Results.load(RESULTS) if only else current
    if current.hardware != results.hardware:
        # Rates differ between hosts by a factor of two or more, so the pages would compare the hosts.
        raise SystemExit(
            f"--only: the other results are from {results.hardware}, but this is {current.hardware}: "
            "run `make bench` to replace all of them"
        )
    names = [name for name in CASES if name in only or not only]
    for number, name in enumerate(names):
        arguments = ["-m", f"bench.{name}", *CASES[name].arguments(is_trial)]
        left_s = deadline_s - time.monotonic()
        # In a trial, each benchmark takes about as long as its processes need to start.
        timeout_s = left_s / 2 if is_trial else time_limit_s(names[number:], left_s)
        results.cases[name] = case = run_case(arguments, timeout_s)
        case.commit = current.commit if only else ""
        case.spread_max = CASES[name].spread_max
        results.save(RESULTS)
        _print_outcome(name, case)


def check_targets(limit_s: float) -> bool:
    """Return whether all are met. The figures of a miss are printed, because no file keeps them."""
    deadline_s, are_met = time.monotonic() + limit_s, True
    for name, arguments in TARGETS.items():
        case = run_case(["-m", f"bench.{name}", *arguments.split()], deadline_s - time.monotonic())
        _print_outcome(name, case)
        if case.errors:
            print(case.command, *case.lines, sep="\n", flush=True)
            are_met = False
    return are_met


def _print_outcome(name: str, case: Case) -> None:
    print(f"{name:<14}{case.seconds:>5} s  {'; '.join(case.errors) or 'done'}", flush=True)


def main() -> int:
    parser = argument_parser(__doc__)
    sizes = parser.add_mutually_exclusive_group()
    sizes.add_argument(
        "--only",
        nargs="+",
        choices=CASES,
        default=(),
        help="keep the results of the others; needs the same hardware",
    )
    sizes.add_argument("--trial", action="store_true", help="use tiny sizes, to check that everything runs")
    sizes.add_argument("--targets", action="store_true", help="check the targets instead, and write nothing")
    parser.add_argument("--minutes", type=float, default=MINUTES, help="stop measuring after this time")
    parser.add_argument("--pages", action="store_true", help="only generate the pages from the result file")
    options = parser.parse_args()
    if options.targets:
        return int(not check_targets(options.minutes * 60))
    if not options.pages:
        run(options.trial, options.minutes * 60, options.only)
    results = Results.load(RESULTS)
    for path, text in pages.generate(results).items():
        path.write_text(text)
    return int(not options.pages and any(case.errors for case in results.cases.values()))


if __name__ == "__main__":
    sys.exit(main())
