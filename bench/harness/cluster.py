"""Starts, controls, kills and stops node processes for benchmarks. They use loopback addresses and a real disk."""

import json
import os
import queue
import signal
import subprocess
import sys
import threading
from collections.abc import Generator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.harness.folders import ROOT
from support.ports import free_addresses
from support.processes import Processes
from support.settling import agreed_leader
from support.waiting import eventually_in_thread
from totora import NodeStatus

__all__ = ["Answer", "Cluster", "Worker", "python", "running", "worker_processes"]

ANSWER_S: Final = 60.0
"""The maximum time for an answer, in addition to the duration of the command. It is reached only if a process hangs."""

type Answer = dict[str, Any]


def worker_processes() -> Processes:
    # Compiled modules are cached, as in an installed package. Otherwise, restarts would include compilation.
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
    return Processes(
        None,
        lambda command, **pipes: subprocess.Popen(command, cwd=ROOT, env=environment, text=False, **pipes),
    )


def python(setup: Mapping[str, object], module: str = "bench.harness.worker") -> list[str]:
    """Return the command that runs a module with this setup."""
    return [sys.executable, "-m", module, json.dumps(setup)]


class Worker:
    """A process that answers commands, each a line of JSON. id: of its node; negative for a client."""

    def __init__(self, processes: Processes, id: int, command: list[str]) -> None:
        self.id = id
        self.process = processes.start(id, command)
        self._lines: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        assert self.process.stdout is not None, "stdout is a pipe"
        for line in self.process.stdout:
            self._lines.put(line)
        self._lines.put(b"")

    def answer(self, timeout_s: float = ANSWER_S) -> Answer:
        """Return the next answer. Raises TimeoutError, or RuntimeError if the process has ended."""
        try:
            line = self._lines.get(timeout=timeout_s)
        except queue.Empty:
            raise TimeoutError(f"node {self.id} did not answer within {timeout_s:.0f} s") from None
        if not line:
            raise RuntimeError(f"node {self.id} has ended with code {self.process.wait()}")
        answer: Answer = json.loads(line)
        return answer

    def send(self, do: str, **fields: object) -> None:
        assert self.process.stdin is not None, "stdin is a pipe"
        self.process.stdin.write(json.dumps({"do": do, **fields}).encode() + b"\n")
        self.process.stdin.flush()

    def ask(self, do: str, *, seconds: float = 0.0, **fields: object) -> Answer:
        self.send(do, seconds=seconds, **fields)
        return self.answer(ANSWER_S + seconds)

    def kill(self) -> None:
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    def stop(self) -> None:
        """Wait until the process ends, and kill it if it does not."""
        if self.process.stdin is not None:
            with suppress(BrokenPipeError):
                self.process.stdin.close()
        try:
            self.process.wait(10)
        except subprocess.TimeoutExpired:
            self.kill()
        if self.process.stdout is not None:
            self.process.stdout.close()


class Cluster:
    """The worker processes of a cluster, by node ID.

    folder: the parent of the data directories. None: the nodes keep nothing on disk.
    machine: whether the nodes have the key-value state machine.
    keys: the number of keys with which that machine begins.
    compared: the name of one of `compared_machines.MACHINES` that the nodes have instead.
    objects: whether the nodes have a replicated dictionary and locks.
    stamped: whether the nodes note when they send, receive and write.
    settings: the settings that differ from the defaults.
    """

    def __init__(
        self,
        count: int,
        folder: Path | None,
        transport: str = "tcp",
        *,
        channels: bool = False,
        machine: bool = False,
        keys: int = 0,
        compared: str = "",
        objects: bool = False,
        stamped: bool = False,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        self.folder = folder
        self.transport = transport
        self.channels = channels
        self.machine = machine
        self.keys = keys
        self.compared = compared
        self.objects = objects
        self.stamped = stamped
        self.settings = dict(settings or {})
        self.nodes = free_addresses(count)
        self.processes = worker_processes()
        self.workers: dict[int, Worker] = {}

    def start(self, id: int, *, join: bool = False) -> Worker:
        """Start a node process. join: whether the node waits until it is added to the cluster."""
        setup: dict[str, object] = {
            "join": join,
            "id": id,
            "nodes": self.nodes,
            "data_dir": str(self.folder / f"node{id}") if self.folder else None,
            "transport": self.transport,
            "channels": self.channels,
            "machine": self.machine,
            "keys": self.keys,
            "compared": self.compared,
            "objects": self.objects,
            "stamped": self.stamped,
            "settings": self.settings,
        }
        self.workers[id] = worker = Worker(self.processes, id, python(setup))
        return worker

    def client(self, id: int) -> Worker:
        """Start a client process that is connected to this node. The caller must stop it."""
        nodes = {id: self.nodes[id]}
        setup = {"id": 0, "nodes": nodes, "transport": "tcp", "channels": False, "settings": {}}
        return Worker(
            self.processes,
            -len(self.processes.running),
            python({**setup, "objects": self.objects, "machine": self.machine}),
        )

    def start_all(self) -> None:
        for id in self.nodes:
            self.start(id)
        for worker in self.workers.values():
            worker.answer()

    def leader(self) -> Worker:
        """Return the leader, once all nodes are linked and follow it, and it has committed its whole log."""
        return eventually_in_thread("the nodes have a leader", self._find_leader)

    def _find_leader(self) -> Worker | None:
        statuses = {id: msgspec.convert(each.ask("status"), NodeStatus) for id, each in self.workers.items()}
        leader = agreed_leader(statuses, self.workers)
        return self.workers[leader.id] if leader and leader.commit_index == leader.last_index else None

    def stop(self) -> None:
        for worker in self.workers.values():
            if worker.process.stdin is not None:
                with suppress(BrokenPipeError):
                    worker.process.stdin.close()
        for worker in self.workers.values():
            worker.stop()


@contextmanager
def running(count: int, folder: Path | None, **options: Any) -> Generator[Cluster]:
    """Run a `Cluster` with these arguments. It is stopped at the end, also after an error."""
    cluster = Cluster(count, folder, **options)
    try:
        cluster.start_all()
        yield cluster
    finally:
        cluster.stop()
