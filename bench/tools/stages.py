"""Measure where the time of a single commit goes.

    python -m bench.stages [--commits 2000]

Three nodes on this host note when they send, receive and write, while the leader's process makes
one request after another. All processes use the same clock. Prints the median duration of each
stage in microseconds, on the way through the follower that answers first. The leader writes the
entry at the same time.
"""

import json
import statistics
from bisect import bisect_left
from itertools import pairwise
from typing import Final

from bench.harness.cluster import running
from bench.harness.folders import scratch
from bench.harness.options import argument_parser

__all__ = ["STAGES", "main"]

STAGES: Final = (
    "leader: from the request until the messages are sent",
    "network",
    "follower: until the write begins",
    "follower: write and sync",
    "follower: until the response is sent",
    "network, back",
    "leader: until the caller continues",
)

type Times = dict[str, list[int]]
"""When each kind of event happened on one node, ascending."""


def _by_kind(stamps: list[tuple[int, str]]) -> Times:
    times: Times = {"send": [], "receive": [], "write": [], "written": []}
    for at_ns, what in stamps:
        times[what].append(at_ns)
    return times


def _next(times: list[int], after_ns: int) -> int:
    at = bisect_left(times, after_ns)
    return times[at] if at < len(times) else 1 << 63


def stages_of(began_ns: int, ended_ns: int, leader: Times, followers: list[Times]) -> list[int] | None:
    """Return the durations of the stages of one request, in nanoseconds. None: other messages were sent at the same time."""
    sent = _next(leader["send"], began_ns)
    ways = []
    for follower in followers:
        way = [began_ns, sent]
        for what in ("receive", "write", "written", "send"):
            way.append(_next(follower[what], way[-1]))
        ways.append(way)
    way = min(ways, key=lambda way: way[-1])
    way += [_next(leader["receive"], way[-1]), ended_ns]
    durations = [later - earlier for earlier, later in pairwise(way)]
    return durations if min(durations) >= 0 and way[-2] < ended_ns else None


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--commits", type=int, default=2_000)
    options = parser.parse_args(arguments)
    with scratch(options.folder) as folder, running(3, folder, stamped=True) as cluster:
        leader = cluster.leader()
        leader.ask("load", seconds=0.5, payload_bytes=16, in_flight=1)  # Warm up.
        for worker in cluster.workers.values():
            worker.ask("stamps")
        requests = leader.ask("one_by_one", commits=options.commits)["requests"]
        own = _by_kind(leader.ask("stamps")["stamps"])
        others = [_by_kind(w.ask("stamps")["stamps"]) for w in cluster.workers.values() if w is not leader]
    found = [stages for began, ended in requests if (stages := stages_of(began, ended, own, others))]
    for name, durations in zip(STAGES, zip(*found, strict=True), strict=True):
        print(json.dumps({"bench": "stages", "stage": name, "us": round(statistics.median(durations) / 1e3)}))
    whole_us = round(statistics.median(ended - began for began, ended in requests) / 1e3)
    print(json.dumps({"bench": "stages", "stage": "whole request", "us": whole_us, "of": len(found)}))


if __name__ == "__main__":
    main()
