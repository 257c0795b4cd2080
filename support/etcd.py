"""Runs servers of etcd's API as separate processes: nodes of totora, or members of etcd itself."""

import json
import ssl
import urllib.request
from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import AbstractContextManager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Self

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import HANG_S, eventually_in_thread
from support.web import closing_http_errors
from totora import Address, NodeId

__all__ = ["ETCD", "ETCDUTL", "GO_CLIENTS", "Cluster", "Etcd"]

GO_CLIENTS: Final = Path(__file__).parents[1] / "build/etcd-clients"
"""The program in `etcd_clients`, which `tools/setup.sh etcd` builds. It includes the load generator."""

ETCD: Final = Path(__file__).parents[1] / "build/etcd/etcd"
ETCDUTL: Final = ETCD.with_name("etcdutl")
"""etcd 3.6 and its tool for files. `tools/setup.sh etcd` builds them too."""

REQUEST_S: Final = 2.0


class Cluster(ABC):
    """Servers that run during a `with` block. Each can be killed and started again.

    clients: the address at which each server accepts clients.
    token: sent with each request of `post`; empty: none.
    start_s: how long a server may take to answer after its start.
    tls: the context for these requests; None: they are not encrypted.
    """

    start_s = HANG_S

    def __init__(self, folder: Path, count: int = 3) -> None:
        addresses = list(free_addresses(2 * count).values())
        self.clients: dict[NodeId, Address] = dict(enumerate(addresses[:count], 1))
        self.peers: dict[NodeId, Address] = dict(enumerate(addresses[count:], 1))
        self.token = ""
        self.tls: ssl.SSLContext | None = None
        self._folder = folder
        self._processes = Processes(folder)

    def __enter__(self) -> Self:
        try:
            for id in self.clients:
                self.start(id)
            self.wait_until_served()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @abstractmethod
    def command(self, id: NodeId, data: Path) -> list[str]:
        """Return the command that runs this server."""

    @property
    def processes(self) -> list[int]:
        """The process IDs of the running servers."""
        return self._processes.pids

    @property
    def scheme(self) -> str:
        return "http" if self.tls is None else "https"

    @property
    def endpoints(self) -> str:
        """The addresses of all servers, as etcd's clients expect them."""
        return ",".join(map(self.endpoint, self.clients))

    def endpoint(self, id: NodeId) -> str:
        host, port = self.clients[id]
        return f"{host}:{port}"

    def start(self, id: NodeId) -> None:
        self._processes.start(id, self.command(id, self._folder / str(id)))

    def kill(self, id: NodeId) -> None:
        self._processes.kill(id)

    def pause(self, id: NodeId) -> AbstractContextManager[None]:
        return self._processes.pause(id)

    def stop(self) -> None:
        self._processes.kill_all()

    def post(self, id: NodeId, path: str, body: Mapping[str, Any], timeout_s: float = REQUEST_S) -> Any:
        """Send a request to the JSON API of this server. Raises OSError."""
        request = urllib.request.Request(
            f"{self.scheme}://{self.endpoint(id)}/v3/{path}",
            json.dumps(body).encode(),
            {"Content-Type": "application/json"} | ({"Authorization": self.token} if self.token else {}),
        )
        with (
            closing_http_errors(),
            urllib.request.urlopen(request, timeout=timeout_s, context=self.tls) as response,
        ):
            return json.load(response)

    def log_in(self, name: str, password: str) -> str:
        """Use this user from now on. Returns its token; empty: the login has failed."""
        with suppress(OSError):
            self.token = self.post(1, "auth/authenticate", {"name": name, "password": password})["token"]
        return self.token

    def find_leader(self, *others: NodeId) -> NodeId | None:
        """Return the running server that reports to be the leader, or None. Ignore `others`."""
        for id in self._processes.running.keys() - set(others):
            with suppress(OSError):
                status = self.post(id, "maintenance/status", {})
                if status.get("leader") == status["header"]["member_id"]:
                    return id
        return None

    def wait_for_leader(self, *others: NodeId) -> NodeId:
        return eventually_in_thread("the servers have a leader", partial(self.find_leader, *others))

    def wait_until_served(self) -> None:
        """Wait until each running server answers a linearizable read."""
        for id in self._processes.running:
            eventually_in_thread(f"server {id} answers", partial(self._serves, id), self.start_s)

    def _serves(self, id: NodeId) -> bool:
        self._processes.assert_running(id)
        with suppress(OSError):
            return "header" in self.post(id, "kv/range", {"key": "AA=="})
        return False


class Etcd(Cluster):
    """Members of etcd itself. program: its path."""

    def __init__(self, folder: Path, program: str, count: int = 3) -> None:
        super().__init__(folder, count)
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
