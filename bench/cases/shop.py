"""Measure a small shop on totora and on PostgreSQL.

    python -m bench.shop [--rounds 5] [--seconds 1] [--workers 12] [--customers 1000] [--growth 1]
        [--calls order transfer page summaries row mix]
        [--systems dataclasses Django psycopg procedures]

docs/performance.md describes the calls and the systems; `summaries` turns a page into other records.
The system `pydantic` stores models instead of dataclasses. `dataclasses@FOLDER` and `pydantic@FOLDER` import totora
from that folder or released commit. The systems take turns for each call of each round.
With --growth, dataclasses and psycopg then repeat the mix with so many times the rows.

Prints one JSON line for each size, call and system, with a value for each round, and the medians on stderr.
A wrong answer or a broken invariant is a failure, and no figure of that size is printed.
"""

from typing import Final

from bench.systems.shop.comparison import compare, plan_of, shop_parser
from bench.systems.shop.worker import RECORDS, RIVALS
from bench.systems.shop.workload import CALLS

__all__ = ["main"]

GROWN: Final = ("dataclasses", "psycopg")


def main() -> None:
    parser = shop_parser(__doc__, ["dataclasses", *RIVALS])
    parser.add_argument("--calls", nargs="+", choices=CALLS, default=list(CALLS))
    parser.add_argument("--growth", type=int, default=1, help="1: no run with more rows")
    options = parser.parse_args()
    if options.growth <= 0:
        parser.error("--growth must be positive")
    plan = plan_of(parser, options, RECORDS, RIVALS)
    compare(plan, options.folder)
    if options.growth > 1:
        grown, customers = [name for name in plan.systems if name in GROWN], plan.customers * options.growth
        compare(plan._replace(systems=grown, calls=["mix"], customers=customers), options.folder)


if __name__ == "__main__":
    main()
