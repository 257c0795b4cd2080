"""Measure the same code of SQLAlchemy on totora, on a plain file, and on PostgreSQL with a synchronous standby.

    python -m bench.tickets [--rounds 5] [--seconds 2] [--workers 12] [--systems connection methods file PostgreSQL]

`read` gets one row. `book` reads a row, updates it, and inserts another. `autocommit` inserts a row outside of a
transaction, with foreign keys on. The system `methods` has the same SQL without SQLAlchemy, and `immediate` begins
with BEGIN IMMEDIATE. One worker alone also runs transactions of 100 and of 1,000 statements through a connection.

Each line of the output has the figures of one call and system, with a value for each round.
If a system lacks an acknowledged write, that is a failure, and those that took turns with it print no figures either.
"""

import os
import sys
from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median
from typing import Final

from bench.harness.cluster import Worker, python, worker_processes
from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.harness.rounds import undisturbed
from bench.systems.shop.comparison import Deployment, Figures, rounded
from bench.systems.tickets.worker import LONG_CALLS
from bench.systems.web.servers import Servers, forget_deployment, missing, running, start_nodes, started

__all__ = ["main"]

CALLS: Final[dict[str, Sequence[str]]] = {
    "connection": ("read", "book", "autocommit"),
    "immediate": ("read", "book"),
    "methods": ("read", "book"),
    "file": ("read", "book", "autocommit"),
    "PostgreSQL": ("read", "book", "autocommit"),
}
"""The calls of each system."""
SERVICES: Final = {
    "connection": "totora.sqlite.default",
    "immediate": "totora.sqlite.default",
    "methods": "bench.systems.tickets.methods",
}


def _servers(system: str, folder: Path) -> AbstractContextManager[Servers]:
    if system == "PostgreSQL":
        return running("PostgreSQL", folder, None)
    if system == "file":
        return started(lambda _: None, folder, None)
    return started(partial(start_nodes, SERVICES[system]), folder, None)


def deploy(system: str, worker_count: int, folder: Path, stack: ExitStack) -> Deployment:
    servers = stack.enter_context(_servers(system, folder))
    processes = stack.enter_context(worker_processes())
    setup = {"system": system, "ports": servers.ports, "folder": str(folder)}
    command = python(setup, "bench.systems.tickets.worker")
    workers = [Worker(processes, id, command) for id in range(worker_count)]
    workers[0].ask("load")
    deployment = Deployment(servers, workers, None, Counter())
    for call in CALLS[system]:  # The first call connects, and compiles its statements.
        deployment.measure(call, 0)
    return deployment


def require_all_bookings(system: str, done: Counter[str], totals: dict[str, int]) -> None:
    """Counting is enough, because guests are unique, and a call that fails ends the run."""
    acknowledged = {"taken": done["book"], "booked": done["book"] + done["autocommit"]}
    if totals != acknowledged:
        raise RuntimeError(f"{system} has acknowledged {acknowledged}, but has {totals}")


def compare(names: Sequence[str], workers: int, rounds: int, seconds: float, parent: Path | None) -> None:
    forget_deployment()
    found = defaultdict[tuple[str, str], list[Figures]](list)
    with reporting_failure("tickets"), ExitStack() as stack:
        folder = stack.enter_context(scratch(parent)).resolve()
        systems = {name: deploy(name, workers, folder / name, stack) for name in names}
        os.sync()  # Otherwise the files that the servers have prepared are written during the load.
        turns = deque(systems)
        calls = dict.fromkeys(call for name in names for call in CALLS[name])
        for _ in range(rounds):
            for call, name in product(calls, turns):
                if call in CALLS[name]:
                    found[call, name].append(undisturbed(systems[name].measure, call, seconds))
            turns.rotate()
            if (connection := systems.get("connection")) is not None:
                alone = connection._replace(workers=connection.workers[:1])
                for call in LONG_CALLS:
                    found[call, "connection"].append(undisturbed(alone.measure, call, seconds))
        for name, deployment in systems.items():
            require_all_bookings(name, deployment.done, deployment.workers[0].ask("totals"))
        for (call, name), figures in found.items():
            short = rounded(figures)
            emit(workers=1 if call in LONG_CALLS else workers, call=call, system=name, **short)
            medians = "".join(f"  {field} {median(values):<6g}" for field, values in short.items())
            print(f"{call:<17}{name:<18}{medians}", file=sys.stderr)


def main() -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each measurement")
    parser.add_argument("--workers", type=int, default=12)
    usual = [name for name in CALLS if name != "immediate"]
    parser.add_argument("--systems", nargs="+", choices=CALLS, default=usual)
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.workers) <= 0:
        parser.error("all numbers must be positive")
    systems = list(dict.fromkeys(options.systems))
    if "PostgreSQL" in systems and (remedy := missing("PostgreSQL")):
        print(f"without PostgreSQL: {remedy}", file=sys.stderr)
        systems.remove("PostgreSQL")
    compare(systems, options.workers, options.rounds, options.seconds, options.folder)


if __name__ == "__main__":
    main()
