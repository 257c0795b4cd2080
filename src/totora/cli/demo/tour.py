"""`totora demo --tour`: changes the members of a cluster while lines are appended.

The cluster grows from one node to five, each node is replaced, and then two are removed. At the end, the three remaining logs
are read from disk and compared with the acknowledged lines.
"""

import asyncio
import tempfile
import time
from pathlib import Path
from typing import Any, Final

from ...facade.client import Client
from ...types import Entry, NodeId
from ..support.running import run
from .cluster import LocalCluster, free_addresses
from .logs import read_log
from .steps import Script, together
from .verify import compare
from .views import JsonView, PlainView, Scene

SIZE: Final = 5
LEFT: Final = 3
SEGMENT_BYTES: Final = 4 << 20
TOGETHER: Final = 32
"""The number of lines that are sent at the same time."""

PAUSE_S: Final = 0.001
CHANGE_S: Final = 60.0
"""Timeout for a membership change. It is reached only if something hangs."""


def run_tour(*, as_json: bool) -> None:
    """Run the tour.

    Raises Failed if a membership change fails, or if an acknowledged line is missing, repeated or out of order.
    """

    async def playing() -> None:
        with tempfile.TemporaryDirectory(prefix="totora-tour-", ignore_cleanup_errors=True) as data:
            await _Tour(Path(data), as_json).run()

    run(playing, "uninterrupted", lambda: "all nodes are stopped, their data is removed")


class _Lines:
    """Appends lines until `ends` is set, and records the acknowledgements and the longest time without one."""

    def __init__(self) -> None:
        self.sent: list[str] = []
        self.acknowledged: dict[int, Entry[str]] = {}
        self.pause_s = 0.0
        self.ends = False

    async def run(self, client: Client[str]) -> None:
        answered_s = time.monotonic()
        while not self.ends:
            first = len(self.sent)
            lines = [f"line {number}" for number in range(first, first + TOGETHER)]
            self.sent += lines
            entries = await asyncio.gather(*map(client.propose, lines))
            self.acknowledged.update(enumerate(entries, first))
            now_s = time.monotonic()
            self.pause_s = max(self.pause_s, now_s - answered_s)
            await asyncio.sleep(PAUSE_S)
            answered_s = time.monotonic() - PAUSE_S


class _Tour(Script):
    """Runs the steps of the tour."""

    def __init__(self, folder: Path, as_json: bool) -> None:
        title = f"totora demo --tour: from one node to {SIZE}, to {SIZE} others, to {LEFT}, while lines are appended"
        scene = Scene(title, 1, {})
        view = JsonView(scene) if as_json else PlainView(scene)
        cluster = LocalCluster(free_addresses(2 * SIZE), folder, SEGMENT_BYTES)
        super().__init__(scene, view, cluster)
        self._lines = _Lines()

    async def _steps(self) -> None:
        await self._cluster.start(1, nodes={1: self._cluster.nodes[1]})
        self._report("started", "node 1 runs alone", nodes=1)
        async with Client(self._cluster.nodes, entry_type=str) as client:
            await together([self._changes(client), self._lines.run(client)])
        await self._summarize()
        await self._read_back()

    async def _changes(self, client: Client[str]) -> None:
        for id in range(2, SIZE + 1):
            await self._join(id)
            await self._change(
                f"node {id} is a member", "added", client.members.add, id, self._cluster.nodes[id]
            )
        for old in range(1, SIZE + 1):
            new = old + SIZE
            await self._join(new)
            text = f"node {new} has taken the place of node {old}"
            await self._change(text, "replaced", client.members.replace, old, new, self._cluster.nodes[new])
            await self._cluster.processes[old].stop()
        for id in range(SIZE + 1, 2 * SIZE + 1 - LEFT):
            await self._change(f"node {id} is a member no more", "removed", client.members.remove, id)
            await self._cluster.processes[id].stop()
        self._lines.ends = True

    async def _join(self, id: NodeId) -> None:
        await self._cluster.start(id, nodes={id: self._cluster.nodes[id]}, join=True)

    async def _change(self, text: str, name: str, change: Any, *words: Any) -> None:
        began_s = time.monotonic()
        membership = await change(*words, timeout_s=CHANGE_S)
        seconds = time.monotonic() - began_s
        voters = [member.id for member in membership.members]
        listed = ", ".join(map(str, voters))
        self._report(
            name,
            f"{text}, {seconds * 1e3:.0f} ms; members {listed}; {len(self._lines.acknowledged):,} lines acknowledged",
            "good",
            members=voters,
            seconds=round(seconds, 3),
            acknowledged=len(self._lines.acknowledged),
        )

    async def _summarize(self) -> None:
        lines = self._lines
        acknowledged = len(lines.acknowledged)
        self._report(
            "acknowledged",
            f"{acknowledged:,} lines acknowledged; the longest time without an answer was {lines.pause_s * 1e3:.0f} ms",
            acknowledged=acknowledged,
            longest_pause_s=round(lines.pause_s, 3),
        )

    async def _read_back(self) -> None:
        await self._cluster.agreed(LEFT, self._lines.acknowledged.values())
        left = [id for id, process in self._cluster.processes.items() if process.running]
        await self._stop_nodes()
        logs = {id: await asyncio.to_thread(read_log, self._cluster.data_dir(id)) for id in left}
        lines = self._lines
        self._report_findings(await asyncio.to_thread(compare, logs, lines.sent, lines.acknowledged))
        entries = len(logs[left[0]])
        self._report(
            "verified",
            f"the {LEFT} logs that are left hold {entries:,} entries each, equal to each other and to what was acknowledged",
            "good",
            ok=True,
            entries=entries,
            nodes=LEFT,
        )
