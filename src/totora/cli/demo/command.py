"""`totora demo`: three node processes replicate a text. Their leader is killed with `kill -9`, and no line is lost.

The client sends the lines to the cluster. At the end, the three logs are read from disk and compared with the lines.
"""

import asyncio
import sys
import tempfile
import time
from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import Any, Final

import click
lazy from rich.console import Console

from ...facade.client import Client
from ...types import Entry, NodeId
from ..support.options import json_option
from ..support.running import run
from ..support.text import count
from .cluster import LocalCluster, NodeProcess, free_addresses
from .feed import Feed
from .logs import read_log
from .steps import Script, together
from .text import Text, load
from .verify import compare
from .views import JsonView, PlainView, Scene, View
lazy from .live import LiveView
lazy from .tour import run_tour

NODES: Final = 3
SEGMENT_BYTES: Final = 4 << 20
"""The size of the log's files in the demo. It is small, so that the default text fills several."""

KILL_AT: Final = 0.5
RESTART_AT: Final = 0.7
FRAME_S: Final = 0.08


@click.command()
@click.argument("file", type=click.Path(path_type=Path), required=False)
@click.option(
    "--entries",
    type=click.IntRange(min=10),
    metavar="N",
    default=300_000,
    show_default=True,
    help="Number of lines to send, if FILE is not given.",
)
@click.option("--tour", is_flag=True, help="Show membership changes instead.")
@json_option
@click.pass_context
def demo(context: click.Context, file: Path | None, entries: int, tour: bool, as_json: bool) -> None:
    """Run three nodes on this host, which replicate the lines of FILE, or of the pages and sources of this project.

    Half way, the leader is killed with SIGKILL; later it is started again. At the end, the three logs are read from disk and
    compared with the text. Fails if an acknowledged line is missing, repeated or out of order on any node.

    --json: objects with event and at_s, and the fields of the event: progress, started, elected, killed, took_over, restarted,
    caught_up, acknowledged, stopped, finding; the last one is verified or failed.

    With --tour, the cluster grows from one node to five, each of them is replaced, and two leave, while lines are appended.
    Then the logs are compared, and the longest time without an acknowledgement is printed. --json: started, added, replaced,
    removed, acknowledged, finding; the last one is verified or failed.
    """
    if tour:
        given = context.get_parameter_source("entries") != click.core.ParameterSource.DEFAULT
        if file is not None or given:
            raise click.UsageError("--tour has its own lines: leave out FILE and --entries")
        run_tour(as_json=as_json)
    else:
        run_demo(file, entries=entries, as_json=as_json)


def run_demo(file: Path | None, *, entries: int, as_json: bool) -> None:
    """Run the demo. Raises Failed if an acknowledged line is missing, repeated or out of order on any node.

    file: the text. Default: the text of this project, repeated to `entries` lines.
    """
    text = load(file, entries)

    async def playing() -> None:
        with tempfile.TemporaryDirectory(prefix="totora-demo-", ignore_cleanup_errors=True) as data:
            await _Play(text, Path(data), as_json).run()

    run(playing, "uninterrupted", lambda: "all nodes are stopped, their data is removed")


def _view(scene: Scene, as_json: bool) -> View:
    if as_json:
        return JsonView(scene)
    if not sys.stdout.isatty():
        return PlainView(scene)
    console = Console(highlight=False)
    if console.is_dumb_terminal:
        return PlainView(scene)
    return LiveView(scene, console)


