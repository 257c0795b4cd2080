"""Check that a leader stays in office under full load.

    python -m bench.stability [--minutes 10] [--in-flight 1024] [--payload 16]

The load is measured in intervals of about ten seconds, with a line on stderr for each. At the end,
prints one JSON line: the average and the lowest rate of commits, the 99th percentile of the slowest
interval, the longest time of a request, and `elections`, the number of terms after the first one.
Exits with 1 if there was an election or a request failed.
"""

from __future__ import annotations

import json
import statistics
import sys
from typing import Final

from bench.harness.cluster import Answer, running
from bench.harness.folders import scratch
from bench.harness.options import argument_parser

__all__ = ["main"]

SLICE_S: Final = 10.0
SNAPSHOT_BYTES: Final = 64 << 20
"""The log is compacted whenever it has grown by this size. Without this, it would grow by 30 GB in an hour."""


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--in-flight", type=int, default=1024)
    parser.add_argument("--payload", type=int, default=16)
    parser.add_argument("--nodes", type=int, default=3)
    options = parser.parse_args(arguments)
    count = max(1, round(options.minutes * 60 / SLICE_S))
    slices: list[Answer] = []
    settings = {"snapshot_bytes": SNAPSHOT_BYTES}
    with scratch(options.folder) as folder, running(options.nodes, folder, settings=settings) as cluster:
        leader = cluster.leader()
        first_term = leader.ask("status")["term"]
        for number in range(1, count + 1):
            answer = leader.ask(
                "load",
                seconds=options.minutes * 60 / count,
                in_flight=options.in_flight,
                payload_bytes=options.payload,
            )
            slices.append(answer)
            print(
                f"slice {number} of {count}: {answer['commits_per_s']:,} commits/s, {answer['failures']} failed, "
                f"longest wait {answer['max_ms']:.0f} ms, term {leader.ask('status')['term']}",
                file=sys.stderr,
                flush=True,
            )
        statuses = {id: worker.ask("status") for id, worker in cluster.workers.items()}
    elections = max(status["term"] for status in statuses.values()) - first_term
    failures = sum(answer["failures"] for answer in slices)
    rates = [answer["commits_per_s"] for answer in slices]
    figure = {
        "bench": "stability",
        "minutes": options.minutes,
        "nodes": options.nodes,
        "in_flight": options.in_flight,
        "payload_bytes": options.payload,
        "elections": elections,
        "failures": failures,
        "commits_per_s": round(statistics.mean(rates)),
        "commits_per_s_min": min(rates),
        "p99_ms_max": max(answer["p99_ms"] or 0.0 for answer in slices),
        "max_ms": max(answer["max_ms"] for answer in slices),
    }
    print(json.dumps(figure), flush=True)
    return 1 if elections or failures else 0


if __name__ == "__main__":
    sys.exit(main())
