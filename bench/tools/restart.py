"""Measure a restart after many single writes, and the cost of a command.

    python -m bench.restart [--writes 400000] [--commands 1000000] [--runs 3]
    python -m bench.restart --crash --writes 280000 [--runs 3]

Each step is a process with one node and a dictionary of 100 keys. Prints a JSON line for each:

    empty, restart   processor time until the first read, of the process and of the node alone; peak memory
    write            one batch for each write, which a small batch_max_bytes achieves without a sync for each
    commands         processor time for each command, with 1,000 at a time

Exits with 1 if the restart takes more than twice as long as the empty start, or 100 MiB.

With --crash, the node has only a log, the entries have 16 bytes, and each process ends without stopping its node.
280,000 such writes nearly fill one segment, all of which the next start reads. That start has no target.
"""

import argparse
import asyncio
import json
import os
import resource
import subprocess
import sys
import time
from pathlib import Path
from statistics import median
from typing import Any

from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit
from support.ports import free_addresses
from totora import Node, Settings
from totora.objects import Dict

__all__ = ["main"]


async def step(name: str, folder: Path, count: int, crashes: bool) -> None:
    """Start a node, make this many writes, and print the figures of the writes, or else of the start."""
    settings = Settings(request_timeout_s=600)
    if name == "write":
        settings = Settings(request_timeout_s=600, entry_max_bytes=30, batch_max_bytes=100)
    values, began = Dict(str, "kv"), time.process_time()
    # A state machine would add the replay of its commands to the start after a crash.
    state: dict[str, Any] = {"entry_type": bytes} if crashes else {"objects": [values]}
    node: Node[Any] = Node(1, free_addresses(1), data_dir=folder, settings=settings, **state)
    async with node:
        await (node.read_index() if crashes else values.get("k0"))
        ready = time.process_time()
        for _ in range(count // 1_000):
            await asyncio.gather(
                *(
                    node.propose(b"x" * 16) if crashes else values.put(f"k{n % 100}", "on")
                    for n in range(1_000)
                )
            )
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> (20 if sys.platform == "darwin" else 10)
        if count:
            emit(us_each=(time.process_time() - ready) / count * 1e6, peak_mib=peak)
        else:
            emit(process_ms=round(ready * 1e3), node_ms=round((ready - began) * 1e3), peak_mib=peak)
        if crashes:
            os._exit(0)


def in_process(
    name: str, folder: Path, count: int = 0, *, crashes: bool = False, **labels: str
) -> dict[str, float]:
    command = [
        sys.executable,
        "-m",
        "bench.tools.restart",
        f"--step={name}",
        f"--folder={folder}",
        f"--writes={count}",
        *(["--crash"] if crashes else []),
    ]
    figures: dict[str, float] = json.loads(subprocess.check_output(command))
    emit(step=name, **labels, **figures)
    return figures


def measure_crash(folder: Path, writes: int, runs: int) -> None:
    in_process("write", folder / "used", writes, crashes=True)
    for run in range(runs):
        in_process("empty", folder / f"empty-{run}", crashes=True, start="empty")
        in_process("restart", folder / "used", crashes=True, start=f"after {writes:,} writes and a crash")


def main() -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--writes", type=int, default=400_000, metavar="N")
    parser.add_argument("--commands", type=int, default=1_000_000, metavar="N")
    parser.add_argument("--runs", type=int, default=3, metavar="N")
    parser.add_argument("--crash", action="store_true", help="measure the start of a log after a crash")
    parser.add_argument("--step", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.step:
        asyncio.run(step(options.step, options.folder, options.writes, options.crash))
        return 0
    ratios, peaks_mib = [], []
    with scratch(options.folder) as folder:
        if options.crash:
            measure_crash(folder, options.writes, options.runs)
            return 0
        if options.commands:
            in_process("commands", folder / "commands", options.commands)
        in_process("write", folder / "used", options.writes)
        for run in range(options.runs):
            empty = in_process("empty", folder / f"empty-{run}", start="empty")
            restart = in_process(
                "restart", folder / "used", start=f"after {options.writes:,} writes and a clean stop"
            )
            ratios.append(restart["process_ms"] / empty["process_ms"])
            peaks_mib.append(restart["peak_mib"])
    return int(median(ratios) > 2 or max(peaks_mib) >= 100)


if __name__ == "__main__":
    sys.exit(main())
