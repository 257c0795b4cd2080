"""Count the function calls, bytes and system calls of a commit.

    python -m bench.counts [--by-function]

The counts come from simulated runs without randomness, so they do not depend on the machine, and
tests/raft/counts checks them. They differ slightly between versions of Python. Prints one JSON line for
each load of the log, and then one for each number of workers that call a transactional class.
"""

import json

from bench.harness.options import argument_parser
from support.counts import count
from support.group_counts import count_group

__all__ = ["main"]


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--by-function", action="store_true", help="list the functions")
    options = parser.parse_args(arguments)
    for in_flight, payload_bytes in ((1, 16), (64, 16), (1024, 16)):
        found = count(in_flight, payload_bytes)
        print(
            json.dumps(
                {
                    "bench": "counts",
                    "in_flight": in_flight,
                    "payload_bytes": payload_bytes,
                    "batches": found.batches,
                    "calls_per_commit": round(found.calls_per_commit, 2),
                    "calls_per_batch": round(found.calls_per_batch, 1),
                    "layers": found.layers,
                    "pwrites_per_batch": round(found.pwrites / found.batches, 2),
                    "syncs_per_batch": round(found.syncs / found.batches, 2),
                    "sends_per_batch": round(found.sends / found.batches, 2),
                }
            ),
            flush=True,
        )
        if options.by_function:
            for name, times in found.calls.most_common(70):
                print(f"  {times / found.batches:8.2f}  {name}")
    for workers in (1, 12):
        _print_group(workers, by_function=options.by_function)


def _print_group(workers: int, *, by_function: bool) -> None:
    found = count_group(workers)
    roles = {"leader": found.leader, "follower": found.follower}
    figures = {
        f"{role}_{name}": round(value, 1)
        for role, work in roles.items()
        for name, value in (("calls", sum(work.calls.values())), ("sends", work.sends), ("syncs", work.syncs))
    }
    print(
        json.dumps({"bench": "counts", "workers": workers, "commands": round(found.commands, 1), **figures})
    )
    if by_function:
        for role, work in roles.items():
            for name, times in sorted(work.calls.items(), key=lambda item: -item[1]):
                print(f"  {times:8.2f}  {role}  {name}")


if __name__ == "__main__":
    main()