class _Play(Script):
    """Runs the steps of the demo and updates what it shows."""

    def __init__(self, text: Text, folder: Path, as_json: bool) -> None:
        lines = text.lines
        title = f"totora demo: {NODES} nodes replicate {count(len(lines), 'line')} of {text.origin}"
        scene = Scene(title, len(lines), dict.fromkeys(range(1, NODES + 1)))
        cluster = LocalCluster(free_addresses(NODES), folder, SEGMENT_BYTES)
        super().__init__(scene, _view(scene, as_json), cluster)
        self._feed = Feed(lines)
        self._fed = False

    def _background(self) -> Sequence[Coroutine[Any, Any, None]]:
        return (self._watch(),)

    async def _watch(self) -> None:
        """Update the display until this is cancelled."""
        past: list[tuple[float, int]] = []
        while True:
            if self._feed.acknowledged and not self._fed:
                past = [*past[-20:], (time.monotonic(), len(self._feed.acknowledged))]
                (since_s, before), (now_s, after) = past[0], past[-1]
                self._scene.rate = (after - before) / (now_s - since_s) if now_s > since_s else 0.0
            self._refresh()
            self._view.moved()
            await asyncio.sleep(FRAME_S)

    def _refresh(self) -> None:
        self._scene.acknowledged = len(self._feed.acknowledged)
        for id, process in self._cluster.processes.items():
            # For a node that was killed or told to stop, keep showing its last status.
            if process.status is not None and not process.stop_requested:
                self._scene.nodes[id] = process.status

    # -- the steps

    async def _steps(self) -> None:
        await self._start()
        async with Client(self._cluster.nodes, entry_type=str) as client:
            began_s = time.monotonic()
            await together([self._kill_and_restart(), self._feed.run(client)])
        self._summarize(time.monotonic() - began_s)
        await self._cluster.agreed(NODES, self._feed.acknowledged.values())
        await self._stop()
        await self._read_back()

    async def _start(self) -> None:
        await self._cluster.start_all()
        self._report(
            "started",
            f"{NODES} processes run, each with a data directory of its own",
            nodes=NODES,
            total=self._scene.total,
        )
        leader, term = await self._leader()
        self._report(
            "elected", f"node {leader.id} is elected in term {term}", "good", node=leader.id, term=term
        )

    async def _leader(self, least_term: int = 0) -> tuple[NodeProcess, int]:
        """Wait for a leader in term `least_term` or later. Returns its process and the term."""
        while True:
            leader = self._cluster.leader()
            if leader is not None and leader.status is not None and leader.status.term >= least_term:
                return leader, leader.status.term
            await self._cluster.news()

    async def _kill_and_restart(self) -> None:
        await self._feed.reached(KILL_AT)
        victim = await self._kill_leader()
        await self._feed.reached(RESTART_AT)
        await self._restart(victim.id)

    async def _kill_leader(self) -> NodeProcess:
        leader, term = await self._leader()
        acknowledged = len(self._feed.acknowledged)
        taken_over = self._feed.taken_over(term)
        killed_s = time.monotonic()
        self._scene.marks[leader.id] = "killed"
        await leader.kill()
        self._report(
            "killed",
            f"kill -9: node {leader.id}, the leader, is dead; {count(acknowledged, 'line is', 'lines are')} acknowledged",
            "kill",
            killed_s,
            node=leader.id,
            acknowledged=acknowledged,
        )
        self._feed.release()
        first = await taken_over
        successor, _ = await self._leader(first.term)
        failover_ms = (first.at_s - killed_s) * 1e3
        self._report(
            "took_over",
            f"node {successor.id} took over in term {first.term}: first answer {failover_ms:.0f} ms after the kill",
            "good",
            first.at_s,
            node=successor.id,
            term=first.term,
            failover_ms=round(failover_ms, 1),
        )
        return leader

    async def _restart(self, dead: NodeId) -> None:
        began_s = time.monotonic()
        self._scene.marks[dead] = "starting"
        process = await self._cluster.start(dead)
        self._scene.marks[dead] = "catching up"
        end = process.status.last_index if process.status else 0
        self._report(
            "restarted", f"node {dead} is started again; its log ends at {end:,}", node=dead, last_index=end
        )
        await self._cluster.caught_up(dead)
        del self._scene.marks[dead]
        missed = (process.status.commit_index if process.status else end) - end
        seconds = time.monotonic() - began_s
        self._report(
            "caught_up",
            f"node {dead} has caught up: {count(missed, 'entry', 'entries')}, {seconds:.1f} s after its start",
            "good",
            node=dead,
            entries=missed,
            seconds=round(seconds, 3),
        )

    def _summarize(self, seconds: float) -> None:
        self._fed = True
        acknowledged = len(self._feed.acknowledged)
        assert acknowledged == self._scene.total, "a feed that ends has every line acknowledged"
        self._scene.rate = acknowledged / seconds
        self._report(
            "acknowledged",
            f"{acknowledged:,} of {count(self._scene.total, 'line')} acknowledged, in {seconds:.1f} s",
            acknowledged=acknowledged,
            seconds=round(seconds, 3),
        )

    async def _stop(self) -> None:
        await self._stop_nodes()
        self._scene.marks = dict.fromkeys(self._cluster.nodes, "stopped")
        self._report("stopped", "all nodes are stopped; now their logs are read from disk")

    async def _read_back(self) -> None:
        logs: dict[NodeId, list[Entry[str]]] = {}
        for id in self._cluster.nodes:
            self._scene.marks[id] = "reading"
            logs[id] = await asyncio.to_thread(read_log, self._cluster.data_dir(id))
        findings = await asyncio.to_thread(compare, logs, self._feed.lines, self._feed.acknowledged)
        damaged = {finding.node for finding in findings}
        for id in logs:
            self._scene.marks[id] = "damaged" if id in damaged else "verified"
        self._report_findings(findings)
        entries = len(logs[1])
        self._report(
            "verified",
            f"{NODES} logs of {count(entries, 'entry', 'entries')} are equal to each other and to the text: "
            "no acknowledged line is missing, doubled or out of order",
            "good",
            ok=True,
            entries=entries,
            nodes=NODES,
        )
