"""Measure the minimum time of a durable commit on this machine: a loopback round trip and an fdatasync.

    python -m bench.floor [--seconds 1] [--nodes 3]

The nodes of a local cluster share the disk, so as many writers as nodes sync at the same time, into
files that were filled before.
"""

from __future__ import annotations

import json

import msgspec

from bench.harness.floor import (
    measure,
)
from bench.harness.folders import scratch
from bench.harness.options import argument_parser

__all__ = ["main"]


def main() -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--nodes", type=int, default=3)
    options = parser.parse_args()
    with scratch(options.folder) as folder:
        floor = measure(options.seconds, options.nodes, folder)
    print(json.dumps({"bench": "floor", "nodes": options.nodes, **msgspec.structs.asdict(floor)}), flush=True)


if __name__ == "__main__":
    main()
