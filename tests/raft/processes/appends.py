"""Appends unique lines to a cluster, and records which are acknowledged."""

import asyncio
import random
from collections.abc import Sequence
from typing import Final

from support.waiting import HANG_S
from tests.machinery.logs import read_log
from totora import Client, Entry

CALLERS: Final = 16


class Appends:
    """Clients that append 1 to 4 unique lines at a time, and the acknowledged entries."""

    def __init__(self, rng: random.Random) -> None:
        self.lines: list[str] = []
        self.acknowledged: dict[int, Entry[str]] = {}
        self._rng = rng
        self._ending = False
        self._grew = asyncio.Event()

    async def run(self, client: Client[str]) -> None:
        """Append until `end` is called.

        A failed append fails the test, because every call waits longer than any election takes.
        """
        async with asyncio.TaskGroup() as tasks:
            for _ in range(CALLERS):
                tasks.create_task(self._call(client))

    async def _call(self, client: Client[str]) -> None:
        while not self._ending:
            first = len(self.lines)
            lines = [f"line {first + n}" for n in range(self._rng.randint(1, 4))]
            self.lines += lines
            entries: Sequence[Entry[str]] = await client.append(lines, timeout_s=HANG_S)
            self.acknowledged.update(enumerate(entries, first))
            self._grew.set()

    async def more(self, count: int) -> None:
        """Wait until `count` more lines are acknowledged."""
        goal = len(self.acknowledged) + count
        while len(self.acknowledged) < goal:
            self._grew.clear()
            await self._grew.wait()

    def end(self) -> None:
        self._ending = True

    async def verify(self, cluster):
        """Stop the cluster, and check that each log on disk has exactly the acknowledged entries, in order."""
        expected = [entry for _, entry in sorted(self.acknowledged.items())]
        assert [entry.value for entry in expected] == self.lines, "every append was answered"
        members = list(cluster.running)
        assert len(members) == 3
        await cluster.stop(expected[-1].index)
        for id in members:
            assert read_log(cluster.data_dir(id)) == expected
