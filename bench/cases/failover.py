"""Measure the failover and the restart after the leader is killed, for totora and other systems.

    python -m bench.failover [--trials 10]

Failover: the time from `kill -9` of the leader to the first request that another node executes.
Restart: the time from the start of the killed node's process until it answers a linearizable read
of data that was written while it was down. Both in milliseconds. Each trial uses a new cluster, and
only one runs at a time. Prints one JSON line for each trial and system. Systems that are not
installed are skipped, with a message.
"""

from pathlib import Path

from bench.harness.folders import scratch
from bench.harness.loads import FailoverSession, System, is_installed
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.harness.rounds import undisturbed
from bench.systems.etcd import Etcd
from bench.systems.pysyncobj import PySyncObj
from bench.systems.totora import Totora

__all__ = ["main"]


def trial(system: System[FailoverSession], parent: Path | None) -> dict[str, float]:
    with scratch(parent) as folder, system.start(folder) as session:
        return {"failover_ms": session.fail_over(), "restart_ms": session.restart()}


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--trials", type=int, default=10)
    parser.add_argument("--nodes", type=int, default=3)
    options = parser.parse_args(arguments)
    if options.trials < 1 or options.nodes < 3:
        parser.error("at least one trial, and three nodes, of which one may die")
    systems: list[System[FailoverSession]] = [
        Totora(options.nodes),
        PySyncObj("tuned", options.nodes),
        Etcd(options.nodes),
    ]
    for system in list(filter(is_installed, systems)) * options.trials:
        with reporting_failure(system.name):
            emit(system=system.name, **undisturbed(trial, system, options.folder))


if __name__ == "__main__":
    main()
