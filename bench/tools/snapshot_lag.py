"""Measure how long the event loop of a node is blocked while it takes or installs a snapshot of a large state.

    python -m bench.snapshot_lag [--state-mb 100,1000]

A timer runs every millisecond on the event loop of an idle node: without a snapshot, while the node
takes one, and while a follower installs one. Prints the maximum delay of several runs and the 99th
percentile, as one JSON line for each size. Exits with 1 if a snapshot adds more than 10 ms to the
maximum.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from pathlib import Path
from typing import Final

from bench.harness.cluster import Answer, Worker, running
from bench.harness.folders import scratch
from bench.harness.options import argument_parser, numbers
from bench.harness.snapshots import BACK_S, FILL_IN_FLIGHT, MB, until, until_idle

__all__ = ["main"]

ADDED_MS_MAX: Final = 10.0
LEAST_S: Final = 2.0


def worst(answers: list[Answer]) -> dict[str, float]:
    return {name: max(answer[name] for answer in answers) for name in ("p99_ms", "max_ms")}


def watch(worker: Worker, seconds: float) -> Answer:
    worker.ask("begin_watch")
    time.sleep(seconds)
    return worker.ask("end_watch")


class Node:
    """A node whose log can be filled until it takes a snapshot."""

    def __init__(self, worker: Worker, folder: Path, options: argparse.Namespace, state_mb: int) -> None:
        self.worker, self.folder = worker, folder
        self.state = {
            "keys": state_mb * MB // options.value_bytes,
            "value_bytes": options.value_bytes,
            "in_flight": FILL_IN_FLIGHT,
        }
        self.mark_bytes = options.mark_mb * MB
        self.worker.ask("fill", seconds=BACK_S, bytes=state_mb * MB, **self.state)
        until_idle(folder)

    def snapshot(self) -> tuple[Answer, float]:
        """Make the node take a snapshot. Returns the delays of the event loop meanwhile, and the duration in seconds."""
        while not list(self.folder.glob("node*/snapshot.tmp")):
            self.worker.ask("fill", bytes=self.mark_bytes // 50, **self.state)
        self.worker.ask("begin_watch")
        began_s = time.monotonic()
        ended_s = until("a snapshot", lambda: not list(self.folder.glob("node*/snapshot.tmp")))
        return self.worker.ask("end_watch"), ended_s - began_s


def measure(options: argparse.Namespace, state_mb: int, folder: Path) -> dict[str, object]:
    settings: dict[str, object] = {"snapshot_bytes": options.mark_mb * MB}
    with running(1, folder, machine=True, settings=settings) as cluster:
        node = Node(cluster.leader(), folder, options, state_mb)
        without, during, took_s = [], [], []
        for _ in range(options.runs):
            answer, seconds = node.snapshot()
            during.append(answer)
            took_s.append(round(seconds, 2))
            until_idle(folder)
            without.append(watch(node.worker, max(LEAST_S, seconds)))
    idle, taking = worst(without), worst(during)
    return {
        "bench": "snapshot_lag",
        "state_mb": state_mb,
        "value_bytes": options.value_bytes,
        "snapshot_s": took_s,
        "without": idle,
        "during": taking,
        "added_ms": round(taking["max_ms"] - idle["max_ms"], 1),
    }


def restoring(options: argparse.Namespace, state_mb: int, folder: Path) -> dict[str, object]:
    """Measure the delays of the event loop of an empty follower that restores a snapshot, until it has applied all entries."""
    settings: dict[str, object] = {"snapshot_bytes": options.mark_mb * MB, "snapshot_rate_bytes": 1 << 30}
    with running(3, folder, machine=True, settings=settings) as cluster:
        leader = cluster.leader()
        follower = next(worker for worker in cluster.workers.values() if worker is not leader)
        follower.kill()
        follower.stop()
        Node(leader, folder, options, state_mb)
        Node(leader, folder, options, state_mb)
        follower = cluster.start(follower.id)
        follower.answer(BACK_S)
        follower.ask("begin_watch")
        status = leader.ask("status")
        until("it is back", lambda: follower.ask("status")["applied_index"] >= status["commit_index"])
        answer = follower.ask("end_watch")
        installed = follower.ask("status")["first_index"] > 1
    return {"bench": "snapshot_lag", "state_mb": state_mb, "restoring": answer, "installed": installed}


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument(
        "--state-mb", type=numbers, default=[100], help="size of the state in MB (the limit applies to 1000)"
    )
    parser.add_argument("--value-bytes", type=int, default=4_096)
    parser.add_argument("--mark-mb", type=int, default=64, help="size of the log between two snapshots in MB")
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args(arguments)
    passed = True
    for state_mb in options.state_mb:
        with scratch(options.folder) as folder:
            figure = measure(options, state_mb, folder)
        passed = passed and isinstance(added := figure["added_ms"], float) and added <= ADDED_MS_MAX
        print(json.dumps(figure), flush=True)
        with scratch(options.folder) as folder:
            print(json.dumps(restoring(options, state_mb, folder)), flush=True)
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
