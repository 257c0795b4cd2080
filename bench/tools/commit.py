"""Measure the rate and latency of durable commits.

    python -m bench.commit --in-flight 1,64,1024 --payload 16,256 --seconds 2.5 [--nodes 1,3,5]

The nodes are processes on the loopback interface, and the load runs in the process of the leader.
Prints one JSON line for each combination. `floor_us` is the time of a loopback round trip and an
fdatasync with as many writers as nodes, measured before and after each run. `p50_to_floor` is the
ratio to it, which can be compared between machines. `cpu_us` is the processor time of all nodes for
each commit, `cpu_us_a_node` the average for one node, and `peak_mib` the maximum memory of any
node.
"""

from __future__ import annotations

import json
import statistics
from pathlib import Path

from bench.harness import floor
from bench.harness.cluster import running
from bench.harness.folders import scratch
from bench.harness.options import argument_parser, numbers
from bench.harness.usage import Usage

__all__ = ["main", "measure"]


def measure(
    in_flights: list[int],
    payloads: list[int],
    seconds: float,
    nodes: int,
    folder: Path,
    *,
    volatile: bool = False,
    profile: Path | None = None,
) -> list[dict[str, object]]:
    """Return the figures, as one dictionary for each load."""
    floor_s = min(1.0, seconds / 2)
    floors = [floor.measure(floor_s, nodes, folder)]
    figures: list[dict[str, object]] = []
    with running(nodes, None if volatile else folder) as cluster:
        leader = cluster.leader()
        for payload_bytes in payloads:
            for in_flight in in_flights:
                fields = {"payload_bytes": payload_bytes, "in_flight": in_flight}
                leader.ask("load", seconds=min(0.5, seconds / 4), **fields)  # Warm up.
                target = str(profile / f"{nodes}-{payload_bytes}B-{in_flight}.prof") if profile else None
                usage = Usage(worker.process.pid for worker in cluster.workers.values())
                answer = leader.ask("load", seconds=seconds, profile=target, **fields)
                cpu_us = usage.cpu_us(answer["commits"])
                figures.append(
                    {
                        "bench": "commit",
                        "nodes": nodes,
                        "durable": not volatile,
                        **fields,
                        **answer,
                        "cpu_us": cpu_us,
                        "cpu_us_a_node": round(cpu_us / nodes, 2),
                        "peak_mib": usage.peak_mib,
                    }
                )
    floors.append(floor.measure(floor_s, nodes, folder))
    floor_us = round(statistics.mean(each.floor_us for each in floors), 1)
    for figure in figures:
        p50_ms = figure["p50_ms"]
        ratio = round(p50_ms * 1e3 / floor_us, 2) if isinstance(p50_ms, float) else None
        figure |= {"floor_us": floor_us, "p50_to_floor": ratio}
    return figures


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--in-flight", type=numbers, default=[1, 64, 1024])
    parser.add_argument("--payload", type=numbers, default=[16, 256], help="size of an entry in bytes")
    parser.add_argument("--seconds", type=float, default=2.5, help="duration of each measurement")
    parser.add_argument("--nodes", type=numbers, default=[3], help="number of nodes")
    parser.add_argument("--volatile", action="store_true", help="keep the log in memory")
    parser.add_argument(
        "--profile", type=Path, help="write a profile of each measurement to this folder, which slows the run"
    )
    options = parser.parse_args(arguments)
    if options.profile:
        options.profile = options.profile.resolve()
        options.profile.mkdir(parents=True, exist_ok=True)
    for nodes in options.nodes:
        with scratch(options.folder) as folder:
            figures = measure(
                options.in_flight,
                options.payload,
                options.seconds,
                nodes,
                folder,
                volatile=options.volatile,
                profile=options.profile,
            )
        for figure in figures:
            print(json.dumps(figure), flush=True)


if __name__ == "__main__":
    main()
