"""Compare totora's server for etcd's API with etcd itself, under loads of etcd's client for Go.

    python -m bench.etcd_api [--rounds 3] [--seconds 1] [--etcd PROGRAM]

Both run three members with data on disk, and take turns. Prints one JSON line for each round, system
and load. `per_cpu_s` is the number of requests for each second of processor time of all members.
"""

import shutil
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import asdict

from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.harness.rounds import undisturbed
from bench.systems.etcd import Totora, run_load
from support.etcd import GO_CLIENTS, Cluster, Etcd

__all__ = ["main"]

LOADS: Final = [
    (operation, in_flight, through)
    for operation in ("put", "get")
    for in_flight, through in ((64, "leader"), (64, "follower"), (1, "leader"))
]


def measure(name: str, cluster: Cluster, seconds: float) -> None:
    for operation, in_flight, through in LOADS:
        leader = cluster.wait_for_leader()
        member = leader if through == "leader" else min(cluster.clients.keys() - {leader})
        found = undisturbed(run_load, cluster, member, operation, in_flight, seconds)
        load = f"{operation}, {in_flight} in flight, {through}"
        emit(system=name, load=load, per_cpu_s=1e6 / found.cpu_us, **asdict(found))


def main() -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each measurement")
    parser.add_argument("--etcd", metavar="PROGRAM", default="etcd", help="the program of etcd")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    if not GO_CLIENTS.exists() or shutil.which(str(options.etcd)) is None:
        print("without etcd's API: install etcd and Go, and run tools/setup.sh bench", file=sys.stderr)
        return
    systems: dict[str, Callable[[Path], Cluster]] = {
        "totora": Totora,
        "etcd": partial(Etcd, program=options.etcd),
    }
    for _ in range(options.rounds):
        for name, start in systems.items():
            with reporting_failure(name), scratch(options.folder) as folder, start(folder) as cluster:
                measure(name, cluster, options.seconds)


if __name__ == "__main__":
    main()
