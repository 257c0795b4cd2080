"""Measure a small shop on totora and on PostgreSQL.

    python -m bench.shop [--rounds 5] [--seconds 1] [--workers 12] [--customers 1000] [--growth 10]
        [--calls order transfer page summaries row mix]
        [--systems dataclasses pydantic Django psycopg procedures]

docs/performance.md describes the calls and the systems. `dataclasses@FOLDER` and `pydantic@FOLDER` import totora
from that folder, so that two source trees can be compared. The systems take turns for each call of each round.
Then dataclasses and psycopg repeat the mix with --growth times the rows.

Prints one JSON line for each size, call and system, with a value for each round, and the medians on stderr.
A wrong answer or a broken invariant is a failure, and no figure of that size is printed.
"""

from __future__ import annotations

import os
import sys
import time
from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path
from platform import python_version
from statistics import median
from typing import Final, NamedTuple

from bench.harness.cluster import ANSWER_S, Worker, python, worker_processes
from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.harness.usage import family_processor_s, peak_mib
from bench.systems.shop.sql import connect
from bench.systems.shop.worker import RECORDS, RIVALS
from bench.systems.shop.workload import CALLS, first_counts
from bench.systems.web.servers import Servers, forget_deployment, missing, running, start_nodes, started

__all__ = ["main"]

GROWN: Final = ("dataclasses", "psycopg")
LOAD_S: Final = 600
REST_S: Final = 0.04
RESTS_MAX: Final = 100


class Plan(NamedTuple):
    systems: Sequence[str]
    calls: Sequence[str]
    customers: int
    workers: int
    rounds: int
    seconds: float


class Figures(NamedTuple):
    """One round. The times in µs are processor time for one call. The busiest server counts as the leader."""

    per_s: float
    p50_ms: float
    p99_ms: float
    worker_us: float
    leader_us: float
    follower_us: float


class Deployment(NamedTuple):
    """done: what the system has acknowledged to its workers."""

    servers: Servers
    workers: list[Worker]
    done: Counter[str]

    def measure(self, call: str, seconds: float) -> Figures:
        before = [family_processor_s([pid]) for pid in self.servers.processes.pids]
        for worker in self.workers:
            worker.send(call, seconds=seconds)
        answers = [worker.answer(ANSWER_S + seconds) for worker in self.workers]
        *followers_s, leader_s = sorted(self._used_until_rest(before))
        for answer in answers:
            self.done.update(answer["done"])
        times_s = sorted(time_s for answer in answers for time_s in answer["times_s"])
        elapsed_s = max(each["ended_s"] for each in answers) - min(each["began_s"] for each in answers)
        used_s = sum(answer["cpu_s"] for answer in answers), leader_s, median(followers_s)
        return Figures(
            len(times_s) / elapsed_s,
            median(times_s) * 1e3,
            times_s[int(len(times_s) * 0.99)] * 1e3,
            *(each / len(times_s) * 1e6 for each in used_s),
        )

    def _used_until_rest(self, before: list[dict[int, float]]) -> list[float]:
        """The processor time of each server. A checkpoint must count for its own system, and disturb no other."""
        used_s: list[float] = []
        for _ in range(RESTS_MAX):
            time.sleep(REST_S)
            last_s = sum(used_s)
            used_s = [
                sum(now_s - known.get(id, 0.0) for id, now_s in family_processor_s([pid]).items())
                for pid, known in zip(self.servers.processes.pids, before, strict=True)
            ]
            if sum(used_s) - last_s < REST_S / 5:
                break
        return used_s


