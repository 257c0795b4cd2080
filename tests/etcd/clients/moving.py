"""Three members that move between etcd and totora, with the commands of the guide."""

import json
import re
import subprocess
import urllib.request
from abc import abstractmethod
from pathlib import Path
from typing import Any, Final, Literal

from prometheus_client.parser import text_string_to_metric_families

from support.etcd import ETCD, ETCDUTL, Cluster
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import TOTORA
from tests.etcd.clients.etcdctl import Etcdctl
from tests.etcd.clients.guide import replace_addresses
from totora import NodeId

__all__ = ["TUNING", "Moving", "Program", "WithFiles"]

Program = Literal["etcd", "totora"]

PAGE: Final = (
    (Path(__file__).parents[3] / "docs/appendix/guide/move-from-etcd.md").read_text().replace("\\\n", "")
)

TUNING: Final = {"heartbeat-interval": 250, "election-timeout": 2_500}
"""On a slow machine, etcd would otherwise lose its leader."""

_SERVERS: Final = {"etcd": (str(ETCD),), "totora": (*TOTORA, "etcd")}
_RESTORERS: Final = {"etcd": ("etcdutl", (str(ETCDUTL),)), "totora": ("totora", TOTORA)}


class Moving(Cluster):
    """Members whose configuration is the same for both programs, except for the data directory.

    credentials: the options that etcdctl needs.
    """

    def __init__(self, folder: Path, program: Program) -> None:
        assert ETCD.exists(), "etcd is not built: run tools/setup.sh etcd"
        super().__init__(folder)
        self.credentials: list[str] = []
        self._program = program
        self._moves = 0
        self._user: tuple[str, str] | None = None

    @abstractmethod
    def arguments(self, id: NodeId, data: Path) -> list[str]:
        """Return the arguments for etcd."""

    def command(self, id: NodeId, data: Path) -> list[str]:
        return [*_SERVERS[self._program], *self.arguments(id, self._data(id))]

    def _data(self, id: NodeId) -> Path:
        return self._folder / f"data-{self._moves}-{id}"

    def localized(self, text: str, id: NodeId) -> str:
        """Return a text of the guide for this member, with the addresses of this test."""
        text = re.sub(r"(name:? )m1", rf"\1m{id}", text)
        text = re.sub(r"(urls:? +http://10\.0\.0\.)1", rf"\g<1>{id}", text)
        text = re.sub(r"/var/lib/[\w-]+", str(self._data(id)), text)
        addresses = {(each, 2380): f"{host}:{port}" for each, (host, port) in self.peers.items()}
        addresses |= {(each, 2379): self.endpoint(each) for each in self.clients}
        return replace_addresses(text, addresses).replace("http://", f"{self.scheme}://")

    def use_user(self, name: str, password: str) -> None:
        """Send all further requests as this user."""
        self._user, self.token, self.credentials = (name, password), "", [f"--user={name}:{password}"]
        eventually_in_thread("the password is accepted", lambda: self.log_in(name, password))

    def etcdctl(self, *words: str, id: NodeId = 1) -> str:
        return Etcdctl(f"{self.scheme}://{self.endpoint(id)}").run(*words, *self.credentials)

    def move_to(self, program: Program) -> None:
        """Move all members while no client writes, and check that each has the same keys and revisions afterwards."""
        file = self._folder / f"move-{self._moves}.db"
        revision, pairs = self._read(1)
        assert pairs
        self.etcdctl("snapshot", "save", str(file))
        self.stop()
        self._program, self._moves = program, self._moves + 1
        name, restorer = _RESTORERS[program]
        (command,) = re.findall(rf"^ +{name} (.*restore move\.db .*)$", PAGE, re.MULTILINE)
        for id in self.clients:
            words = self.localized(command, id).replace("move.db", str(file)).split()
            ended = subprocess.run([*restorer, *words], capture_output=True, timeout=HANG_S, check=False)
            assert ended.returncode == 0, ended.stderr
        for id in self.clients:
            self.start(id)
        if self._user:
            self.use_user(*self._user)
        self.wait_until_served()
        assert self._read(1, f"--rev={revision}")[1] == pairs
        for id in self.clients:
            latest, remaining = self._read(id)
            # On a slow machine, leases expire during the move. Each deletes its keys in one revision.
            expired = {pair["lease"] for pair in pairs if pair not in remaining}
            assert remaining == [pair for pair in pairs if pair.get("lease") not in expired]
            assert latest == revision + len(expired)

    def _read(self, id: NodeId, *options: str) -> tuple[int, list[dict[str, Any]]]:
        """Return the revision, and all keys with their values, revisions and leases."""
        found = json.loads(self.etcdctl("get", "", "--prefix", "--write-out=json", *options, id=id))
        return found["header"]["revision"], found["kvs"]


class WithFiles(Moving):
    """Members with the configuration file of the guide."""

    def arguments(self, id: NodeId, data: Path) -> list[str]:
        (text,) = re.findall(r"^```yaml\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
        # Patroni waits 3 s for a login. On a busy machine, hashes of the default cost take longer.
        further = TUNING | {"auth-token-ttl": 3_600, "bcrypt-cost": 4, "metrics": "extensive"}
        file = self._folder / f"m{id}.yml"
        file.write_text(self.localized(text, id) + "".join(f"{key}: {further[key]}\n" for key in further))
        return ["--config-file", str(file)]

    def find_series(self) -> set[tuple[str, ...]]:
        """Return the name, type and labels of the series of a member. Only the labels of gRPC have their values."""
        with urllib.request.urlopen(f"http://{self.endpoint(1)}/metrics", timeout=HANG_S) as response:
            families = text_string_to_metric_families(response.read().decode())
        return {
            (
                sample.name,
                family.type,
                *sorted(
                    f"{key}={text if key.startswith('grpc') else ''}" for key, text in sample.labels.items()
                ),
            )
            for family in families
            for sample in family.samples
        }
