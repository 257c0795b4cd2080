"""Measure the latency of writes at a fixed offered rate, through several snapshots and compactions.

    python -m bench.steady [--kinds log memory sqlite] [--seconds 120] [--scale 1]

Three nodes use mutual TLS, and one asyncio client writes orders with ten lines. The state keeps its size.
Prints one JSON line for each kind of state. Its lists have a value for every two seconds.
"""

from collections.abc import Sequence
from itertools import chain
from typing import Final

from bench.harness.output import emit, reporting_failure
from bench.harness.rounds import undisturbed
from bench.systems.steady.load import WINDOW_S, Run, measure
from bench.systems.steady.options import kinds_of, steady_parser
from bench.systems.steady.states import KINDS

__all__ = ["main"]

SNAPSHOT_MIB: Final = {"log": 32, "memory": 32, "sqlite": 4}
"""Smaller than in the soak test, so that each kind compacts its log several times in a run."""


def _percentile_ms(ordered_s: Sequence[float], share: float) -> float:
    """0: there was no write."""
    return float(f"{ordered_s[int(share * (len(ordered_s) - 1))] * 1e3:.3g}") if ordered_s else 0.0


def figures_of(run: Run) -> dict[str, object]:
    windows = [sorted(each) for each in run.latencies_s]
    whole = sorted(chain.from_iterable(windows))
    return {
        "p50_ms": _percentile_ms(whole, 0.5),
        "p99_ms": _percentile_ms(whole, 0.99),
        "p999_ms": _percentile_ms(whole, 0.999),
        "stall_ms": run.stall_s * 1e3,
        "collection_ms": max(run.most("collection_ms")),
        "busy_percent": run.busy_share * 100,
        "elections": run.elections,
        "window_s": WINDOW_S,
        "snapshots": run.windows_with_change("snapshot_index"),
        "compactions": run.windows_with_change("first_index"),
        "window_p50_ms": [_percentile_ms(each, 0.5) for each in windows],
        "window_p99_ms": [_percentile_ms(each, 0.99) for each in windows],
    }


def main() -> None:
    parser = steady_parser(__doc__, seconds=120)
    options = parser.parse_args()
    kinds = {name: kind._replace(snapshot_mib=SNAPSHOT_MIB[name]) for name, kind in KINDS.items()}
    for name, kind in kinds_of(parser, options, kinds).items():
        with reporting_failure(name):
            run = undisturbed(measure, name, kind, options.seconds, options.folder)
            emit(state=kind.title, rate=kind.rate, **figures_of(run))


if __name__ == "__main__":
    main()