def deploy(name: str, plan: Plan, postgresql: Servers | None, folder: Path, stack: ExitStack) -> Deployment:
    """Start the workers of a system, and its nodes if it is totora. Then load the rows, and warm all of them up."""
    system, _, source = name.partition("@")
    variables = ["env", f"SHOP_RECORDS={system}"] + [f"PYTHONPATH={Path(source).resolve()}"] * bool(source)
    if postgresql is not None and system in RIVALS:
        servers = postgresql
        with connect(servers.ports[0], "postgres") as connection:
            connection.execute(f'create database "{system}"')
    else:
        start = partial(start_nodes, "bench.systems.shop.state", prefix=variables)
        servers = stack.enter_context(started(start, folder, None))
    setup = {"system": system, "ports": servers.ports, "customers": plan.customers}
    processes, command = stack.enter_context(worker_processes()), python(setup, "bench.systems.shop.worker")
    workers = [Worker(processes, id, variables + command) for id in range(plan.workers)]
    workers[0].ask("load", seconds=LOAD_S)
    deployment = Deployment(servers, workers, Counter())
    for call in plan.calls:
        deployment.measure(call, plan.seconds / 4)
    return deployment


def compare(plan: Plan, parent: Path | None) -> None:
    rows, found = (
        sum(first_counts(plan.customers).values()),
        defaultdict[tuple[str, str], list[Figures]](list),
    )
    with reporting_failure(f"{rows} rows"), ExitStack() as stack:
        folder, postgresql = stack.enter_context(scratch(parent)).resolve(), None
        if RIVALS.keys() & plan.systems:
            postgresql = stack.enter_context(running("PostgreSQL", folder / "postgresql", None))
        systems = {
            name: deploy(name, plan, postgresql, folder / str(number), stack)
            for number, name in enumerate(plan.systems)
        }
        os.sync()  # Otherwise the files that the servers have prepared are written during the load.
        turns = deque(systems)
        for _ in range(plan.rounds):
            for call, name in product(plan.calls, turns):
                found[call, name].append(systems[name].measure(call, plan.seconds))
            turns.rotate()
        for name, system in systems.items():
            if broken := system.workers[0].ask("check", done=system.done)["broken"]:
                raise RuntimeError(f"{name}: {'; '.join(broken)}")
        for (call, name), figures in found.items():
            columns = zip(Figures._fields, zip(*figures, strict=True), strict=True)
            short = {field: [float(f"{value:.3g}") for value in values] for field, values in columns}
            if name not in RIVALS:
                short["peak_mib"] = [peak_mib(systems[name].servers.processes.pids)]
            emit(rows=rows, workers=plan.workers, python=python_version(), call=call, system=name, **short)
            medians = "".join(f"  {field} {median(values):<6g}" for field, values in short.items())
            print(f"{rows} rows  {call:<10}{name:<12}{medians}", file=sys.stderr)


def main() -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each measurement")
    parser.add_argument("--workers", type=int, default=12)
    parser.add_argument("--customers", type=int, default=1_000, help="the shop has 81 rows for each")
    parser.add_argument("--growth", type=int, default=10, help="1: no run with more rows")
    parser.add_argument("--calls", nargs="+", choices=CALLS, default=list(CALLS))
    parser.add_argument("--systems", nargs="+", default=[*RECORDS, *RIVALS])
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.workers, options.customers, options.growth) <= 0:
        parser.error("all numbers must be positive")
    systems: list[str] = list(dict.fromkeys(options.systems))
    for name in systems:
        records, has_source, source = name.partition("@")
        if name not in RIVALS and records not in RECORDS:
            parser.error(f"--systems: {name!r} is none of {', '.join([*RECORDS, *RIVALS])}")
        if has_source and not Path(source, "totora/__init__.py").exists():
            parser.error(f"--systems: the folder {source!r} has no package totora")
    if RIVALS.keys() & systems and (remedy := missing("PostgreSQL")):
        print(f"without PostgreSQL: {remedy}", file=sys.stderr)
        systems = [name for name in systems if name not in RIVALS]
    forget_deployment()
    plan = Plan(systems, options.calls, options.customers, options.workers, options.rounds, options.seconds)
    compare(plan, options.folder)
    if options.growth > 1:
        grown, customers = [name for name in systems if name in GROWN], plan.customers * options.growth
        compare(plan._replace(systems=grown, calls=["mix"], customers=customers), options.folder)


if __name__ == "__main__":
    main()
