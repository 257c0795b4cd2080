"""Measure how long a leader stays in office while its program blocks the event loop again and again.

    python -m bench.handover [--trials 3] [--block-seconds 0.3]

Three nodes have default settings, and a follower writes all the time. Prints one JSON line for each
trial, with the seconds until a write is committed in a later term.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from bench.harness.cluster import running
from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit

__all__ = ["main"]

TIMEOUT_S: Final = 30.0


def trial(block_s: float, folder: Path) -> float:
    with running(3, folder) as cluster:
        leader = cluster.leader()
        follower = next(worker for worker in cluster.workers.values() if worker is not leader)
        follower.send("first_of_term", term=leader.ask("status")["term"])
        began_ns = time.monotonic_ns()
        leader.send("block", seconds=block_s)
        try:
            return (int(follower.answer(TIMEOUT_S)["at_ns"]) - began_ns) / 1e9
        finally:
            cluster.processes.kill_all()


def main() -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--trials", type=int, default=3)
    parser.add_argument("--block-seconds", type=float, default=0.3)
    options = parser.parse_args()
    for _ in range(options.trials):
        with scratch(options.folder) as folder:
            emit(block_s=options.block_seconds, handover_s=trial(options.block_seconds, folder))


if __name__ == "__main__":
    main()
