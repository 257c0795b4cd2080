"""Measure how the recovery of a follower from a snapshot affects the other nodes.

    python -m bench.catch_up [--state-mb 100] [--overwrites-mb 500]

Three nodes run a key-value state machine. After the state is filled, the benchmark measures the
maximum rate, and then applies half of it as constant load. It kills a follower, overwrites the
state so that the log is compacted, and starts the follower again under the load. The follower has
recovered when it has applied everything that the others had applied a second ago. Prints one JSON
line. Exits with 1 if meanwhile the memory of the leader grew by more than 64 MiB, the load lost
more than 20 % of its rate, or there was an election.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from bench.harness.cluster import Answer, Worker, running
from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.snapshots import BACK_S, FILL_IN_FLIGHT, MB, until, until_idle
from bench.harness.usage import memory_bytes, peak_memory_bytes, reset_peaks

__all__ = ["main"]

GROWTH_MIB_MAX: Final = 64
RATE_LEAST: Final = 0.8

NEAR_S: Final = 1.0
"""A node has caught up when it has applied everything that was committed this long ago."""


def settings_of(options: argparse.Namespace) -> dict[str, object]:
    return {"snapshot_bytes": options.snapshot_mib << 20} if options.snapshot_mib else {}


def disk_mb(folder: Path, snapshots: bool) -> float:
    """Return the size on disk of the log or of the snapshots of a node, in MB."""
    files = (path for path in folder.iterdir() if (".snapshot" in path.name) == snapshots)
    return round(sum(path.stat().st_size for path in files) / MB, 1)


def open_loop(leader: Worker, seconds: float, load: dict[str, Any]) -> Answer:
    leader.ask("begin_open_loop", **load)
    time.sleep(seconds)
    return leader.ask("end_open_loop")


class Recovery:
    """Watches a restarted follower until it has caught up. It compares the status of the follower with that of another node."""

    def __init__(self, follower: Worker, other: Worker) -> None:
        self._follower, self._other = follower, other
        self._committed: list[tuple[float, int]] = []
        self._had = 0
        self.installed_s: float | None = None

    def begun(self) -> None:
        self._had = self._follower.ask("status")["last_index"]

    def back(self) -> bool:
        now = time.monotonic()
        self._committed.append((now, self._other.ask("status")["commit_index"]))
        status = self._follower.ask("status")
        if self.installed_s is None and status["snapshot_index"] > self._had:
            self.installed_s = time.monotonic()
        near = [index for at_s, index in self._committed if at_s <= now - NEAR_S]
        return bool(near) and status["applied_index"] >= near[-1]


def measure(options: argparse.Namespace, folder: Path) -> dict[str, object]:
    def progress(what: str) -> None:
        print(f"{time.monotonic() - began_s:6.1f} s  {what}", file=sys.stderr, flush=True)

    began_s = time.monotonic()
    with running(3, folder, machine=True, settings=settings_of(options)) as cluster:
        leader = cluster.leader()
        other, follower = (worker for worker in cluster.workers.values() if worker is not leader)
        state = {
            "keys": options.state_mb * MB // options.value_bytes,
            "value_bytes": options.value_bytes,
            "in_flight": FILL_IN_FLIGHT,
        }
        load: dict[str, Any] = {"payload_bytes": options.payload, "in_flight": 1024, "via": "machine"}
        progress(f"filling {options.state_mb} MB")
        leader.ask("fill", seconds=BACK_S, bytes=options.state_mb * MB, **state)
        until("all have the state", lambda: _all_applied(cluster.workers.values()))
        until_idle(folder)
        progress("three healthy nodes")
        leader.ask("load", seconds=1.0, **load)  # Warm up.
        most_per_s = leader.ask("load", seconds=options.seconds, **load)["commits_per_s"]
        pace: dict[str, Any] = {"per_s": most_per_s / 2, "value_bytes": options.payload}
        healthy = open_loop(leader, options.seconds * 2, pace)
        until_idle(folder)
        term = leader.ask("status")["term"]

        had = follower.ask("status")["last_index"]
        follower.kill()
        follower.stop()
        away_s = time.monotonic()
        progress(f"one is away, {options.overwrites_mb} MB of overwrites")
        before_mib = memory_bytes(leader.process.pid) / (1 << 20)
        written = leader.ask("fill", seconds=BACK_S, bytes=options.overwrites_mb * MB, **state)
        away_peak_mib = peak_memory_bytes(leader.process.pid) / (1 << 20)
        until_idle(folder)
        status = leader.ask("status")
        if status["first_index"] <= had + 1:
            raise RuntimeError("the log still holds what the follower lacks: more overwrites are needed")
        home = folder / f"node{leader.id}"
        log_mb, snapshots_mb = disk_mb(home, snapshots=False), disk_mb(home, snapshots=True)

        progress("it comes back")
        rss_mib = memory_bytes(leader.process.pid) / (1 << 20)
        reset_peaks([leader.process.pid])
        leader.ask("begin_open_loop", **pace)
        back_s = time.monotonic()
        follower = cluster.start(follower.id)
        follower.answer(BACK_S)
        started_s = time.monotonic()
        recovery = Recovery(follower, other)
        recovery.begun()
        caught_up_s = until("it is back", recovery.back)
        during = leader.ask("end_open_loop")
        peak_mib = peak_memory_bytes(leader.process.pid) / (1 << 20)
        progress("it is back")
        elections = max(worker.ask("status")["term"] for worker in cluster.workers.values()) - term
    ratio = during["per_s"] / healthy["per_s"]
    return {
        "bench": "catch_up",
        "state_mb": options.state_mb,
        "overwrites_mb": options.overwrites_mb,
        "value_bytes": options.value_bytes,
        "snapshot_mib": options.snapshot_mib,
        "away_s": round(back_s - away_s, 1),
        "fill_mb_per_s": round(options.overwrites_mb / written["seconds"], 1),
        "log_mb": log_mb,
        "snapshots_mb": snapshots_mb,
        "started_s": round(started_s - back_s, 2),
        "installed_s": None if recovery.installed_s is None else round(recovery.installed_s - back_s, 2),
        "caught_up_s": round(caught_up_s - back_s, 2),
        "leader_mib": round(rss_mib, 1),
        "leader_grew_mib": round(peak_mib - rss_mib, 1),
        "leader_grew_away_mib": round(away_peak_mib - before_mib, 1),
        "most_per_s": most_per_s,
        "healthy": healthy,
        "during": during,
        "ratio": round(ratio, 3),
        "elections": elections,
        "passed": peak_mib - rss_mib <= GROWTH_MIB_MAX
        and ratio >= RATE_LEAST
        and not elections
        and recovery.installed_s is not None,
    }


def _all_applied(workers: Iterable[Worker]) -> bool:
    return len({worker.ask("status")["applied_index"] for worker in workers}) == 1


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument(
        "--state-mb", type=int, default=100, help="size of the state in MB (the limits apply to 1000)"
    )
    parser.add_argument("--overwrites-mb", type=int, default=500, help="size of the overwritten values in MB")
    parser.add_argument("--value-bytes", type=int, default=4_096)
    parser.add_argument(
        "--snapshot-mib",
        type=int,
        default=0,
        help="size of the log between two snapshots in MiB; 0: the default, 64",
    )
    parser.add_argument("--payload", type=int, default=256, help="size of the values in bytes")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of the first measurement")
    options = parser.parse_args(arguments)
    with scratch(options.folder) as folder:
        figure = measure(options, folder)
    print(json.dumps(figure), flush=True)
    return 0 if figure["passed"] else 1


if __name__ == "__main__":
    sys.exit(main())
