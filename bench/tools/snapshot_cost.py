"""Measure what a snapshot of dataclasses with a float and a set costs the event loop of a node.

    python -m bench.snapshot_cost [--records 100000]

Prints processor times as one JSON line for each run: of one encoding of the records, of the
longest iteration of the event loop during a snapshot, of all its iterations, and of all threads. Exits with 1
if the longest iteration takes more than 1.5 encodings.
"""

import asyncio
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any, Final

import msgspec

from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit
from support.ports import free_addresses
from totora import Node, Replicated, Settings, command

__all__ = ["main"]

ENCODINGS_MAX: Final = 1.5
LOAD_RECORDS: Final = 1_000


@dataclass
class Product:
    name: str
    price: float
    tags: set[str]


class Shop(Replicated):
    products: dict[str, Product]

    @command
    def load(self, first: int, count: int) -> None:
        for number in range(first, first + count):
            self.products[f"sku-{number}"] = Product(f"product {number}", number / 2, {"new", "sale"})


async def one_snapshot(node: Node[Any, Any, Any, Any], shop: Shop) -> dict[str, float]:
    await shop.load(0, 1)
    began_s = time.thread_time()
    msgspec.msgpack.encode(shop.products)
    encoding_s = time.thread_time() - began_s
    steps_s: list[float] = []
    process_s = time.process_time()
    snapshot = node.snapshot()
    while not snapshot.done():
        began_s = time.thread_time()
        # Without a delay, this task continues in the next iteration, and so measures exactly one.
        await asyncio.sleep(0)
        steps_s.append(time.thread_time() - began_s)
    await snapshot
    busy_s = sum(step_s for step_s in steps_s if step_s > 0.001)
    return {
        "encoding_ms": 1e3 * encoding_s,
        "longest_ms": 1e3 * max(steps_s),
        "loop_ms": 1e3 * busy_s,
        "total_ms": 1e3 * (time.process_time() - process_s - sum(steps_s) + busy_s),
        "encodings": max(steps_s) / encoding_s,
    }


async def measure(records: int, runs: int, folder: Path) -> list[dict[str, float]]:
    shop, settings = Shop(), Settings(request_timeout_s=55)
    async with Node(1, free_addresses(1), objects=[shop], data_dir=folder / "1", settings=settings) as node:
        for first in range(0, records, LOAD_RECORDS):
            await shop.load(first, min(LOAD_RECORDS, records - first))
        return [await one_snapshot(node, shop) for _ in range(runs)]


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--records", type=int, default=100_000)
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args(arguments)
    with scratch(options.folder) as folder:
        figures = asyncio.run(measure(options.records, options.runs, folder))
    for run in figures:
        emit(records=options.records, **run)
    return int(median(run["encodings"] for run in figures) > ENCODINGS_MAX)


if __name__ == "__main__":
    sys.exit(main())
