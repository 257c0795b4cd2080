"""Feature flags that every process keeps in memory and updates when they change.

    python -m examples.feature_flags 1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003
    totora kv put flags/new-checkout on

It needs a cluster of `totora serve`.
"""

from __future__ import annotations

import asyncio
import sys

from totora import Client, Compacted
from totora.objects import Batteries

PREFIX = "flags/"


class Flags:
    """The current flags. `flags["new-checkout"]` reads from memory and sends no request."""

    def __init__(self, batteries: Batteries) -> None:
        self._kv = batteries.kv
        self._on: dict[str, bool] = {}

    def __getitem__(self, name: str) -> bool:
        return self._on.get(name, False)

    async def follow(self) -> None:
        """Update the flags from the cluster until this is cancelled."""
        while True:
            revision = await self._kv.revision()
            self._on = {
                key.removeprefix(PREFIX): value == "on" async for key, value in self._kv.items(PREFIX)
            }
            print("flags:", self._on, flush=True)
            try:
                async for change in self._kv.watch(PREFIX, revision=revision):
                    self._on[change.key.removeprefix(PREFIX)] = change.value == "on"
                    print("flags:", self._on, flush=True)
            except Compacted:  # This process missed too many changes: read all flags again.
                continue


async def main(nodes: str) -> None:
    batteries = Batteries()
    async with Client(nodes, objects=[batteries]):
        await Flags(batteries).follow()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
