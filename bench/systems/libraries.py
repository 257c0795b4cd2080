"""Measures Raft libraries of other languages, through the programs in the folders `go` and `rust`."""

import os
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from bench.harness.cluster import Answer, Worker, worker_processes
from bench.harness.folders import ROOT
from bench.harness.loads import Load, Measurement, run_load, run_reads
from support.ports import free_addresses
from support.waiting import eventually_in_thread

__all__ = ["RAFT_RS", "go_libraries"]


class Library:
    """Three nodes that sync every write. The load runs in the process of one of them.

    keys: the number of keys that each node has for reads.
    has_stock: whether the state machine keeps a stock. Otherwise it only counts its entries.
    """

    def __init__(
        self, name: str, language: str, program: str, *arguments: str, keys: int = 0, has_stock: bool = False
    ) -> None:
        path = ROOT / "build/peers" / program
        self.name = name
        step = "rust" if language == "Rust" else "bench"
        self.missing = "" if path.exists() else f"install {language}, and run tools/setup.sh {step}"
        self._command = [str(path), *arguments]
        self._keys, self._has_stock = keys, has_stock

    @contextmanager
    def start(self, folder: Path) -> Generator[_Session]:
        addresses = {id: f"{host}:{port}" for id, (host, port) in free_addresses(3).items()}
        # The pipes are closed after all nodes have ended, so that none reports the loss of another.
        with ExitStack() as pipes, worker_processes() as processes:
            workers = [
                Worker(processes, id, [*self._command, str(id), str(folder / str(id)), *addresses.values()])
                for id in addresses
            ]
            for worker in workers:
                pipes.callback(worker.stop)
            session = _Session(self.name, workers)
            if self._keys:
                session.prepare_reads(self._keys)
            if self._has_stock:
                session.prepare_stock()
            os.sync()  # Otherwise the files that the nodes have prepared are written during the load.
            yield session


class _Session:
    def __init__(self, name: str, workers: list[Worker]) -> None:
        self._name = name
        self.workers = workers
        self.leader = self._find_leader()

    def _find_leader(self) -> Worker:
        return eventually_in_thread(
            f"{self._name} has a leader",
            lambda: [each for each in self.workers if each.ask("status")["leader"]],
        )[0]

    def prepare_reads(self, keys: int) -> None:
        """Give each node its keys. The leader is first, because followers may connect to it."""
        host, port = free_addresses(1)[1]
        for worker in sorted(self.workers, key=lambda each: each is not self.leader):
            self._require(worker.ask("prepare_reads", keys=keys, forward_to=f"{host}:{port}"), {"keys": keys})

    def prepare_stock(self) -> None:
        for worker in self.workers:
            self._require(worker.ask("prepare_stock"), {"stock": True})

    def _require(self, answer: Answer, expected: Answer) -> None:
        if answer != expected:
            raise RuntimeError(f"the program for {self._name} is outdated: run tools/setup.sh bench")

    def measure(self, load: Load, seconds: float) -> Measurement:
        if load.keys:
            return run_reads(self.workers, self._find_leader, load, seconds)
        return run_load(self.leader, [each.process.pid for each in self.workers], load, seconds)


def go_libraries(keys: int = 0, *, has_stock: bool = False) -> tuple[Library, ...]:
    """Return the libraries for Go. The arguments are those of `Library`."""
    return (
        Library("etcd's raft", "Go", "go-raft-node", "etcd", keys=keys, has_stock=has_stock),
        Library("hashicorp/raft", "Go", "go-raft-node", "hashicorp", keys=keys, has_stock=has_stock),
    )


RAFT_RS: Final = Library("raft-rs", "Rust", "release/raft-rs-node")
