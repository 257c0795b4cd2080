"""A service with one command that takes as long as its caller says."""

import sys
import time
from collections.abc import Mapping
from pathlib import Path

from support.processes import Processes
from totora import Address, Service, Transactional, command

__all__ = ["Mill", "start_nodes"]


class Mill(Transactional):
    done: int

    @command
    def work(self, seconds: float) -> None:
        time.sleep(seconds)
        self.done += 1


def start_nodes(processes: Processes, nodes: Mapping[int, Address], folder: Path) -> None:
    listed = ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())
    run = [sys.executable, "-m", "totora.cli", "run", "bench.workloads.mill:service", f"--nodes={listed}"]
    for id in nodes:
        processes.start(id, [*run, f"--id={id}", f"--data={folder / str(id)}"])


def __getattr__(name: str) -> Service:
    """Only the nodes create `service`."""
    if name != "service":
        raise AttributeError(name)
    return Service(Mill())
