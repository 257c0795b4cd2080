"""Compare the cost of commands with that in release 0.2.0.

    python -m bench.commands [--rounds 5] [--commands 200000]
    python -m bench.commands --instructions --rounds 1 --commands 10000

Three nodes run in one process, and the leader has 1,000 commands for 100 keys in flight. The releases
take turns. Prints one JSON line for `Dict.put` and one for a command of a user, with the cost of each
command for all nodes and threads, and the median of the ratios within each round.

The cost is processor time in microseconds. It includes checkpoints if a run lasts several seconds.
With --instructions, Valgrind counts instructions instead. They hardly depend on the load of the
machine. Periodic work is left out then, because it would run far too often.
"""

from __future__ import annotations

import json
import os
import re
import statistics
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Final

from bench.harness.folders import ROOT, scratch
from bench.harness.options import argument_parser

__all__ = ["main"]

RELEASE: Final = ROOT / "tests/released/23565f5/programs.tar.xz"


def _cost(source: Path, kind: str, commands: int, folder: Path, *, counts_instructions: bool) -> float:
    """The cost of one command with the package in `source`."""
    with scratch(folder) as data:
        words = [sys.executable, "-m", "bench.harness.command_load", kind, str(commands), str(data)]
        counts = data / "callgrind.out"
        if counts_instructions:
            options = ["--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={counts}"]
            words = ["valgrind", "--quiet", *options, *words, "--callgrind"]
        environment = os.environ | {"PYTHONPATH": str(source), "PYTHONHASHSEED": "0"}
        seconds = subprocess.check_output(words, cwd=ROOT, env=environment, text=True)
        if counts_instructions:
            return sum(map(int, re.findall(r"^totals: (\d+)", counts.read_text(), re.MULTILINE))) / commands
        return float(seconds) * 1e6 / commands


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--commands", type=int, default=200_000, help="a multiple of 1,000")
    parser.add_argument("--instructions", action="store_true", help="count instructions with Valgrind")
    options = parser.parse_args(arguments)
    if options.rounds < 1 or options.commands < 1 or options.commands % 1_000:
        parser.error("--rounds must be at least 1, and --commands a positive multiple of 1,000")
    with scratch(options.folder) as folder, tarfile.open(RELEASE) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Since Python 3.11.4.
        archive.extractall(folder)
        for kind in "Dict.put", "Shop.add":
            rounds = [
                [
                    _cost(
                        root / "src", kind, options.commands, folder, counts_instructions=options.instructions
                    )
                    for root in (folder, ROOT)
                ]
                for _ in range(options.rounds)
            ]
            ratios = [now / released for released, now in rounds]
            released, now = (round(statistics.median(each), 1) for each in zip(*rounds, strict=True))
            figures = {
                "bench": "commands",
                "command": kind,
                "unit": "instructions" if options.instructions else "cpu_us",
                "released": released,
                "now": now,
                "ratio": round(statistics.median(ratios), 3),
                "ratio_range": [round(min(ratios), 3), round(max(ratios), 3)],
            }
            print(json.dumps(figures), flush=True)


if __name__ == "__main__":
    main()
