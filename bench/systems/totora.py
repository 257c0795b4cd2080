"""Measures totora: from a node's process, and from a client process over TCP."""

import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bench.harness.cluster import Cluster, running
from bench.harness.loads import Load, Measurement, run_load, run_reads

__all__ = ["Totora"]

SETTINGS: Final = {"snapshot_bytes": 64 << 20}
"""The log is compacted whenever it has grown by this size, as in a service that runs for a long time."""

BEFORE_KILL_S: Final = 0.3
"""How long the surviving nodes receive requests before the leader is killed."""


class Totora:
    """A cluster with data on disk and default settings, except for the transport and snapshots.

    objects: whether the nodes have a replicated dictionary instead of a log.
    channels: whether a thread sends the entries through the channels of `RaftNode`, one in each request.
    machine: whether the nodes have a key-value state machine in memory.
    keys: the number of keys with which that machine begins.
    compared: the name of one of `compared_machines.MACHINES` that the nodes have instead.
    entries: the number of entries of 16 bytes that are written before the first load.
    """

    missing = ""

    def __init__(
        self,
        nodes: int = 3,
        transport: str = "tcp",
        *,
        objects: bool = False,
        channels: bool = False,
        machine: bool = False,
        keys: int = 0,
        compared: str = "",
        entries: int = 0,
        name: str = "totora",
    ) -> None:
        self.nodes = nodes
        self.transport = transport
        self.objects = objects
        self.channels = channels
        self.machine = machine
        self.keys = keys
        self.compared = compared
        self.entries = entries
        self.name = name

    @contextmanager
    def start(self, folder: Path) -> Generator[_Session]:
        with running(
            self.nodes,
            folder,
            transport=self.transport,
            objects=self.objects,
            channels=self.channels,
            machine=self.machine,
            keys=self.keys,
            compared=self.compared,
            settings=SETTINGS,
        ) as cluster:
            if self.entries:
                cluster.leader().ask(
                    "repeat", entries=self.entries, payload_bytes=16, in_flight=1024, machine=self.machine
                )
            yield _Session(cluster)


class _Session:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._leader = cluster.leader()
        self._pids = cluster.processes.pids

    def measure(self, load: Load, seconds: float) -> Measurement:
        if load.keys:
            return run_reads(self.cluster.workers.values(), self.cluster.leader, load, seconds)
        if load.via in ("node", "dict", "machine", "counter", "stock", "async for", "for"):
            return run_load(self._leader, self._pids, load, seconds)
        client = self.cluster.client(self._leader.id)
        try:
            client.answer()
            return run_load(client, self._pids, load, seconds)
        finally:
            client.stop()

    def fail_over(self) -> float:
        term = self._leader.ask("status")["term"]
        survivors = [worker for worker in self.cluster.workers.values() if worker is not self._leader]
        for survivor in survivors:
            survivor.send("first_of_term", term=term)
        time.sleep(BEFORE_KILL_S)
        killed_ns = time.monotonic_ns()
        self._leader.kill()
        first_ns = min(int(survivor.answer()["at_ns"]) for survivor in survivors)
        self._leader.stop()
        return (first_ns - killed_ns) / 1e6

    def restart(self) -> float:
        killed = self._leader
        survivor = next(worker for worker in self.cluster.workers.values() if worker is not killed)
        newest = survivor.ask("first_of_term", term=0)["index"]
        began_ns = time.monotonic_ns()
        restarted = self.cluster.start(killed.id)
        restarted.send("first_read", index=newest)
        restarted.answer()
        read_ns = int(restarted.answer()["at_ns"])
        return (read_ns - began_ns) / 1e6
