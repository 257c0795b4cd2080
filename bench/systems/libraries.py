"""Measures Raft libraries of other languages, through the programs in the folders `go` and `rust`."""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bench.harness.cluster import Worker, worker_processes
from bench.harness.folders import ROOT
from bench.harness.loads import Load, Measurement, run_load
from support.ports import free_addresses
from support.waiting import eventually_in_thread

__all__ = ["GO_LIBRARIES", "RAFT_RS"]


class Library:
    """Three nodes that sync every write. The load runs in the leader's process."""

    def __init__(self, name: str, language: str, program: str, *arguments: str) -> None:
        path = ROOT / "build/peers" / program
        self.name = name
        step = "rust" if language == "Rust" else "bench"
        self.missing = "" if path.exists() else f"install {language}, and run tools/setup.sh {step}"
        self._command = [str(path), *arguments]

    @contextmanager
    def start(self, folder: Path) -> Generator[_Session]:
        addresses = {id: f"{host}:{port}" for id, (host, port) in free_addresses(3).items()}
        with worker_processes() as processes:
            workers = [
                Worker(processes, id, [*self._command, str(id), str(folder / str(id)), *addresses.values()])
                for id in addresses
            ]
            leaders = eventually_in_thread(
                f"{self.name} has a leader",
                lambda: [each for each in workers if each.ask("status")["leader"]],
            )
            os.sync()  # Otherwise the files that the nodes have prepared are written during the load.
            yield _Session(leaders[0], processes.pids)


class _Session:
    def __init__(self, leader: Worker, pids: list[int]) -> None:
        self._leader = leader
        self._pids = pids

    def measure(self, load: Load, seconds: float) -> Measurement:
        return run_load(self._leader, self._pids, load, seconds)


RAFT_RS: Final = Library("raft-rs", "Rust", "release/raft-rs-node")
GO_LIBRARIES: Final = (
    Library("etcd's raft", "Go", "go-raft-node", "etcd"),
    Library("hashicorp/raft", "Go", "go-raft-node", "hashicorp"),
)
