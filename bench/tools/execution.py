"""Measure the processor time of three nodes for a command, with several sources of totora.

    python -m bench.execution [--sources src ../release/src] [--rounds 9]

Each source has a cluster with its own workers, and they take turns. Prints one JSON line for each source and case, with the
median and the range in microseconds.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.harness.folders import ROOT, scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.harness.usage import Usage
from bench.workloads.sums import ROWS, sums
from support.ports import free_addresses
from support.processes import Processes

__all__ = ["main"]

WORKERS: Final = 12
IN_FLIGHT: Final = 64


async def _add_ranges(count: int) -> None:
    async def repeat() -> None:
        for number in numbers:
            await sums.add_range(number % ROWS)

    numbers = iter(range(count))
    await asyncio.gather(*(repeat() for _ in range(IN_FLIGHT)))


def _work() -> None:
    """In a worker: run each case that a line of the input names, and answer with an empty line."""
    for line in sys.stdin:
        case, count = line.split()
        if case == "fill":
            sums.fill.wait()
        elif case == "ranges":
            asyncio.run(_add_ranges(int(count)))
        else:
            for number in range(int(count)):
                sums.add.wait((os.getpid() + number) % ROWS)
        print(flush=True)


class _Cluster:
    """Three nodes and their workers, all with one source."""

    def __init__(self, source: str, folder: Path, stack: ExitStack) -> None:
        nodes = free_addresses(3)
        listed = ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())
        python = ["env", f"PYTHONPATH={ROOT / source}:{ROOT}", f"TOTORA_NODES={listed}", sys.executable, "-m"]
        folder.mkdir()
        self._nodes: Final = stack.enter_context(Processes(folder))
        for id in nodes:
            options = [f"--id={id}", f"--data={folder / str(id)}"]
            self._nodes.start(id, [*python, "totora.cli", "run", "bench.workloads.sums:service", *options])
        command, pipe = [*python, "bench.execution", "--worker"], subprocess.PIPE
        self._workers: Final = [
            stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True))
            for _ in range(WORKERS)
        ]

    def cost_us(self, case: str, workers: int, count: int) -> float:
        """The time of the nodes for one call. count: the calls of each worker."""
        usage = Usage(self._nodes.pids)
        for worker in self._workers[:workers]:
            print(case, count, file=worker.stdin, flush=True)
        for worker in self._workers[:workers]:
            if worker.stdout is None or not worker.stdout.readline():
                raise RuntimeError("a worker has failed")
        return usage.cpu_us(workers * count)


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--sources", nargs="+", default=["src"], help="folders with the package totora")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--calls", type=int, default=500, help="of each worker in a round")
    parser.add_argument("--worker", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.rounds < 1 or options.calls < 1:
        parser.error("use at least one round and one call")
    if options.worker:
        _work()
        return 0
    cases = {"writes": (WORKERS, options.calls), "ranges": (1, 4 * options.calls)}
    costs: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
    with reporting_failure("the commands"), scratch(options.folder) as folder, ExitStack() as stack:
        clusters = {each: _Cluster(each, folder / str(at), stack) for at, each in enumerate(options.sources)}
        for cluster in clusters.values():
            cluster.cost_us("fill", 1, 1)
            cluster.cost_us("writes", WORKERS, 50)  # Meanwhile the workers move to the leader.
        for case, (workers, count) in cases.items():
            for source, cluster in list(clusters.items()) * options.rounds:
                costs[case, source].append(cluster.cost_us(case, workers, count))
    for (case, source), found in costs.items():
        emit(case=case, source=source, nodes_us=statistics.median(found), range_us=[min(found), max(found)])
    return 0


if __name__ == "__main__":
    sys.exit(main())
