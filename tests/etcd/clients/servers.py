"""Runs three servers of etcd's API as separate processes: nodes of totora, or members of etcd itself."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import urllib.request
from abc import ABC, abstractmethod
from collections.abc import Generator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.etcd.clients.guide import find_command, replace_addresses
from totora import Address, NodeId

__all__ = ["ENVIRONMENT", "REFERENCE", "Cluster", "find_program", "running_servers"]

REFERENCE: Final = os.environ.get("REFERENCE_ETCD")
"""The program of a real etcd. With this environment variable, all tests use it instead of totora, which checks the tests."""

ENVIRONMENT: Final = Path(__file__).parents[3] / ".venv-etcd"
"""The virtual environment of the clients written in Python, which `tools/setup.sh etcd` creates."""

IDS: Final = (1, 2, 3)
REQUEST_S: Final = 2.0


def find_program(name: str, package: str) -> str:
    """Return the path of a program, or fail the test with the name of its Debian package."""
    found = shutil.which(name)
    if found is None:
        pytest.fail(
            f"{name} is not installed. On Debian and Ubuntu: apt-get install {package}", pytrace=False
        )
    return found


class Cluster(ABC):
    """Three servers, of which each can be killed and started again.

    clients: the address at which each server accepts clients.
    token: sent with each request of `post`; empty: none.
    """

    def __init__(self, folder: Path) -> None:
        addresses = list(free_addresses(2 * len(IDS)).values())
        self.clients: dict[NodeId, Address] = dict(zip(IDS, addresses, strict=False))
        self.peers: dict[NodeId, Address] = dict(zip(IDS, addresses[len(IDS) :], strict=True))
        self.token = ""
        self._folder = folder
        self._processes: dict[NodeId, subprocess.Popen[bytes]] = {}

    @abstractmethod
    def command(self, id: NodeId, data: Path) -> list[str]:
        """Return the command that runs this server."""

    @property
    def processes(self) -> list[int]:
        """The process IDs of the running servers."""
        return [process.pid for process in self._processes.values()]

    @property
    def endpoints(self) -> str:
        """The addresses of all servers, as etcd's clients expect them."""
        return ",".join(map(self.endpoint, self.clients))

    def endpoint(self, id: NodeId) -> str:
        host, port = self.clients[id]
        return f"{host}:{port}"

    def start(self, id: NodeId) -> None:
        with open(self._folder / f"{id}.log", "ab") as log:
            self._processes[id] = subprocess.Popen(
                self.command(id, self._folder / str(id)), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def kill(self, id: NodeId) -> None:
        """End the process of the server with SIGKILL."""
        process = self._processes.pop(id)
        process.kill()
        process.wait()

    @contextmanager
    def pause(self, id: NodeId) -> Generator[None]:
        """Stop the process of the server for a while. Afterwards, it does not know what the others did in the meantime."""
        self._processes[id].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._processes[id].send_signal(signal.SIGCONT)

    def stop(self) -> None:
        for id in list(self._processes):
            self.kill(id)

    def post(self, id: NodeId, path: str, body: Mapping[str, Any]) -> Any:
        """Send a request to the JSON API of this server. Raises OSError."""
        request = urllib.request.Request(
            f"http://{self.endpoint(id)}/v3/{path}",
            json.dumps(body).encode(),
            {"Content-Type": "application/json"} | ({"Authorization": self.token} if self.token else {}),
        )
        with urllib.request.urlopen(request, timeout=REQUEST_S) as response:
            return json.load(response)

    def log_in(self, name: str, password: str) -> str:
        """Use this user from now on. Returns its token; empty: the login has failed."""
        with suppress(OSError):
            self.token = self.post(1, "auth/authenticate", {"name": name, "password": password})["token"]
        return self.token

    def find_leader(self, *others: NodeId) -> NodeId | None:
        """Return the running server that reports to be the leader, or None. Ignore `others`."""
        for id in self._processes.keys() - set(others):
            with suppress(OSError):
                status = self.post(id, "maintenance/status", {})
                if status.get("leader") == status["header"]["member_id"]:
                    return id
        return None

    def wait_for_leader(self, *others: NodeId) -> NodeId:
        return eventually_in_thread("the servers have a leader", partial(self.find_leader, *others))

    def wait_until_served(self) -> None:
        """Wait until each running server answers a linearizable read."""
        for id in self._processes:
            eventually_in_thread(f"server {id} answers", partial(self._serves, id))

    def _serves(self, id: NodeId) -> bool:
        assert self._processes[id].poll() is None, (self._folder / f"{id}.log").read_text()
        with suppress(OSError):
            return "header" in self.post(id, "kv/range", {"key": "AA=="})
        return False


class Totora(Cluster):
    """Three nodes of `totora serve`, with the command of the guide."""

    def command(self, id: NodeId, data: Path) -> list[str]:
        text = (
            find_command().replace("--id 1", f"--id {id}").replace("--etcd 10.0.0.1", f"--etcd 10.0.0.{id}")
        )
        addresses = {(node, 7000): f"{host}:{port}" for node, (host, port) in self.peers.items()}
        addresses |= {(node, 2379): self.endpoint(node) for node in self.clients}
        text = replace_addresses(text, addresses).replace("/var/lib/totora/data", str(data))
        return [sys.executable, "-m", "totora.cli", *text.split()]


class Etcd(Cluster):
    """Three members of etcd itself. program: its path."""

    def __init__(self, folder: Path, program: str) -> None:
        super().__init__(folder)
        self._program = program

    def command(self, id: NodeId, data: Path) -> list[str]:
        peers = {peer: f"http://{host}:{port}" for peer, (host, port) in self.peers.items()}
        client = f"http://{self.endpoint(id)}"
        return [
            *(self._program, "--name", f"m{id}", "--data-dir", str(data)),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", peers[id], "--initial-advertise-peer-urls", peers[id]),
            *("--initial-cluster", ",".join(f"m{peer}={url}" for peer, url in peers.items())),
        ]


@contextmanager
def running_servers(folder: Path, etcd: str | None = REFERENCE) -> Generator[Cluster]:
    """Run three servers, with their data and logs in `folder`. etcd: its program. None: use totora."""
    cluster = Totora(folder) if etcd is None else Etcd(folder, etcd)
    try:
        for id in cluster.clients:
            cluster.start(id)
        cluster.wait_until_served()
        yield cluster
    finally:
        cluster.stop()
