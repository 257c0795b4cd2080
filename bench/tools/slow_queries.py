"""Measure what short queries cost, and how writes fare beside a query that scans a large table.

    python -m bench.slow_queries [--rows 1000000] [--parts short scan] [--sources src ../release/src]

For the scans, one caller writes to three nodes, one call after the other. Meanwhile the same node runs no query,
or one that scans the table. Prints one JSON line for each figure and round.
"""

import argparse
import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, Final

from bench.harness.folders import ROOT, scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.harness.usage import Usage
from bench.workloads.ledgers import SETTINGS, TRANSACTIONAL, Ledger, TransactionalLedger, key_of
from support.ports import free_addresses
from support.processes import Processes
from support.settling import highest_term, settled
from totora import Address, Client, Node, Service

__all__ = ["main"]

PARTS: Final = ("short", "scan")
ACCOUNTS: Final = 1_000
IN_FLIGHT: Final = 64
SCANS: Final = 3
"""The scans of each kind, one after the other."""


def _start(processes: Processes, nodes: dict[int, Address], folder: Path) -> None:
    listed = ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())
    service = f"bench.workloads.ledgers:{TRANSACTIONAL}"
    for id in nodes:
        options = [f"--nodes={listed}", f"--id={id}", f"--data={folder / str(id)}"]
        processes.start(id, [sys.executable, "-m", "totora.cli", "run", service, *options])


# -- short queries


async def _cost_us(ledger: Ledger, pids: list[int], callers: int, queries: int) -> float:
    async def repeat(numbers: Iterator[int]) -> None:
        for number in numbers:
            await ledger.currency(key_of(number % ACCOUNTS))

    await repeat(iter(range(100)))
    usage, numbers = Usage([os.getpid(), *pids]), iter(range(queries))
    await asyncio.gather(*(repeat(numbers) for _ in range(callers)))
    return usage.cpu_us(queries)


async def _in_node(queries: int, folder: Path) -> dict[str, float]:
    ledger = TransactionalLedger(TRANSACTIONAL)
    async with Node(1, free_addresses(1), objects=[ledger], data_dir=folder, settings=SETTINGS):
        await ledger.fill(ACCOUNTS)
        return {
            "node_us": await _cost_us(ledger, [], 1, queries),
            "node_many_us": await _cost_us(ledger, [], IN_FLIGHT, 4 * queries),
        }


async def _of_client(nodes: dict[int, Address], pids: list[int], queries: int) -> float:
    ledger = TransactionalLedger(TRANSACTIONAL)
    async with Client(nodes, objects=[ledger], settings=SETTINGS):
        await ledger.fill(ACCOUNTS)
        return await _cost_us(ledger, pids, IN_FLIGHT, 4 * queries)


def measure_short(source: str, queries: int, folder: Path) -> None:
    """The processor time of all processes for one query that reads one row."""
    figures, nodes = asyncio.run(_in_node(queries, folder / "node")), free_addresses(3)
    with Processes(folder) as processes:
        _start(processes, nodes, folder)
        figures["client_many_us"] = asyncio.run(_of_client(nodes, processes.pids, queries))
        ledger = TransactionalLedger(TRANSACTIONAL)
        service = Service(ledger, nodes=nodes, settings=SETTINGS)
        try:
            ledger.size.wait()
            usage = Usage([os.getpid(), *processes.pids])
            for number in range(queries):
                ledger.currency.wait(key_of(number % ACCOUNTS))
            emit(source=source, service_us=usage.cpu_us(queries), **figures)
        finally:
            service.close()


# -- writes beside a scan


async def _beside(
    client: Client[Any], ledger: Ledger, name: str, work: Callable[[], Awaitable[object]]
) -> None:
    """One caller writes, one call after the other, at the node that does this work."""

    async def repeat() -> None:
        for _ in range(SCANS):
            await work()

    term, began_s, writes_s = await highest_term(client), time.monotonic(), list[float]()
    task = asyncio.ensure_future(repeat())
    while not task.done():
        sent_s = time.monotonic()
        await ledger.transfer(key_of(0), key_of(1), 1)
        writes_s.append(time.monotonic() - sent_s)
    await task
    writes_s.sort()
    emit(
        beside=name,
        query_s=(time.monotonic() - began_s) / SCANS,
        elections=await highest_term(client) - term,
        writes=len(writes_s),
        median_ms=1e3 * writes_s[len(writes_s) // 2],
        p99_ms=1e3 * writes_s[len(writes_s) * 99 // 100],
        longest_ms=1e3 * writes_s[-1],
    )


async def measure_scan(rows: int, folder: Path) -> None:
    nodes, ledger = free_addresses(3), TransactionalLedger(TRANSACTIONAL)
    with Processes(folder) as processes:
        _start(processes, nodes, folder)
        async with Client(nodes, objects=[ledger], settings=SETTINGS) as client:
            await settled(client, processes)
            await ledger.fill(rows)
            await ledger.total()  # Meanwhile the checkpoints end.
            await _beside(client, ledger, "nothing", lambda: asyncio.sleep(rows / 2e6))
            await _beside(client, ledger, "scan", ledger.total)
            await _beside(client, ledger, "scan that keeps all rows", ledger.count_kept)


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rows", type=int, default=1_000_000, help="of the scanned table")
    parser.add_argument("--queries", type=int, default=2_000, help="in a round; four times as many at once")
    parser.add_argument("--rounds", type=int, default=3, help="of short queries")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument(
        "--sources", nargs="+", default=["src"], help="folders with the package totora, which take turns"
    )
    parser.add_argument("--round-of", help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.rows < 2 or options.queries < 1 or options.rounds < 1:
        parser.error("use at least two rows, one query and one round")
    if options.round_of:
        with reporting_failure("short queries"), scratch(options.folder) as folder:
            measure_short(options.round_of, options.queries, folder)
        return 0
    for source in options.sources * options.rounds if "short" in options.parts else ():
        command = [sys.executable, "-m", "bench.slow_queries", f"--round-of={source}"]
        command += [
            f"--queries={options.queries}",
            *([f"--folder={options.folder}"] if options.folder else []),
        ]
        subprocess.run(command, cwd=ROOT, env=os.environ | {"PYTHONPATH": str(ROOT / source)}, check=True)
    if "scan" in options.parts:
        with reporting_failure("the scan"), scratch(options.folder) as folder:
            asyncio.run(measure_scan(options.rows, folder))
    return 0


if __name__ == "__main__":
    sys.exit(main())
