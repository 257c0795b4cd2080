"""Measure pages of Django on a plain file, on PostgreSQL with a synchronous standby, and on totora with both kinds of reads.

    python -m bench.django_pages [--rounds 5] [--seconds 2] [--workers 6] [--systems file PostgreSQL leader local]

The site has 100 tables. All connections are persistent, and the workers are spread over the three hosts. `page` has
20 reads, and `row` one. In `mix`, every tenth request writes, and `atomic` is that with ATOMIC_REQUESTS. `checkout` is
a transaction of 26 reads and 4 writes. In `distant`, one worker on the host of a follower or standby serves `page`,
and a round trip between hosts takes 1 ms. With the same delay, all workers run transactions of 3 statements in `buy`,
and of 30 in `basket`. Only `local` has these two loads.

Each line of the output has the figures of one load and system, with a value for each round.
If a system lacks an acknowledged write, that is a failure, and those that took turns with it print no figures either.
"""

import os
import sys
from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import cycle, product
from pathlib import Path
from statistics import median
from typing import Final

from bench.harness.cluster import Worker, python, worker_processes
from bench.harness.delay import delayed, measured_round_trip_ms
from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.harness.rounds import undisturbed
from bench.systems.shop.comparison import Deployment, Figures, rounded
from bench.systems.web.servers import Servers, forget_deployment, missing, running, start_nodes, started
from support.ports import HOST

__all__ = ["deploy", "main"]

SYSTEMS: Final = "file", "PostgreSQL", "leader", "local"
ON_TOTORA: Final = "leader", "local"
ROUND_TRIP_MS: Final = 1.0
TIMEOUT_S: Final = 20
FILL_S: Final = 300
SIZES: Final = {"tables": 100, "page": 20, "checkout": 30}
"""The numbers of tables and statements that the manual states."""


def _setup(system: str, folder: Path, host: int, ports: dict[int, int]) -> dict[str, object]:
    """ports: at which this host reaches each server."""
    database: dict[str, object]
    if system == "PostgreSQL":
        address = {"HOST": HOST, "PORT": ports[1], "USER": "postgres", "NAME": "postgres"}
        database = {"ENGINE": "django.db.backends.postgresql", **address, "OPTIONS": {"sslmode": "disable"}}
    elif system == "file":
        options = {"timeout": TIMEOUT_S, "init_command": "PRAGMA journal_mode = WAL"}
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(folder / "db"), "OPTIONS": options}
    else:
        read = "local" if system == "local" else None
        database = {"ENGINE": "totora.django", "OPTIONS": {"timeout": TIMEOUT_S, "read": read}}
    nodes = ",".join(f"{id}={HOST}:{port}" for id, port in ports.items())
    return {
        "database": database,
        "variables": {"TOTORA_NODES": nodes, "TOTORA_LOCAL_DATA": str(folder / str(host))},
    }


def _has_led(servers: Servers, id: int) -> bool:
    return '"became_leader"' in "".join(servers.processes.lines(id))


def deploy(
    system: str,
    worker_count: int,
    delay_ms: float,
    folder: Path,
    stack: ExitStack,
    prefix: Sequence[str] = (),
) -> Deployment:
    """Start the site, fill it, and warm it up. prefix: the words before the command of each node and worker."""
    is_postgresql = system == "PostgreSQL"
    servers = stack.enter_context(
        running(system, folder, None) if is_postgresql else started(lambda _: None, folder, None)
    )
    far_ports = stack.enter_context(delayed(servers.ports, delay_ms))
    hosts = [2, 3, 1]  # That of the primary or leader is last.
    if system in ON_TOTORA:
        start_nodes("totora.django", servers, prefix, far_ports)
        hosts.sort(key=lambda id: _has_led(servers, id))
    processes = stack.enter_context(worker_processes())
    workers: list[Worker] = []
    for id, host in zip(range(worker_count), cycle(hosts)):
        ports = dict(enumerate(far_ports, 1)) | {host: servers.ports[host - 1]}
        command = python(_setup(system, folder, host, ports), "bench.systems.pages.worker")
        workers.append(Worker(processes, id, [*prefix, *command]))
    if (found := workers[0].ask("fill", seconds=FILL_S)) != SIZES:
        raise RuntimeError(f"the site has {found}, and not {SIZES}")
    # Counting the statements of a checkout has bought one product.
    deployment = Deployment(servers, workers, None, Counter(orders=1, sold=1))
    for load in (
        "page",
        "buy",
        "checkout",
        "atomic",
    ):  # The first request connects, and compiles its statements.
        deployment.measure(load, 0)
    return deployment


def compare(systems: dict[str, Deployment], loads: Sequence[str], rounds: int, seconds: float) -> None:
    os.sync()  # Otherwise the files that the servers have prepared are written during the load.
    found, turns = defaultdict[tuple[str, str], list[Figures]](list), deque(systems)
    for _ in range(rounds):
        for load, name in product(loads, turns):
            found[load, name].append(undisturbed(systems[name].measure, load, seconds))
        turns.rotate()
    for name, deployment in systems.items():
        if (totals := deployment.workers[0].ask("totals")) != dict(deployment.done):
            raise RuntimeError(f"{name} has acknowledged {deployment.done}, but has {totals}")
        if (
            "distant" in loads
            and name in ON_TOTORA
            and sum(_has_led(deployment.servers, id) for id in (1, 2, 3)) > 1
        ):
            print(f"the leader of {name} has changed, perhaps to the worker's host", file=sys.stderr)
    for (load, name), figures in found.items():
        short = rounded(figures)
        emit(workers=len(systems[name].workers), load=load, system=name, **short)
        medians = "".join(f"  {field} {median(values):<6g}" for field, values in short.items())
        print(f"{load:<9}{name:<11}{medians}", file=sys.stderr)


def _calibrated_delay_ms() -> float:
    """The process that delays the data needs a part of the round trip itself."""
    own_ms = measured_round_trip_ms(ROUND_TRIP_MS) - ROUND_TRIP_MS
    delay_ms = max(0.01, ROUND_TRIP_MS - own_ms)
    emit(round_trip_ms=measured_round_trip_ms(delay_ms))
    return delay_ms


def main() -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each measurement")
    parser.add_argument("--workers", type=int, default=6)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.workers) <= 0:
        parser.error("all numbers must be positive")
    names = list(dict.fromkeys(options.systems))
    if "PostgreSQL" in names and (remedy := missing("PostgreSQL")):
        print(f"without PostgreSQL: {remedy}", file=sys.stderr)
        names.remove("PostgreSQL")
    forget_deployment()
    distant_ms = _calibrated_delay_ms()
    parts = [
        (["page", "mix", "atomic", "row", "checkout"], names, options.workers, 0.0),
        (["distant"], names, 1, distant_ms),
        # The delay does not reach a file or the standbys of PostgreSQL, so their writes would not be comparable.
        (["buy", "basket"], ["local"] if "local" in names else [], options.workers, distant_ms),
    ]
    for loads, chosen, workers, delay_ms in parts:
        with reporting_failure("django_pages"), ExitStack() as stack:
            folder = stack.enter_context(scratch(options.folder)).resolve()
            systems = {name: deploy(name, workers, delay_ms, folder / name, stack) for name in chosen}
            compare(systems, loads, options.rounds, options.seconds)


if __name__ == "__main__":
    main()
