"""Compare the API for clients of etcd with etcd itself, under loads of etcd's client library for Go.

    python -m bench.etcd_api [--rounds 3] [--seconds 2] [--etcd PROGRAM]

Both run three members with data on disk, and take turns. Needs `tools/setup.sh etcd` and etcd, for example from Debian's package
etcd-server. Prints one JSON line for each load, with medians of all rounds.
"""

from __future__ import annotations

import json
import shutil
import statistics
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.folders import scratch
from bench.loads import Figure
from bench.options import options_of
from bench.peers import figure_of
from bench.processor import Spent
from support.etcd import Cluster
from tests.etcd.clients.servers import running_servers

__all__ = ["main"]

CLIENTS: Final = Path(__file__).parents[1] / "build/etcd-clients"


@dataclass(frozen=True)
class Load:
    """A closed loop of requests to one member. Values have 256 bytes, and reads are linearizable."""

    operation: str
    in_flight: int
    through: str

    def __str__(self) -> str:
        return f"{self.operation}, {self.in_flight} in flight, through the {self.through}"


LOADS: Final = [
    Load(operation, in_flight, through)
    for operation in ("put", "get")
    for in_flight in (64, 1)
    for through in ("leader", "follower")
]


def measure(cluster: Cluster, load: Load, seconds: float) -> Figure:
    leader = cluster.wait_for_leader()
    member = leader if load.through == "leader" else next(id for id in cluster.clients if id != leader)
    spent = Spent(cluster.processes)
    command = [str(CLIENTS), "load", "-endpoints", cluster.endpoint(member), "-operation", load.operation]
    command += ["-in-flight", str(load.in_flight), "-seconds", str(seconds)]
    answer = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    return figure_of({**answer, "failed": 0}, spent)


def main(arguments: list[str] | None = None) -> None:
    parser = options_of(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each measurement")
    parser.add_argument("--etcd", metavar="PROGRAM", default="etcd", help="the program of etcd")
    options = parser.parse_args(arguments)
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("at least one round, and more than no seconds")
    if not CLIENTS.exists() or shutil.which(str(options.etcd)) is None:
        parser.error("install etcd, and run tools/setup.sh etcd")
    figures: dict[tuple[str, Load], list[Figure]] = {}
    with scratch(options.folder) as folder:
        for number in range(options.rounds):
            for name, program in (("totora", None), ("etcd", options.etcd)):
                print(f"round {number + 1} of {options.rounds}: {name}", file=sys.stderr)
                place = folder / f"{number}-{name}"
                place.mkdir()
                with running_servers(place, program) as cluster:
                    for load in LOADS:
                        figures.setdefault((name, load), []).append(measure(cluster, load, options.seconds))
                shutil.rmtree(place)
    for load in LOADS:
        own, theirs = figures["totora", load], figures["etcd", load]
        ratio = statistics.median(a.per_s / b.per_s for a, b in zip(own, theirs, strict=True))
        line: dict[str, object] = {"bench": "etcd_api", "load": str(load), "ratio": round(ratio, 2)}
        for name, found in (("totora", own), ("etcd", theirs)):
            line[name] = {
                "per_s": round(statistics.median(figure.per_s for figure in found)),
                "p50_ms": round(statistics.median(figure.p50_ms for figure in found), 2),
                "cpu_us": round(statistics.median(figure.cpu_us for figure in found)),
            }
        print(json.dumps(line), flush=True)


if __name__ == "__main__":
    main()
