"""Starts, watches, kills and stops node processes on this host. Each has its own data directory."""

import asyncio
import contextlib
import random
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final, NoReturn

import msgspec

from ...raft.system.processes import WITHOUT_CTRL_C
from ...raft.system.sockets import bound_to_loopback
from ...types import Address, Entry, NodeId, NodeStatus
from .node import Setup

STOP_S: Final = 10.0
"""The maximum time for a node to close its log. It is reached only if the node hangs."""

PORTS: Final = range(20_000, 32_000)
"""The ports for the demo's nodes. They lie below the range that the system uses for outgoing connections."""

_STATUS: Final = msgspec.json.Decoder(NodeStatus)


class NodeFailed(Exception):
    """A node process ended unexpectedly. The message contains the last line of its stderr, or the signal."""


class NodeProcess:
    """The process of a node, and the last status that it reported.

    status: None before the first report and after `kill`.
    stop_requested: whether the process was told to end.
    ended: called when the process has ended.
    """

    def __init__(self, id: NodeId, process: asyncio.subprocess.Process, ended: Callable[[], None]) -> None:
        self.id = id
        self.status: NodeStatus | None = None
        self.error_output = ""
        self.stop_requested = False
        self._process = process
        self._ended = ended
        self._changed = asyncio.Event()
        self._watching = asyncio.ensure_future(self._watch())

    @property
    def running(self) -> bool:
        return self._process.returncode is None and not self._watching.done()

    async def _watch(self) -> None:
        assert self._process.stdout is not None, "stdout is a pipe"
        assert self._process.stderr is not None, "stderr is a pipe"
        errors = asyncio.ensure_future(self._process.stderr.read())
        async for line in self._process.stdout:
            self.status = _STATUS.decode(line)
            self._changed.set()
        self.error_output = (await errors).decode(errors="replace").strip()
        await self._process.wait()
        self._changed.set()
        self._ended()

    def failure(self) -> NodeFailed:
        """Return the error for the unexpected end of this process."""
        code = self._process.returncode
        lines = self.error_output.splitlines()
        words = (
            lines[-1] if lines else f"signal {-code}" if code is not None and code < 0 else "it said nothing"
        )
        return NodeFailed(f"node {self.id} has ended: {words}")

    async def changed(self) -> None:
        """Wait until the node reports its status. Raises NodeFailed if the process has ended."""
        if not self.running:
            raise self.failure()
        self._changed.clear()
        await self._changed.wait()

    async def kill(self) -> None:
        """Send SIGKILL, and wait until the process has ended."""
        self.stop_requested = True
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        await self._watching
        self.status = None

    async def stop(self) -> bool:
        """Stop the node, and kill it if that takes longer than STOP_S. Returns whether it ended cleanly."""
        assert self._process.stdin is not None, "stdin is a pipe"
        self.stop_requested = True
        self._process.stdin.close()
        try:
            await asyncio.wait_for(asyncio.shield(self._watching), STOP_S)
        except TimeoutError:
            await self.kill()
        return self._process.returncode == 0


class LocalCluster:
    """The nodes of a cluster, by ID. The caller must call `stop` at the end, also after an error."""

    def __init__(self, nodes: dict[NodeId, Address], folder: Path, segment_bytes: int) -> None:
        self.nodes = nodes
        self.folder = folder
        self.processes: dict[NodeId, NodeProcess] = {}
        self._segment_bytes = segment_bytes
        self._ended = asyncio.Event()

    def data_dir(self, id: NodeId) -> Path:
        return self.folder / f"node-{id}"

    async def start(
        self, id: NodeId, *, nodes: dict[NodeId, Address] | None = None, join: bool = False
    ) -> NodeProcess:
        """Start a node process and wait for its first status. Raises NodeFailed if it ends before that.

        nodes: the list of nodes that it gets. Default: all nodes.
        join: whether the node waits until it is added to the cluster.
        """
        setup = Setup(
            id=id,
            nodes=nodes or self.nodes,
            data_dir=str(self.data_dir(id)),
            segment_bytes=self._segment_bytes,
            join=join,
        )
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "totora.cli.demo.node",
            msgspec.json.encode(setup).decode(),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            **WITHOUT_CTRL_C,
        )
        self.processes[id] = node = NodeProcess(id, process, self._ended.set)
        while node.status is None:
            await node.changed()
        return node

    async def start_all(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            for id in self.nodes:
                tasks.create_task(self.start(id))

    async def guard(self) -> NoReturn:
        """Wait until a process ends unexpectedly, and raise NodeFailed."""
        while True:
            self._ended.clear()
            for process in self.processes.values():
                if not process.running and not process.stop_requested:
                    raise process.failure()
            await self._ended.wait()

    def statuses(self) -> Iterator[NodeStatus]:
        for process in self.processes.values():
            if process.running and process.status is not None:
                yield process.status

    def leader(self) -> NodeProcess | None:
        """Return the node that reports to be leader in the highest term."""
        leading = [status for status in self.statuses() if status.role == "leader"]
        return self.processes[max(leading, key=lambda status: status.term).id] if leading else None

    async def caught_up(self, id: NodeId) -> None:
        """Wait until the node has committed everything that the leader had committed at the time of the call.

        Raises NodeFailed if its process ends.
        """
        process = self.processes[id]
        goal: int | None = None
        while True:
            await process.changed()
            if goal is None and (leader := self.leader()) is not None and leader.status is not None:
                goal = leader.status.commit_index
            if goal is not None and process.status is not None and process.status.commit_index >= goal:
                return

    async def agreed(self, count: int, acknowledged: Iterable[Entry[str]] = ()) -> None:
        """Wait until `count` nodes run and have the same last entry, which is committed and durable on each of them.

        Statuses without the acknowledged entries are outdated, even if they agree.
        """
        goal = max((entry.index for entry in acknowledged), default=0)
        while True:
            statuses = list(self.statuses())
            ends = {
                index
                for status in statuses
                for index in (status.last_index, status.commit_index, status.durable_index)
            }
            if len(statuses) == count and len(ends) == 1 and min(ends) >= goal:
                return
            await self.news()

    async def news(self) -> None:
        """Wait until a running node reports its status. Raises NodeFailed if no node runs or one has ended."""
        waits = [asyncio.ensure_future(p.changed()) for p in self.processes.values() if p.running]
        if not waits:
            raise NodeFailed("no node runs")
        try:
            done, _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            for wait in done:
                wait.result()
        finally:
            for wait in waits:
                wait.cancel()

    async def stop(self) -> list[NodeId]:
        """Stop all running nodes. Returns those that did not end cleanly."""
        stopping = [process for process in self.processes.values() if process.running]
        clean = await asyncio.gather(*(process.stop() for process in stopping))
        return [process.id for process, good in zip(stopping, clean, strict=True) if not good]


def free_addresses(count: int) -> dict[NodeId, Address]:
    """Return free loopback addresses for nodes 1 to `count`.

    The system does not choose the ports, because it could use the same port for an outgoing connection before the node listens.
    """
    found: list[Address] = []
    with contextlib.ExitStack() as stack:
        for port in random.SystemRandom().sample(PORTS, len(PORTS)):
            with contextlib.suppress(OSError):
                found.append(stack.enter_context(bound_to_loopback(port)).getsockname()[:2])
            if len(found) == count:
                break
    return dict(enumerate(found, 1))
