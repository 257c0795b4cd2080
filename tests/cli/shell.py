"""Runs `totora` in separate processes: commands that end, commands that keep running, and the nodes of a cluster."""

import json
import os
import signal
import sys
from collections.abc import Generator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from support.ports import free_addresses
from support.processes import Processes
from support.settling import settled_leader
from support.waiting import HANG_S, eventually_in_thread
from tests.machinery.programs import Program
from totora import Client, NodeId, NodeStatus

__all__ = ["TOTORA", "Cluster", "Ended", "environment", "python", "running_cluster", "started", "totora"]

MODULE: Final = ("-m", "totora.cli")
LONG_TIMEOUTS: Final = ("-m", "support.long_timeouts", "totora")
TOTORA: Final = (sys.executable, *MODULE)


def environment(**more: str) -> dict[str, str]:
    """Return the environment of this process without variables that change the behaviour of commands."""
    ours = {name: value for name, value in os.environ.items() if not name.startswith("TOTORA_")}
    for name in ("NO_COLOR", "COLUMNS", "LINES", "PYTHONUNBUFFERED", "TERM"):
        ours.pop(name, None)
    return ours | more


@dataclass(frozen=True)
class Ended:
    """The result of a command: its exit code, which is negative for a signal, and its output."""

    code: int
    out: str
    err: str

    @property
    def lines(self) -> list[str]:
        return self.out.splitlines()

    @property
    def objects(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.lines]

    def failed(self) -> str:
        """Return the error message of a command that failed with a single line on stderr."""
        assert self.code == 1, self
        (line,) = self.err.splitlines()
        assert line.startswith("totora "), line
        return line


def totora(*words: str | Path, stdin: str | bytes = b"", **variables: str) -> Ended:
    """Run a command, and wait until it has ended."""
    return python(*LONG_TIMEOUTS, *words, stdin=stdin, **variables)


def python(*words: str | Path, stdin: str | bytes = b"", **variables: str) -> Ended:
    """Run a Python program, and wait until it has ended. words: as for `Program`."""
    with _running(words, variables) as process:
        data = stdin.encode() if isinstance(stdin, str) else stdin
        out, err = process.communicate(data, timeout=2 * HANG_S)
        return Ended(process.wait(), out.decode(), err.decode())


def started(*words: str | Path, **variables: str) -> AbstractContextManager[Program]:
    """Start a command with pipes as its standard streams. It ends with the block at the latest."""
    return _running([*LONG_TIMEOUTS, *words], variables)


@contextmanager
def _running(words: Sequence[str | Path], variables: Mapping[str, str]) -> Generator[Program]:
    with Program([*map(str, words)], environment(**variables)) as process:
        try:
            yield process
        finally:
            process.kill()


class Cluster:
    """Nodes by ID. `totora node` runs each of them, with its own data directory.

    node_list: the value of --nodes. options: options for all nodes, in which {id} stands for the ID of the node.
    command: `node`, or `serve` to run `totora serve`.
    long_timeouts: see `support.long_timeouts`. False: for tests that wait for an election timeout.
    """

    def __init__(
        self,
        folder: Path,
        count: int = 3,
        options: Sequence[str] = (),
        command: str = "node",
        *,
        long_timeouts: bool = True,
    ) -> None:
        self._program = LONG_TIMEOUTS if long_timeouts else MODULE
        self._command = command
        self.addresses = free_addresses(count)
        self.node_list = ",".join(f"{id}={host}:{port}" for id, (host, port) in self.addresses.items())
        self._folder = folder
        self._options = options
        self._processes = Processes(folder, lambda words, **streams: Program(words, environment(), **streams))

    def data_dir(self, id: NodeId) -> Path:
        return self._folder / f"node-{id}"

    def others(self, id: NodeId) -> list[str]:
        """Return the options that tell a node its ID and the other nodes."""
        return ["--id", str(id), "--nodes", self.node_list]

    def start(self, *ids: NodeId) -> None:
        """Start these nodes. Default: all nodes."""
        for id in ids or self.addresses:
            words = [self._command, *self.others(id), "--data", str(self.data_dir(id)), "--json"]
            self._processes.start(
                id, [*self._program, *words, *(option.format(id=id) for option in self._options)]
            )

    def events(self, id: NodeId) -> list[dict[str, Any]]:
        """Return the events that a node has printed since its last start."""
        return [json.loads(line) for line in self._processes.lines(id)]

    def stderr(self, id: NodeId) -> str:
        """Return what a node has written to stderr since its last start."""
        return self._processes.stderr(id)

    def wait_until(self, id: NodeId, event: str) -> dict[str, Any]:
        def found() -> dict[str, Any] | None:
            self._processes.assert_running(id)
            return next((record for record in self.events(id) if record["event"] == event), None)

        return eventually_in_thread(f"node {id}: {event}", found)

    def leader(self, *, not_in_term: int = 0) -> tuple[NodeId, int]:
        """Wait for a leader in a term above `not_in_term`, and return its ID and term."""

        def found() -> tuple[NodeId, int] | None:
            best: tuple[NodeId, int] | None = None
            for id, process in self._processes.running.items():
                roles = [record for record in self.events(id) if record["event"].startswith("became_")]
                if process.poll() is None and roles and roles[-1]["event"] == "became_leader":
                    term = roles[-1]["term"]
                    if term > max(not_in_term, best[1] if best else 0):
                        best = id, term
            return best

        return eventually_in_thread("some node leads", found)

    def statuses(self) -> dict[NodeId, NodeStatus]:
        """Return the status of each running node that answers without TLS."""
        with Client({id: self.addresses[id] for id in self._processes.running}) as client:
            found = client.wait(client.statuses, timeout_s=HANG_S)
        return {id: status for id, status in found.items() if isinstance(status, NodeStatus)}

    def wait_until_replicated(self) -> None:
        """Wait until the running nodes are linked, follow one leader, and have stored and applied the whole log."""
        eventually_in_thread(
            "all nodes have the whole log",
            lambda: settled_leader(self.statuses(), self._processes.running),
            every_s=0.05,
        )

    def failure(self, id: NodeId) -> str:
        """Wait until a node has failed, and return what it wrote to stderr."""
        assert self._processes.wait(id) == 1, self.stderr(id)
        return self.stderr(id)

    def kill(self, id: NodeId) -> None:
        self._processes.kill(id)

    def pause(self, id: NodeId) -> AbstractContextManager[None]:
        """Freeze a node during the block. Its connections stay open."""
        return self._processes.pause(id)

    def signal(self, id: NodeId, number: signal.Signals) -> int:
        return self._processes.kill(id, number)

    def stop(self) -> None:
        codes = self._processes.kill_all(signal.SIGTERM)
        assert not any(codes.values()), f"nodes end cleanly: {codes}"

    def abandon(self) -> None:
        self._processes.kill_all()

    def __call__(self, command: str, *words: str | Path, stdin: str | bytes = b"") -> Ended:
        return totora(command, "--nodes", self.node_list, *words, stdin=stdin)


@contextmanager
def running_cluster(
    folder: Path,
    count: int = 3,
    options: Sequence[str] = (),
    command: str = "node",
    *,
    long_timeouts: bool = True,
) -> Generator[Cluster]:
    """Run a cluster, and wait until it has a leader and all nodes run. They are stopped cleanly at the end."""
    cluster = Cluster(folder, count, options, command, long_timeouts=long_timeouts)
    try:
        cluster.start()
        cluster.leader()
        if count > 2:  # Otherwise, the election needed all nodes.
            cluster.wait_until_replicated()
        yield cluster
        cluster.stop()
    finally:
        cluster.abandon()
