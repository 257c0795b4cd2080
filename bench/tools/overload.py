"""Offer three nodes more commands than their leader can execute, and count those that are answered in time.

    python -m bench.overload [--seconds 5] [--loads 0.5 1 2 10] [--clients 4]

A command takes 20 ms, so the capacity is 50 calls per second. Calls have a timeout of 1 s, and are sent at a fixed rate
whatever happens to earlier ones. Prints one JSON line for each load. Exits with 1 if a target is missed.
"""

import argparse
import asyncio
import sys
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Final

from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit, reporting_failure
from bench.workloads.mill import Mill, start_nodes
from support.ports import free_addresses
from support.processes import Processes
from support.settling import settled
from totora import Client, NotAppended, OutcomeUnknown

__all__ = ["main"]

COMMAND_S: Final = 0.02
TIMEOUT_S: Final = 1.0
WARM_UP_S: Final = 2.0
"""The calls of this time do not count, because they find a short queue."""

RECOVERY_S: Final = 2.0
ANSWERED_MIN: Final = 0.8
LATENCY_RATIO_MAX: Final = 1.5
"""The targets: a share of the capacity, and the latency after `RECOVERY_S` compared with that before the load."""


async def _call(mill: Mill) -> str:
    try:
        await mill.work.using(timeout_s=TIMEOUT_S)(COMMAND_S)
    except NotAppended:
        return "refused"
    except OutcomeUnknown:
        return "unknown"
    return "answered"


async def _latency_ms(mill: Mill) -> float:
    began_s = time.monotonic()
    await mill.work.using(timeout_s=600)(COMMAND_S)
    return 1e3 * (time.monotonic() - began_s)


async def _offer(mills: Sequence[Mill], load: float, seconds: float) -> bool:
    """Returns whether the targets are met."""
    before_ms = median([await _latency_ms(mill) for mill in (*mills, *mills, *mills)])
    rate, began_s, calls = load / COMMAND_S, time.monotonic(), list[asyncio.Task[str]]()
    for number in range(round(rate * (WARM_UP_S + seconds))):
        if (early_s := began_s + number / rate - time.monotonic()) > 0:
            await asyncio.sleep(early_s)
        calls.append(asyncio.create_task(_call(mills[number % len(mills)])))
    await asyncio.sleep(RECOVERY_S)
    after_ms = await _latency_ms(mills[0])  # Only the first call would wait for a backlog.
    outcomes = (await asyncio.gather(*calls))[round(rate * WARM_UP_S) :]
    rates = {name: outcomes.count(name) / seconds for name in ("answered", "refused", "unknown")}
    emit(load=load, offered=rate, before_ms=before_ms, after_ms=after_ms, **rates)
    has_served = rates["answered"] >= ANSWERED_MIN * min(load, 1) / COMMAND_S
    return has_served and after_ms <= LATENCY_RATIO_MAX * before_ms


async def measure(options: argparse.Namespace, folder: Path) -> bool:
    nodes, mills = free_addresses(3), [Mill() for _ in range(options.clients)]
    with Processes(folder) as processes:
        start_nodes(processes, nodes, folder)
        async with AsyncExitStack() as stack:
            for mill in mills:
                await settled(await stack.enter_async_context(Client(nodes, objects=[mill])), processes)
            results = [await _offer(mills, load, options.seconds) for load in options.loads]
    return all(results)


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--seconds", type=float, default=5, help="that are measured for each load")
    parser.add_argument("--loads", type=float, nargs="+", default=[0.5, 1, 2, 10], help="times the capacity")
    parser.add_argument("--clients", type=int, default=4, help="that share the load")
    parser.add_argument("--no-targets", action="store_true", help="exit with 0 even if a target is missed")
    options = parser.parse_args(arguments)
    if not all(0 < each < 1e4 for each in (options.seconds, options.clients, *options.loads)):
        parser.error("the seconds, the loads and the clients must be positive, and below 10,000")
    is_met = False
    with reporting_failure("the overload"), scratch(options.folder) as folder:
        is_met = asyncio.run(measure(options, folder))
    return int(not (is_met or options.no_targets))


if __name__ == "__main__":
    sys.exit(main())
