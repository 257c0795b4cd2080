"""Measure the bulk jobs of SQLAlchemy, Django and a shell on a plain file, on replicated PostgreSQL, and on totora.

    python -m bench.orm_jobs [--rounds 3] [--seconds 0.2] [--scale 1] [--systems file PostgreSQL totora]

One worker repeats each job for the given time, and at least once, with a small and with a large input. The script runs
in `sqlite3`, `psql` or `totora sql`, whose start counts too.

Each line of the output has the figures of one job, size and system, with a value for each round.
If a system lacks an acknowledged row, that is a failure, and those that took turns with it print no figures either.
"""

import os
import shutil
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
from bench.systems.bulk.sizes import SIZES
from bench.systems.shop.comparison import Deployment, Figures, rounded
from bench.systems.web.servers import Servers, forget_deployment, missing, running, start_nodes, started

__all__ = ["main", "require_all_rows"]

SYSTEMS: Final = "file", "PostgreSQL", "totora"


def _servers(system: str, folder: Path) -> AbstractContextManager[Servers]:
    if system == "PostgreSQL":
        return running("PostgreSQL", folder, None)
    return started(
        partial(start_nodes, "totora.django") if system == "totora" else lambda _: None, folder, None
    )


def _can_run(system: str, job: str) -> bool:
    return (system, job) != ("file", "script") or shutil.which("sqlite3") is not None


def deploy(system: str, item_count: int, folder: Path, stack: ExitStack) -> Deployment:
    servers = stack.enter_context(_servers(system, folder))
    processes = stack.enter_context(worker_processes())
    setup = {"system": system, "ports": servers.ports, "folder": str(folder)}
    worker = Worker(processes, 0, python(setup, "bench.systems.bulk.worker"))
    deployment = Deployment(servers, [worker], None, Counter(worker.ask("fill", size=item_count)))
    for job in SIZES:  # The first run compiles the job's statements.
        if _can_run(system, job):
            deployment.measure(f"{job} 2", 0)
    return deployment


def require_all_rows(system: str, done: Counter[str], totals: dict[str, int]) -> None:
    if totals != dict(done):
        raise RuntimeError(f"{system} has acknowledged {dict(done)}, but has {totals}")


def compare(names: Sequence[str], rounds: int, seconds: float, scale: float, parent: Path | None) -> None:
    inputs = [
        (job, size)
        for job, (small, large) in SIZES.items()
        for size in (small, max(small + 1, int(large * scale)))
    ]
    found = defaultdict[tuple[str, int, str], list[Figures]](list)
    with reporting_failure("orm_jobs"), ExitStack() as stack:
        folder = stack.enter_context(scratch(parent)).resolve()
        item_count = max(size for _, size in inputs)
        systems = {name: deploy(name, item_count, folder / name, stack) for name in names}
        os.sync()  # Otherwise the files that the servers have prepared are written during the load.
        turns = deque(systems)
        for _ in range(rounds):
            for (job, size), name in product(inputs, turns):
                if _can_run(name, job):
                    found[job, size, name].append(
                        undisturbed(systems[name].measure, f"{job} {size}", seconds)
                    )
            turns.rotate()
        for name, deployment in systems.items():
            require_all_rows(name, deployment.done, deployment.workers[0].ask("totals"))
        for (job, size, name), figures in found.items():
            short = {field: rounded(figures)[field] for field in ("p50_ms", "worker_us", "total_us")}
            emit(job=job, size=size, system=name, **short)
            medians = "".join(f"  {field} {median(values):<9g}" for field, values in short.items())
            print(f"{job:<12}{size:>7}  {name:<11}{medians}", file=sys.stderr)


def main() -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.2, help="least duration of each measurement")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the large inputs")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.scale) <= 0:
        parser.error("all numbers must be positive")
    names = list(dict.fromkeys(options.systems))
    if "PostgreSQL" in names and (remedy := missing("PostgreSQL")):
        print(f"without PostgreSQL: {remedy}", file=sys.stderr)
        names.remove("PostgreSQL")
    if "file" in names and not _can_run("file", "script"):
        print("without the script for a file: install Debian's package sqlite3", file=sys.stderr)
    forget_deployment()
    compare(names, options.rounds, options.seconds, options.scale, options.folder)


if __name__ == "__main__":
    main()
