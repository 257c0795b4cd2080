"""Measure how long a new node takes to join a cluster with a large state.

    python -m bench.join [--state-mb 1000]

Three nodes have a state of this size and have compacted their logs, so the fourth node needs a
snapshot. The results are the times until it can vote, and until it has applied all entries. All
settings except `snapshot_bytes` have their defaults. Prints one JSON line for each size.
"""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Final

from bench.harness.cluster import running
from bench.harness.folders import scratch
from bench.harness.options import argument_parser, numbers
from bench.harness.snapshots import FILL_IN_FLIGHT, MB, until, until_idle
from support.ports import free_addresses

__all__ = ["main"]

NODES: Final = 3
WITHIN_S: Final = 3_600.0
LOG_MB: Final = 16
"""The size of the log, in MB, at which the nodes take a snapshot."""


def join(state_mb: int, value_bytes: int, folder: Path) -> dict[str, object]:
    state = {"keys": state_mb * MB // value_bytes, "value_bytes": value_bytes, "in_flight": FILL_IN_FLIGHT}
    with running(NODES, folder, machine=True, settings={"snapshot_bytes": LOG_MB * MB}) as cluster:
        leader = cluster.leader()
        while leader.ask("status")["first_index"] == 1:
            leader.ask("fill", seconds=WITHIN_S, bytes=state_mb * MB, **state)
            until_idle(folder)
        new = NODES + 1
        cluster.nodes[new] = free_addresses(1)[1]
        joining = cluster.start(new, join=True)
        joining.answer()
        began = time.perf_counter()
        answer = leader.ask(
            "add_member", seconds=WITHIN_S, member=new, address=cluster.nodes[new], within_s=WITHIN_S
        )
        commit_index = leader.ask("status")["commit_index"]
        until("it has applied all", lambda: joining.ask("status")["applied_index"] >= commit_index)
        snapshot = joining.ask("status")["snapshot_index"]
        applied_s = round(time.perf_counter() - began, 1)
    return {
        "bench": "join",
        "state_mb": state_mb,
        "vote_s": answer["seconds"],
        "applied_s": applied_s,
        "snapshot": snapshot > 0,
    }


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--state-mb", type=numbers, default=[1_000])
    parser.add_argument("--value-bytes", type=int, default=4_096)
    options = parser.parse_args(arguments)
    for state_mb in options.state_mb:
        with scratch(options.folder) as folder:
            print(json.dumps(join(state_mb, options.value_bytes, folder)), flush=True)


if __name__ == "__main__":
    main()
