"""Compare the state machines of totora and of the libraries for Go, and measure a restart of totora.

    python -m bench.machines [--rounds 3] [--seconds 2] [--commands 200000] [--without SYSTEM]

One machine only counts its commands. The other decodes a command, changes a map and returns a record.
The systems take turns in each round, each with a new cluster of three nodes.

A restart lasts from the start of the process of a single node until it has answered a query, for which
it executes its log again. Prints one JSON line for each round, system and load, and for each restart.
"""

import os
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.harness.cluster import Cluster, running
from bench.harness.folders import scratch
from bench.harness.loads import Load, Session, System, is_installed, measure
from bench.harness.machine_loads import COUNT, MANY, RECORD, SINGLE_RECORD
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.harness.rounds import undisturbed
from bench.systems.libraries import go_libraries
from bench.systems.totora import Totora

__all__ = ["main"]

STOCK_LOADS: Final = [SINGLE_RECORD, RECORD, MANY]

ONE_BY_ONE: Final = {"entry_max_bytes": 50, "batch_max_bytes": 120}
"""With these limits, each command is a batch of its own, as with a single caller, but it needs no sync of its own."""

WRITE_S: Final = 600


def plan() -> list[tuple[System[Session], list[Load]]]:
    return [
        (Totora(compared="counter"), [COUNT]),
        *((library, [COUNT]) for library in go_libraries()),
        (Totora(compared="stock"), STOCK_LOADS),
        *((library, STOCK_LOADS) for library in go_libraries(has_stock=True)),
    ]


def restart_ms(cluster: Cluster, commands: int) -> float:
    """Start the stopped node of this cluster, check that its state has all commands, and stop it again."""
    began_ns = time.monotonic_ns()
    node = cluster.start(1)
    node.answer()
    answer = node.ask("total_stock")
    node.stop()
    if answer["total"] != commands:
        raise RuntimeError(f"the node has acknowledged {commands} commands, but has {answer['total']}")
    return (int(answer["at_ns"]) - began_ns) / 1e6


def measure_restarts(commands: int, rounds: int, parent: Path | None) -> None:
    logs = {
        "no commands": (0, {}),
        f"{commands:,} commands of 1,024 concurrent callers": (commands, {}),
        f"{commands:,} commands that were written one by one": (commands, ONE_BY_ONE),
    }
    with reporting_failure("restart"), ExitStack() as stack:
        clusters: dict[str, Cluster] = {}
        for title, (count, limits) in logs.items():
            folder, settings = stack.enter_context(scratch(parent)), {"request_timeout_s": WRITE_S, **limits}
            cluster = stack.enter_context(running(1, folder, compared="stock", settings=settings))
            cluster.leader().ask("restock", seconds=WRITE_S, commands=count)
            cluster.stop()
            cluster.settings.clear()  # The restarts have the default settings.
            clusters[title] = cluster
        for _ in range(rounds):
            for title, (count, _) in logs.items():
                emit(log=title, restart_ms=undisturbed(restart_ms, clusters[title], count))


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each measurement")
    parser.add_argument("--commands", type=int, default=200_000, help="length of the log for a restart")
    names = list(dict.fromkeys(system.name for system, _ in plan()))
    parser.add_argument("--without", nargs="+", choices=names, default=(), help="leave these systems out")
    options = parser.parse_args(arguments)
    if min(options.rounds, options.seconds, options.commands) <= 0:
        parser.error("--rounds, --seconds and --commands must be positive")
    chosen = [
        (each, loads) for each, loads in plan() if each.name not in options.without and is_installed(each)
    ]
    for _ in range(options.rounds):
        for system, loads in chosen:
            measure(system, loads, options.seconds, options.folder)
            os.sync()  # Otherwise the disk would free the deleted logs during the load of the next system.
    if "totora" not in options.without:
        measure_restarts(options.commands, options.rounds, options.folder)


if __name__ == "__main__":
    main()
