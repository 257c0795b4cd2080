"""Measure whether a large schema makes statements more expensive, beside other sources of totora.

    python -m bench.schema_size [--sources c2ecdf7 src] [--rounds 7] [--seconds 2] [--workers 3]

A source is a released commit, or a folder with the package. The sources take turns in each round.
Prints a JSON line for each figure and source, with a value for each round, and the medians on stderr.

    select        the processor time for a SELECT in a transaction with 300 tables, relative to that with 3
    transaction   the same for a transaction that only reads. In both, a single node shares the process of its client
    checkout      the leader's processor time for that page of `bench.django_pages`, relative to the first source
"""

from __future__ import annotations

import os
import sys
from collections import defaultdict, deque
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from typing import Final

from bench.cases.django_pages import FILL_S, deploy
from bench.harness.cluster import Worker, python, worker_processes
from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit
from bench.harness.sources import is_source, source_prefix
from bench.report.results import Samples
from bench.systems.web.servers import forget_deployment

__all__ = ["main"]

FEW_TABLES: Final = 3
MANY_TABLES: Final = 300
LOADS: Final = "select", "transaction"


def _report(figure: str, source: str, used_us: Sequence[float], base_us: Sequence[float]) -> None:
    ratios = Samples(used_us).relative_to(Samples(base_us))
    emit(figure=figure, source=source, ratio=list(ratios), used_us=used_us, base_us=base_us)
    times = f"{Samples(used_us).median} against {Samples(base_us).median} µs"
    print(f"{figure:<13}{source:<12} {ratios}  {times}", file=sys.stderr)


def compare_schemas(prefixes: dict[str, list[str]], rounds: int, seconds: float, folder: Path) -> None:
    used_us = defaultdict[tuple[str, str, int], list[float]](list)
    with worker_processes() as processes:
        turns = deque[tuple[str, int, Worker]]()
        for id, (source, tables) in enumerate(product(prefixes, (FEW_TABLES, MANY_TABLES))):
            command = python(
                {"tables": tables, "data": str(folder / f"node-{id}")}, "bench.systems.sqlite.schema"
            )
            turns.append((source, tables, Worker(processes, id, prefixes[source] + command)))
        for load, (_, _, worker) in product(LOADS, turns):
            # The first call waits for the tables, and compiles its statements.
            worker.send(load, seconds=0)
            worker.answer(FILL_S)
        for _ in range(rounds):
            for load, (source, tables, worker) in product(LOADS, turns):
                used_us[load, source, tables].append(worker.ask(load, seconds=seconds)["used_us"])
            turns.rotate()
    for load, source in product(LOADS, prefixes):
        _report(load, source, used_us[load, source, MANY_TABLES], used_us[load, source, FEW_TABLES])


def compare_checkouts(
    prefixes: dict[str, list[str]], rounds: int, seconds: float, workers: int, folder: Path
) -> None:
    used_us = defaultdict[str, list[float]](list)
    with ExitStack() as stack:
        turns = deque(
            (source, deploy("leader", workers, 0, folder / f"site-{number}", stack, prefix))
            for number, (source, prefix) in enumerate(prefixes.items())
        )
        os.sync()  # Otherwise the files that the nodes have prepared are written during the load.
        for _ in range(rounds):
            for source, site in turns:
                used_us[source].append(round(site.measure("checkout", seconds).leader_us))
            turns.rotate()
    for source in prefixes:
        _report("checkout", source, used_us[source], used_us[next(iter(prefixes))])


def main() -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--sources", nargs="+", default=["c2ecdf7", "src"])
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=2.0, help="of checkouts; the others get a quarter")
    parser.add_argument("--workers", type=int, default=3)
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.workers) <= 0:
        parser.error("all numbers must be positive")
    for source in options.sources:
        if not is_source(source):
            parser.error(f"--sources: {source!r} is neither a released commit nor a folder with totora")
    forget_deployment()
    with scratch(options.folder) as created:
        folder = created.resolve()
        prefixes = {
            source: source_prefix(source, folder / f"source-{number}")
            for number, source in enumerate(options.sources)
        }
        compare_schemas(prefixes, options.rounds, options.seconds / 4, folder)
        compare_checkouts(prefixes, options.rounds, options.seconds, options.workers, folder)


if __name__ == "__main__":
    main()
