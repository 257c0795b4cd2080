"""Measure the shop of `bench.shop` on `SqliteMachine`, PostgreSQL, dqlite and rqlite.

    python -m bench.sqlite_shop [--rounds 5] [--seconds 1] [--workers 12] [--customers 1000] [--round-trip-ms 0]
        [--calls mix row transfer]
        [--systems methods apply psycopg dqlite rqlite rqlite-weak]

`rqlite` has linearizable reads, and `rqlite-weak` unconfirmed ones. Both need `rqlited`.
The system `threads` is `apply` with `query_threads`. In the call `mix+report`, one more worker repeats a large join.
`SYSTEM@SOURCE` imports totora from a folder or from a released commit.
With --round-trip-ms, methods and apply then repeat the transfers with that delay between their nodes.
The output is that of `bench.shop`.
"""

from typing import Final

from bench.systems.shop.comparison import compare, plan_of, shop_parser
from bench.systems.shop.rqlite import READ_LEVELS
from bench.systems.shop.sqlite_nodes import MACHINES
from bench.systems.shop.workload import BESIDE_REPORT, CALLS

__all__ = ["main"]

SYSTEMS: Final = ("methods", "apply", "psycopg", "dqlite", *READ_LEVELS)
DISTANT: Final = ("methods", "apply")


def main() -> None:
    parser = shop_parser(__doc__, SYSTEMS)
    calls = ["mix", "row", "transfer"]
    parser.add_argument("--calls", nargs="+", choices=[*CALLS, BESIDE_REPORT], default=calls)
    parser.add_argument("--round-trip-ms", type=int, default=0, help="0: no run with distant nodes")
    options = parser.parse_args()
    if options.round_trip_ms < 0:
        parser.error("--round-trip-ms must not be negative")
    plan = plan_of(parser, options, MACHINES, ("psycopg", "procedures", "dqlite", *READ_LEVELS))
    compare(plan, options.folder)
    if options.round_trip_ms:
        distant = [name for name in plan.systems if name in DISTANT]
        plan = plan._replace(systems=distant, calls=["transfer"], round_trip_ms=options.round_trip_ms)
        compare(plan, options.folder)


if __name__ == "__main__":
    main()
