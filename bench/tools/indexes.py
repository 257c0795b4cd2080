"""Measure two declared indexes beside the same indexes as second tables, and beside none, on three nodes.

    python -m bench.indexes [--rows 1000000]

Prints one JSON line for each form of the program, and one for each target. Exits with 1 if a target is missed.

Calls are the processor time of all three nodes for one of 64 calls in flight, as the median of the rounds: an `insert`, a
`change` of an indexed field, a change of an `other` field, and a `lookup` in a query. `few` and `many` are one command with
1,000 and 4,000 lookups. `start_s` and `memory_mib` are those of a follower that restarts from its snapshot, including
Python. `elections` are counted from the first row until that follower has become the leader and has written.
"""

from __future__ import annotations

import asyncio
import random
import signal
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from itertools import count, islice
from pathlib import Path
from statistics import median
from typing import Any, Final, TypeVar

from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit
from bench.harness.usage import Usage, memory_bytes
from bench.workloads.ledgers import ROWS_PER_COMMAND, SETTINGS
from bench.workloads.monitors import CLASSES, Check, Monitor, id_of, name_of
from support.ports import free_addresses
from support.processes import Processes
from support.settling import make_leader, settled
from totora import Client

__all__ = ["main", "targets"]

T = TypeVar("T")

IN_FLIGHT: Final = 64
RATIOS_MAX: Final = {"insert_us": 1.3, "change_us": 1.3, "other_us": 1.3, "lookup_us": 1.3, "start_s": 1.0}
"""Of declared indexes to second tables."""
LOOKUPS: Final = 1_000
GROWTH_MAX: Final = 5.0
"""Of a command with four times the lookups."""


async def _each(call: Callable[[T], Awaitable[object]], arguments: Iterable[T], in_flight: int) -> None:
    async def repeat(rest: Iterator[T]) -> None:
        for argument in rest:
            await call(argument)

    shared = iter(arguments)
    await asyncio.gather(*(repeat(shared) for _ in range(in_flight)))


async def _calls(
    client: Client[Any], processes: Processes, monitor: Monitor, rows: int, calls: int, rounds: int
) -> dict[str, float]:
    chance, new, found = random.Random(1), count(rows), dict[str, list[float]]()

    async def measure(name: str, call: Callable[[T], Awaitable[object]], arguments: Sequence[T]) -> None:
        usage = Usage(processes.pids)
        await _each(call, arguments, IN_FLIGHT)
        await settled(client, processes)  # The work of the followers counts.
        found.setdefault(name, []).append(usage.cpu_us(len(arguments)))

    def some(number: int) -> list[int]:
        return chance.sample(range(rows), number)

    few = min(LOOKUPS, rows // 4)
    for status in map(str, range(rounds)):
        await measure("insert_us", monitor.add, [Check(id_of(n), *name_of(n)) for n in islice(new, calls)])
        changes = [(id_of(number), status) for number in some(calls)]
        await measure("change_us", lambda change: monitor.set_status(*change), changes)
        await measure("other_us", monitor.ping, list(map(id_of, some(calls))))
        await measure("lookup_us", lambda name: monitor.find(*name), list(map(name_of, some(calls))))
        await measure("few_us", monitor.find_all, [list(map(name_of, some(few)))])
        await measure("many_us", monitor.find_all, [list(map(name_of, some(4 * few)))])
    return {name: median(values) for name, values in found.items()}


async def _measure(kind: str, rows: int, calls: int, rounds: int, folder: Path) -> dict[str, float]:
    nodes, monitor = free_addresses(3), CLASSES[kind]("monitor")
    listed = ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())
    run = [sys.executable, "-m", "totora.cli", "run", f"bench.workloads.monitors:{kind}", f"--nodes={listed}"]
    commands = {id: [*run, f"--id={id}", f"--data={folder / str(id)}"] for id in nodes}
    with Processes(folder) as processes:
        for id, command in commands.items():
            processes.start(id, command)
        async with Client(nodes, objects=[monitor], settings=SETTINGS) as client:
            first = await settled(client, processes)
            starts = range(0, rows, ROWS_PER_COMMAND)
            await _each(lambda start: monitor.load(start, min(start + ROWS_PER_COMMAND, rows)), starts, 2)
            leader = await settled(client, processes)
            await asyncio.gather(*map(client.snapshot, nodes))  # No checkpoint is due during the calls then.
            follower = next(id for id in nodes if id != leader.id)
            await asyncio.to_thread(processes.kill, follower, signal.SIGTERM)
            pid = processes.start(follower, commands[follower]).pid
            usage = Usage([pid])
            await settled(client, processes)
            figures = {"start_s": usage.cpu_us(1) / 1e6, "memory_mib": memory_bytes(pid) / (1 << 20)}
            await make_leader(client, follower)
            await monitor.ping(id_of(0))
            figures["elections"] = (await settled(client, processes)).term - first.term - 1
            if kind != "none":
                figures |= await _calls(client, processes, monitor, rows, calls, rounds)
    return figures


def targets(declared: dict[str, float], tables: dict[str, float]) -> dict[str, tuple[float, float]]:
    """The result and the limit of each target."""
    return {
        **{
            f"{name} of declared to tables": (declared[name] / tables[name], limit)
            for name, limit in RATIOS_MAX.items()
        },
        "many_us to few_us": (declared["many_us"] / declared["few_us"], GROWTH_MAX),
        "elections": (declared["elections"], 0),
    }


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--calls", type=int, default=4_000, help="of each kind in a round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--kinds", nargs="+", choices=CLASSES, default=list(CLASSES))
    options = parser.parse_args(arguments)
    if options.rows < 4 or options.calls < 1 or options.rounds < 1:
        parser.error("use at least four rows, one call and one round")
    found: dict[str, dict[str, float]] = {}
    for kind in options.kinds:
        with scratch(options.folder) as folder:
            calls = min(options.calls, options.rows)
            found[kind] = asyncio.run(_measure(kind, options.rows, calls, options.rounds, folder))
        emit(kind=kind, rows=options.rows, **found[kind])
    if not {"declared", "tables"} <= found.keys():
        return 0
    results = targets(found["declared"], found["tables"])
    for name, (result, limit) in results.items():
        emit(target=name, result=result, limit=limit, is_met=result <= limit)
    return int(any(result > limit for result, limit in results.values()))


if __name__ == "__main__":
    sys.exit(main())
