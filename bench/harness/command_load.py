"""The measured process of `bench.commands`. It also runs with release 0.2.0, and prints its processor time."""

from __future__ import annotations

import asyncio
import gc
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from typing import Final, TypeAlias

from support.ports import free_addresses
from totora import Node, Replicated, Settings, command
from totora.objects import Dict

__all__ = ["main"]

IN_FLIGHT: Final = 1_000
SETTINGS: Final = Settings(heartbeat_s=50, election_min_s=200, election_max_s=300, request_timeout_s=300)
PERIODS: Final = (
    "SLICE_NS",
    "PORTION_NS",
    "INTERVAL_NS",
    "QUIET_NS",
    "TICK_NS",
    "PROBE_NS",
    "CHECK_NS",
    "SLEEP_CHECK_NS",
    "SLOW_NS",
)
RUNTIME: Final = (
    *(f"totora.raft.{name}." for name in ("client", "links", "node", "state", "system")),
    "totora.classes.node.",
    "totora.aio.",  # All of these, up to release 0.7.0.
)
"""The packages whose `PERIODS` are extended."""

_Send: TypeAlias = Callable[[str, int], Awaitable[object]]


class Shop(Replicated):
    stock: dict[str, int]

    @command
    def add(self, sku: str, count: int) -> int:
        self.stock[sku] = total = self.stock.get(sku, 0) + count
        return total


def _extend_periods() -> None:
    """Under Valgrind a run takes minutes. It must not get more periodic work or shorter slices for that."""
    extended: set[str] = set()
    for name, module in list(sys.modules.items()):
        for period in vars(module).keys() & PERIODS if name.startswith(RUNTIME) else ():
            setattr(module, period, getattr(module, period) * 1_000)
            extended.add(period)
    assert "SLICE_NS" in extended, "the applier is in one of the packages"


def _instrument(switch: str) -> None:
    subprocess.run(["callgrind_control", "-i", switch, str(os.getpid())], check=True, capture_output=True)


async def _load(senders: Mapping[int, _Send], leader: int, commands: int) -> None:
    send = senders[leader]

    async def repeat(key: str) -> None:
        for number in range(commands // IN_FLIGHT):
            await send(key, number)

    await asyncio.gather(*(repeat(f"key {number % 100}") for number in range(IN_FLIGHT)))
    for each in senders.values():  # Followers execute commands late unless a caller waits.
        await each("last", 0)


async def main(kind: str, commands: str, folder: str, *flags: str) -> None:
    if is_counted := "--callgrind" in flags:
        _extend_periods()
    addresses = free_addresses(3)
    objects = {id: Dict(int) if kind == "Dict.put" else Shop() for id in addresses}
    senders = {id: each.add if isinstance(each, Shop) else each.put for id, each in objects.items()}
    nodes = [
        Node(id, addresses, objects=[each], data_dir=f"{folder}/{id}", settings=SETTINGS)
        for id, each in objects.items()
    ]
    async with AsyncExitStack() as stack:
        await asyncio.gather(*map(stack.enter_async_context, nodes))
        await senders[1]("first", 0)
        leader = nodes[0].status().leader or 1
        await _load(senders, leader, 2 * IN_FLIGHT)
        gc.collect()
        gc.freeze()  # One full collection more or less would decide a short run.
        if is_counted:
            _instrument("on")
        began_s = time.process_time()
        await _load(senders, leader, int(commands))
        print(time.process_time() - began_s)
        if is_counted:
            _instrument("off")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
