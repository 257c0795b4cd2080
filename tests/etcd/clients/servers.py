"""Runs three servers of etcd's API as separate processes: nodes of totora, or members of etcd itself."""

import os
import shutil
import sys
from pathlib import Path
from typing import Final

import pytest

from support.etcd import Cluster, Etcd
from tests.cli.shell import LONG_TIMEOUTS, MODULE
from tests.etcd.clients.guide import find_command, replace_addresses
from totora import NodeId

__all__ = ["ENVIRONMENT", "REFERENCE", "find_program", "running_servers"]

REFERENCE: Final = os.environ.get("REFERENCE_ETCD")
"""The program of a real etcd. With this environment variable, `running_servers` uses it, which checks the tests."""

ENVIRONMENT: Final = Path(__file__).parents[3] / ".venv-etcd"
"""The virtual environment of the clients written in Python, which `tools/setup.sh etcd` creates."""


def find_program(name: str, package: str) -> str:
    """Return the path of a program, or fail the test with the name of its Debian package."""
    found = shutil.which(name)
    if found is None:
        pytest.fail(
            f"{name} is not installed. On Debian and Ubuntu: apt-get install {package}", pytrace=False
        )
    return found


class Totora(Cluster):
    """Three nodes of `totora serve`, with the command of the guide."""

    def __init__(self, folder: Path, long_timeouts: bool) -> None:
        super().__init__(folder)
        self._program = LONG_TIMEOUTS if long_timeouts else MODULE

    def command(self, id: NodeId, data: Path) -> list[str]:
        text = (
            find_command().replace("--id 1", f"--id {id}").replace("--etcd 10.0.0.1", f"--etcd 10.0.0.{id}")
        )
        addresses = {(node, 7000): f"{host}:{port}" for node, (host, port) in self.peers.items()}
        addresses |= {(node, 2379): self.endpoint(node) for node in self.clients}
        text = replace_addresses(text, addresses).replace("/var/lib/totora/data", str(data))
        return [sys.executable, *self._program, *text.split()]


def running_servers(folder: Path, etcd: str | None = REFERENCE, *, long_timeouts: bool = False) -> Cluster:
    """Return three servers for a `with` block, with their data in `folder`. etcd: its program. None: use totora."""
    return Totora(folder, long_timeouts) if etcd is None else Etcd(folder, etcd)
