"""Measure how snapshots and compaction affect the rate of commits of a log without a state machine.

    python -m bench.marks [--snapshot-mib 64] [--rounds 5]

Three nodes run under constant load from the leader's process. Clusters with and without snapshots
take turns, and the ratios are calculated within each round. Prints one JSON line with the results
without and with snapshots.
"""

from __future__ import annotations

import json
import statistics
from pathlib import Path
from typing import NamedTuple

from bench.harness.cluster import running
from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.usage import Usage

__all__ = ["main"]


class Measurement(NamedTuple):
    """cpu_us: the processor time of all nodes for each commit. first_index: the first index in the log at the end."""

    per_s: int
    cpu_us: float
    first_index: int


def measure(snapshot_mib: int, load: dict[str, object], seconds: float, parent: Path | None) -> Measurement:
    settings = {"snapshot_bytes": snapshot_mib << 20} if snapshot_mib else {}
    with scratch(parent) as folder, running(3, folder, settings=settings) as cluster:
        leader = cluster.leader()
        leader.ask("load", seconds=1.0, **load)  # Warm up.
        usage = Usage(worker.process.pid for worker in cluster.workers.values())
        answer = leader.ask("load", seconds=seconds, **load)
        cpu_us = usage.cpu_us(answer["commits"])
        return Measurement(answer["commits_per_s"], cpu_us, leader.ask("status")["first_index"])


def ratio(without: list[float], beside: list[float]) -> float:
    return round(statistics.median(b / a for a, b in zip(without, beside, strict=True)), 3)


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument(
        "--snapshot-mib", type=int, default=64, help="size of the log between two snapshots in MiB"
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=4.0, help="duration of each measurement")
    parser.add_argument("--payload", type=int, default=256, help="size of an entry in bytes")
    parser.add_argument("--in-flight", type=int, default=1024)
    options = parser.parse_args(arguments)
    load: dict[str, object] = {"payload_bytes": options.payload, "in_flight": options.in_flight}
    figures: dict[int, list[Measurement]] = {0: [], options.snapshot_mib: []}
    for number in range(options.rounds):
        for snapshot_mib in sorted(figures, reverse=bool(number % 2)):
            figures[snapshot_mib].append(measure(snapshot_mib, load, options.seconds, options.folder))
    without, beside = figures[0], figures[options.snapshot_mib]
    figure = {
        "bench": "marks",
        **load,
        "snapshot_mib": options.snapshot_mib,
        "per_s": [[each.per_s for each in without], [each.per_s for each in beside]],
        "cpu_us": [[each.cpu_us for each in without], [each.cpu_us for each in beside]],
        "first_index": max(each.first_index for each in beside),
        "per_s_ratio": ratio([each.per_s for each in without], [each.per_s for each in beside]),
        "cpu_us_ratio": ratio([each.cpu_us for each in without], [each.cpu_us for each in beside]),
    }
    print(json.dumps(figure), flush=True)


if __name__ == "__main__":
    main()
