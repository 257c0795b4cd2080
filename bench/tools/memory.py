"""Check that the memory of a node does not grow with the number of entries while its log is compacted.

    python -m bench.memory [--entries 1000000] [--times 10]

Three nodes run once with a key-value state machine and a few keys, and once with a log without a
state machine. Prints the memory of each process after this number of entries, and after `--times`
as many, as one JSON line each. Exits with 1 if the memory of a node grew by more than 10 %.
"""

from __future__ import annotations

import argparse
import json
import sys
from pathlib import Path
from typing import Final

from bench.harness.cluster import Cluster, running
from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.snapshots import until_idle
from bench.harness.usage import memory_bytes

__all__ = ["main"]

GROWTH_MAX: Final = 0.1
IN_FLIGHT: Final = 1_024
LONG_S: Final = 3_000.0


def memory_mib(cluster: Cluster) -> dict[int, float]:
    return {
        id: round(memory_bytes(worker.process.pid) / (1 << 20), 1) for id, worker in cluster.workers.items()
    }


def measure(options: argparse.Namespace, machine: bool, folder: Path) -> dict[str, object]:
    settings = {"snapshot_bytes": options.snapshot_mib << 20}
    with running(3, folder, machine=machine, settings=settings) as cluster:
        leader = cluster.leader()
        fields = {"machine": machine, "payload_bytes": options.payload, "in_flight": IN_FLIGHT}
        first = leader.ask("repeat", seconds=LONG_S, entries=options.entries, **fields)
        until_idle(folder)
        some_mib = memory_mib(cluster)
        begins = leader.ask("status")["first_index"]
        rest = options.entries * (options.times - 1)
        last = leader.ask("repeat", seconds=LONG_S, entries=rest, **fields)
        until_idle(folder)
        many_mib = memory_mib(cluster)
        status = leader.ask("status")
    grew = max(many_mib[id] / some_mib[id] - 1 for id in some_mib)
    return {
        "bench": "memory",
        "machine": machine,
        "snapshot_mib": options.snapshot_mib,
        "entries": [options.entries, options.entries * options.times],
        "first_index": [begins, status["first_index"]],
        "per_s": [first["per_s"], last["per_s"]],
        "mib": [some_mib, many_mib],
        "grew": round(grew, 3),
    }


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--entries", type=int, default=1_000_000)
    parser.add_argument("--times", type=int, default=10)
    parser.add_argument("--payload", type=int, default=16, help="size of an entry or value in bytes")
    parser.add_argument(
        "--snapshot-mib", type=int, default=4, help="size of the log between two snapshots in MiB"
    )
    parser.add_argument("--kinds", nargs="+", choices=("machine", "log"), default=("machine", "log"))
    options = parser.parse_args(arguments)
    passed = True
    for kind in options.kinds:
        with scratch(options.folder) as folder:
            figure = measure(options, kind == "machine", folder)
        print(json.dumps(figure), flush=True)
        passed = passed and isinstance(grew := figure["grew"], float) and grew <= GROWTH_MAX
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
