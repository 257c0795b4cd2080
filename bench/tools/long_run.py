"""Check that the memory of a node levels off while its state keeps its size.

    python -m bench.long_run [--calls 300000] [--rounds 10] [--callers 8] [--keys]

Three nodes get commands, timers, events and queries. Before each round the leadership moves, and the clients are new.
Before every second round, nodes 2 and 3 restart with another release. Node 1 never restarts, so only it is measured.

Prints one JSON line after each round, with its memory, its number of allocated blocks, and the types whose number has
grown most. Exits with 1 if the blocks grew by more than 5 % in the last three rounds.
"""

from __future__ import annotations

import argparse
import asyncio
import signal
import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.harness.usage import memory_bytes
from bench.workloads.depot import Depot
from support.ports import free_addresses
from support.processes import Processes
from support.settling import make_leader, settled
from totora import Address, Client, Stale

__all__ = ["main"]

GROWTH_MAX: Final = 0.05
JUDGED_ROUNDS: Final = 3
TIMEOUT_S: Final = 120.0
RELEASES: Final = "first", "second"


def _start(processes: Processes, nodes: Mapping[int, Address], folder: Path, id: int, release: str) -> None:
    listed = ",".join(f"{each}={host}:{port}" for each, (host, port) in nodes.items())
    run = [sys.executable, "-m", "totora.cli", "run", f"bench.workloads.depot:{release}"]
    processes.start(id, [*run, f"--nodes={listed}", f"--id={id}", f"--data={folder / str(id)}"])


async def _call(nodes: Mapping[int, Address], numbers: Iterator[int], *, has_keys: bool) -> None:
    depot = Depot("Depot")
    async with Client(nodes, objects=[depot]):
        for number in numbers:
            await depot.store.using(timeout_s=TIMEOUT_S, key=str(number) if has_keys else None)(number)
            if number % 10 == 0:
                await depot.item.using(timeout_s=TIMEOUT_S)(number)


async def _census(address: Address) -> Counter[str]:
    """A stale read is answered by the client's own node."""
    depot = Depot("Depot")
    async with Client({1: address}, objects=[depot]):
        return Counter(await depot.census.using(timeout_s=TIMEOUT_S, read=Stale(TIMEOUT_S))())


async def measure(options: argparse.Namespace, folder: Path) -> list[int]:
    """Returns the number of blocks after each round."""
    nodes = free_addresses(3)
    round_calls = options.calls // options.rounds
    censuses: list[Counter[str]] = []
    with Processes(folder) as processes:
        for id in nodes:
            _start(processes, nodes, folder, id, RELEASES[0])
        async with Client(nodes, objects=[Depot("Depot")]) as operator:
            for number in range(options.rounds):
                await settled(operator, processes)
                if number % 2:
                    for id in 2, 3:
                        processes.kill(id, signal.SIGTERM)
                        _start(processes, nodes, folder, id, RELEASES[(number + 1) // 2 % 2])
                        await settled(operator, processes)
                leader = await make_leader(operator, number % 3 + 1)
                calls = (number + 1) * round_calls
                numbers = iter(range(calls - round_calls, calls))
                callers = (_call(nodes, numbers, has_keys=options.keys) for _ in range(options.callers))
                await asyncio.gather(*callers)

                census = await _census(nodes[1])
                grown = dict((census - censuses[-1]).most_common(6)) if censuses else {}
                censuses.append(census)
                memory_mib = memory_bytes(processes.running[1].pid) / (1 << 20)
                emit(calls=calls, leader=leader, memory_mib=memory_mib, blocks=census["blocks"], grown=grown)
    return [census["blocks"] for census in censuses]


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--calls", type=int, default=300_000, help="commands of all rounds together")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--callers", type=int, default=8, help="clients, each with one call at a time")
    parser.add_argument("--keys", action="store_true", help="give each command an idempotency key")
    options = parser.parse_args(arguments)
    if not JUDGED_ROUNDS < options.rounds <= options.calls or not 0 < options.callers <= 1_000:
        parser.error("it needs at least 4 rounds, a call for each, and between 1 and 1,000 callers")
    has_levelled_off = False
    with reporting_failure("the long run"), scratch(options.folder) as folder:
        blocks = asyncio.run(measure(options, folder))
        has_levelled_off = blocks[-1] <= (1 + GROWTH_MAX) * blocks[-1 - JUDGED_ROUNDS]
    return int(not has_levelled_off)


if __name__ == "__main__":
    sys.exit(main())
