"""Let one client flood three nodes with commands, and measure a modest client beside it.

    python -m bench.fairness [--seconds 10] [--queued 3000]

The flood keeps this many commands of 20 ms queued, so the leader can execute 50 per second. The modest client starts ten
quick commands per second with the default timeout. Each runs alone, and then both together. Prints one JSON line for each
of the three. Exits with 1 if a target is missed.
"""

import argparse
import asyncio
import math
import sys
import time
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
from support.waiting import eventually
from totora import Client, NotAppended, OutcomeUnknown

__all__ = ["main"]

COMMAND_S: Final = 0.02
MODEST_PER_S: Final = 10

ANSWERED_MIN: Final = 0.99
"""The target: the share of the modest client's calls that succeed beside the flood."""


async def _modest_call(mill: Mill) -> float:
    """Returns the duration of the call in ms. That of a failed one is infinite."""
    began_s = time.monotonic()
    try:
        await mill.work(0)
    except NotAppended, OutcomeUnknown:
        return math.inf
    return 1e3 * (time.monotonic() - began_s)


async def _modest(mill: Mill, seconds: float) -> dict[str, float | None]:
    """The times are those of the answered calls."""
    began_s = time.monotonic()
    calls: list[asyncio.Task[float]] = []
    for number in range(math.ceil(seconds * MODEST_PER_S)):
        await asyncio.sleep(began_s + number / MODEST_PER_S - time.monotonic())
        calls.append(asyncio.create_task(_modest_call(mill)))
    answered_ms = sorted(filter(math.isfinite, await asyncio.gather(*calls)))
    return {
        "answered_percent": 100 * len(answered_ms) / len(calls),
        "median_ms": median(answered_ms) if answered_ms else None,
        "p99_ms": answered_ms[math.ceil(0.99 * len(answered_ms)) - 1] if answered_ms else None,
    }


class _Flood:
    """Replaces each answered call with a new one. answered_s: when each answer has arrived."""

    def __init__(self, mill: Mill, queued: int) -> None:
        self.answered_s: Final[list[float]] = []
        self._callers: Final = [asyncio.create_task(self._call(mill)) for _ in range(queued)]

    async def _call(self, mill: Mill) -> None:
        while True:
            await mill.work.using(timeout_s=86_400)(COMMAND_S)
            self.answered_s.append(time.monotonic())

    def rate_since(self, began_s: float) -> float:
        """Answers come in groups, so the time runs from the last answer of one group to that of another."""
        for caller in self._callers:
            if caller.done():
                caller.result()  # It has failed.
        before = sum(each <= began_s for each in self.answered_s)
        count = len(self.answered_s) - before
        if not count:
            return 0.0
        return count / (self.answered_s[-1] - self.answered_s[before - 1])

    async def stop(self) -> None:
        for caller in self._callers:
            caller.cancel()
        await asyncio.gather(*self._callers, return_exceptions=True)


async def measure(options: argparse.Namespace, folder: Path) -> bool:
    """Returns whether the target is met."""
    nodes = free_addresses(3)
    modest = Mill()
    busy = Mill()
    with Processes(folder) as processes:
        start_nodes(processes, nodes, folder)
        async with Client(nodes, objects=[modest]) as client, Client(nodes, objects=[busy]):
            await settled(client, processes)
            for mill in modest, busy:
                await mill.work.using(timeout_s=600)(0)
            emit(clients="modest", flood_per_s=None, **await _modest(modest, options.seconds))

            flood = _Flood(busy, options.queued)
            try:
                await eventually("the flood has an answer", lambda: flood.answered_s)
                began_s = time.monotonic()
                await asyncio.sleep(options.seconds)
                absent = dict.fromkeys(("answered_percent", "median_ms", "p99_ms"))
                emit(clients="flood", flood_per_s=flood.rate_since(began_s), **absent)

                began_s = time.monotonic()
                beside = await _modest(modest, options.seconds)
                emit(clients="both", flood_per_s=flood.rate_since(began_s), **beside)
            finally:
                await flood.stop()
    return (beside["answered_percent"] or 0) >= 100 * ANSWERED_MIN


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--seconds", type=float, default=10, help="that are measured for each line")
    parser.add_argument("--queued", type=int, default=3_000, help="calls of the flood")
    parser.add_argument("--no-targets", action="store_true", help="exit with 0 even if a target is missed")
    options = parser.parse_args(arguments)
    if not all(0 < each <= 50_000 for each in (options.seconds, options.queued)):
        parser.error("the seconds and the queued calls must be positive, and at most 50,000")
    is_met = False
    with reporting_failure("the flood"), scratch(options.folder) as folder:
        is_met = asyncio.run(measure(options, folder))
    return int(not (is_met or options.no_targets))


if __name__ == "__main__":
    sys.exit(main())
