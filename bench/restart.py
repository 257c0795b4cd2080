"""Measure a restart after many single writes, and the cost of a command.

    python -m bench.restart [--writes 400000] [--commands 1000000]

Each step is a process with one node and a dictionary of 100 keys. Prints a JSON line for each:

    empty, restart   processor time until the first read, of the process and of the node alone; peak memory
    write            one batch for each write, which a small batch_max_bytes achieves without a sync for each
    commands         processor time for each command, with 1,000 at a time

Exits with 1 if the restart takes more than twice as long as the empty start, or 100 MiB.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from bench.options import options_of
from support.ports import free_addresses
from totora import Node, Settings
from totora.objects import Dict

__all__ = ["main"]


async def step(name: str, folder: Path, count: int) -> dict[str, float]:
    settings = Settings(request_timeout_s=600)
    if name == "write":
        settings = Settings(request_timeout_s=600, entry_max_bytes=30, batch_max_bytes=100)
    values, began = Dict(str, "kv"), time.process_time()
    async with Node(1, free_addresses(1), objects=[values], data_dir=folder, settings=settings):
        await values.get("k0")
        ready = time.process_time()
        for _ in range(count // 1_000):
            await asyncio.gather(*(values.put(f"k{n % 100}", "on") for n in range(1_000)))
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> (20 if sys.platform == "darwin" else 10)
        if count:
            return {"us_each": round((time.process_time() - ready) / count * 1e6, 2), "peak_mib": peak}
        return {"process_ms": round(ready * 1e3), "node_ms": round((ready - began) * 1e3), "peak_mib": peak}


def in_process(name: str, folder: Path, count: int = 0) -> dict[str, float]:
    command = [
        sys.executable,
        "-m",
        "bench.restart",
        f"--step={name}",
        f"--folder={folder}",
        f"--writes={count}",
    ]
    figures: dict[str, float] = json.loads(subprocess.check_output(command))
    print(json.dumps({"step": name, **figures}), flush=True)
    return figures


def main() -> int:
    parser = options_of(__doc__, folder=True)
    parser.add_argument("--writes", type=int, default=400_000, metavar="N")
    parser.add_argument("--commands", type=int, default=1_000_000, metavar="N")
    parser.add_argument("--step", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.step:
        print(json.dumps(asyncio.run(step(options.step, options.folder, options.writes))))
        return 0
    parent = options.folder or Path("build")
    parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=parent) as temporary:
        folder = Path(temporary)
        in_process("commands", folder / "commands", options.commands)
        in_process("write", folder / "used", options.writes)
        empty, restart = in_process("empty", folder / "empty"), in_process("restart", folder / "used")
    return int(restart["process_ms"] > 2 * empty["process_ms"] or restart["peak_mib"] >= 100)


if __name__ == "__main__":
    sys.exit(main())
