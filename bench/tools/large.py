"""Measure the latency of small commits while batches of 8 MiB are committed all the time.

    python -m bench.large [--seconds 5] [--mib 8]

All settings have their defaults. Prints one JSON line, also with the number of elections.
"""

from __future__ import annotations

import json

from bench.harness.cluster import running
from bench.harness.folders import scratch
from bench.harness.options import argument_parser

__all__ = ["main"]


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--mib", type=int, default=8, help="size of a large batch in MiB")
    options = parser.parse_args(arguments)
    if not 1 <= options.mib <= 8 or options.seconds <= 0:
        parser.error("--mib: 1 to 8, the largest batch; --seconds: more than none")
    with scratch(options.folder) as folder, running(3, folder) as cluster:
        answer = cluster.leader().ask("beside_large", seconds=options.seconds, large_bytes=options.mib << 20)
    print(json.dumps({"bench": "large", "mib": options.mib, **answer}), flush=True)


if __name__ == "__main__":
    main()
