"""The deployment page on three hosts, which are network namespaces with the addresses of the page.

Where namespaces are not permitted, for example without root, the hosts are addresses of the loopback interface.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import TOTORA
from tests.pages import ROOT

pytestmark = pytest.mark.ci

PAGE: Final = (ROOT / "docs/guide/deployment.md").read_text()
TLS_PAGE: Final = (ROOT / "docs/guide/security.md").read_text()
IDS: Final = (1, 2, 3)


def block(page: str, language: str, word: str) -> str:
    """The code block that contains this word."""
    (found,) = (
        text
        for text in re.findall(rf"^```{language}\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
        if word in text
    )
    return str(found)


def done(command: Sequence[str], cwd: Path | None = None) -> bool:
    """Run a command, and return whether it succeeded."""
    return subprocess.run(command, capture_output=True, check=False, cwd=cwd).returncode == 0


class Network:
    """Three hosts that are connected by a switch."""

    def __init__(self) -> None:
        self._name = f"totora-{os.getpid()}"
        self._made: list[str] = []
        self.has_namespaces = self._connect()
        if not self.has_namespaces:
            self.remove()

    def enter(self, id: int) -> list[str]:
        """The beginning of a command that runs on this host."""
        return ["nsenter", f"--net=/run/netns/{self._name}-{id}"] if self.has_namespaces else []

    def address(self, text: str) -> str:
        return text if self.has_namespaces else text.replace("10.0.0.", "127.77.0.")

    def disconnect(self, id: int) -> None:
        assert done([*self.enter(id), "ip", "link", "set", "eth0", "down"])

    def remove(self) -> None:
        """A namespace takes its interfaces with it."""
        while self._made:
            done(["ip", "netns", "del", self._made.pop()])

    def _connect(self) -> bool:
        switch = f"{self._name}-switch"
        if not (
            self._add(switch)
            and self._ip(switch, "link add switch type bridge")
            and self._up(switch, "switch")
        ):
            return False
        return all(self._attach(id, switch) for id in IDS)

    def _attach(self, id: int, switch: str) -> bool:
        host = f"{self._name}-{id}"
        return (
            self._add(host)
            and self._ip(host, f"link add eth0 type veth peer name port{id} netns {switch}")
            and self._ip(switch, f"link set port{id} master switch")
            and self._ip(host, f"address add 10.0.0.{id}/24 dev eth0")
            and self._up(switch, f"port{id}")
            and self._up(host, "eth0")
            and self._up(host, "lo")
        )

    def _add(self, name: str) -> bool:
        is_added = done(["ip", "netns", "add", name])
        if is_added:
            self._made.append(name)
        return is_added

    def _ip(self, name: str, words: str) -> bool:
        return done(["ip", "-n", name, *words.split()])

    def _up(self, name: str, interface: str) -> bool:
        return self._ip(name, f"link set {interface} up")


class Host:
    """Runs the commands of the page, with its directories within `folder`."""

    def __init__(self, id: int, network: Network, folder: Path, certificates: Path) -> None:
        self._network = network
        self._id = id
        self._folder = folder
        settings = folder / "etc/totora"
        settings.mkdir(parents=True)
        for name in ("ca.pem", f"node-{id}.pem", f"node-{id}.key"):
            (settings / name).write_bytes((certificates / name).read_bytes())
        own = (
            block(PAGE, "sh", "TOTORA_ID=")
            .replace("TOTORA_ID=1", f"TOTORA_ID={id}")
            .replace("node-1", f"node-{id}")
        )
        (settings / "environment").write_text(self._here(own))
        self._service: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """What systemd does with the unit."""
        (command,) = re.findall(r"^ExecStart=(.*)$", block(PAGE, "ini", "ExecStart"), re.MULTILINE)
        variables = dict(
            line.split("=", 1) for line in (self._folder / "etc/totora/environment").read_text().splitlines()
        )
        words = [word.replace("${TOTORA_ID}", variables["TOTORA_ID"]) for word in self._here(command).split()]
        with (self._folder / "journal").open("ab") as journal:
            self._service = subprocess.Popen(
                [*self._network.enter(self._id), *words],
                env={**os.environ, **variables},
                stdout=journal,
                stderr=journal,
            )

    def stop(self) -> None:
        if self._service is not None:
            self._service.terminate()
            assert self._service.wait(HANG_S) == 0, (self._folder / "journal").read_text()
            self._service = None

    def kill(self) -> None:
        if self._service is not None:
            self._service.kill()
            self._service.wait()
            self._service = None

    def shell(self, commands: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*self._network.enter(self._id), "bash", "-e", "-c", self._here(commands)],
            capture_output=True,
            text=True,
            timeout=HANG_S,
            check=False,
        )

    def _here(self, text: str) -> str:
        text = text.replace("/etc/totora", f"{self._folder}/etc/totora").replace(
            "/var/lib", f"{self._folder}/lib"
        )
        return self._network.address(text.replace("/opt/totora/bin", str(Path(sys.executable).parent)))


@pytest.fixture
def network() -> Iterator[Network]:
    made = Network()
    try:
        yield made
    finally:
        made.remove()


def test_documented_three_host_deployment(network: Network, tmp_path: Path) -> None:
    """A rolling restart and the loss of the leader's host lose nothing."""
    certificates = tmp_path / "certs"
    assert done([*TOTORA, *block(TLS_PAGE, "sh", "totora certs").split()[1:]], cwd=tmp_path)
    hosts = {id: Host(id, network, tmp_path / str(id), certificates) for id in IDS}
    prepare, put = block(PAGE, "sh", "totora status").split("totora status\n")

    def applied(id: int) -> dict[int, str]:
        """The role of each node, once all have applied the same entries."""
        rows = [line.split() for line in hosts[id].shell(prepare + "totora status").stdout.splitlines()[1:4]]
        is_level = all(len(row) >= 7 for row in rows) and len({row[6] for row in rows}) == 1
        return {int(row[0]): row[2] for row in rows} if is_level else {}

    with ExitStack() as stack:
        for host in hosts.values():
            stack.callback(host.kill)
            host.start()
        eventually_in_thread("three nodes run", lambda: "leader" in applied(1).values())
        assert hosts[1].shell(prepare + put).returncode == 0
        for id, host in hosts.items():
            host.stop()
            host.start()
            eventually_in_thread(f"node {id} has caught up", lambda: "leader" in applied(1).values())
        (leader,) = (id for id, role in applied(1).items() if role == "leader")
        if network.has_namespaces:
            network.disconnect(leader)
        else:
            hosts[leader].kill()
        (other, _) = (id for id in IDS if id != leader)
        assert hosts[other].shell(prepare + "totora kv get greeting").stdout.strip() == "hello"
