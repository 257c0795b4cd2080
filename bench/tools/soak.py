"""Check that memory, descriptors and disk space do not grow under steady load, while the state keeps its size.

    python -m bench.soak [--kinds log memory sqlite] [--seconds 1800] [--scale 1]

The load is that of `bench.steady`. Caches and the log fill during the first third of the run. So the peak of the last
third is compared with that of the second, for each node. Prints one JSON line for each kind of state, with the largest
peaks of any node. Exits with 1 after growth, an election or a failed write, or if a third had no compaction.
"""

import sys
from typing import Final

from bench.harness.output import emit, reporting_failure
from bench.systems.steady.load import Run, measure
from bench.systems.steady.options import kinds_of, steady_parser
from bench.systems.steady.states import KINDS, Kind

__all__ = ["main"]

RESOURCES: Final = ("memory_mib", "descriptors", "disk_mib")
MEMORY_GROWTH_MAX: Final = 0.05
DESCRIPTORS_GROWTH_MAX: Final = 4
"""A sample may find the files of a snapshot open."""


def _peaks(run: Run, field: str, node: int) -> list[float]:
    """For each third."""
    values = [getattr(nodes[node], field) for nodes in run.samples[1:]]
    thirds = (values[len(values) * third // 3 : len(values) * (third + 1) // 3] for third in range(3))
    return [round(max(each, default=0), 1) for each in thirds]


def problems_of(run: Run, kind: Kind) -> list[str]:
    found = [f"{run.elections} elections"] if run.elections else []
    compacted_thirds = {3 * each // len(run.latencies_s) for each in run.windows_with_change("first_index")}
    if len(compacted_thirds) < 3:
        found.append("a third of the run had no compaction, so it is too short")
    for node in range(len(run.samples[0])):
        for field in RESOURCES:
            _, before, after = _peaks(run, field, node)
            allowed = {
                "memory_mib": MEMORY_GROWTH_MAX * before,
                "descriptors": DESCRIPTORS_GROWTH_MAX,
                "disk_mib": kind.snapshot_mib / 2,  # The log grows and shrinks by whole segments.
            }
            if after > before + allowed[field]:
                found.append(f"{field} of node {node + 1} grew from {before} to {after}")
    return found


def main() -> int:
    parser = steady_parser(__doc__, seconds=1_800)
    options = parser.parse_args()
    kinds, passed = kinds_of(parser, options, KINDS), 0
    for name, kind in kinds.items():
        with reporting_failure(name):
            run = measure(name, kind, options.seconds, options.folder)
            problems, nodes = problems_of(run, kind), range(len(run.samples[0]))
            peaks = {
                field: list(map(max, *(_peaks(run, field, node) for node in nodes), strict=False))
                for field in RESOURCES
            }
            writes, compactions = sum(map(len, run.latencies_s)), len(run.windows_with_change("first_index"))
            emit(state=kind.title, writes=writes, compactions=compactions, **peaks, problems=problems)
            passed += not problems
    return int(passed < len(kinds))


if __name__ == "__main__":
    sys.exit(main())
