"""The deployment page on three hosts, which are network namespaces with the addresses of the page.

Where namespaces are not permitted, for example without root, the hosts are addresses of the loopback interface.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import TOTORA
from tests.hosts import IDS, Network, done
from tests.pages import ROOT, block

pytestmark = pytest.mark.ci

PAGE: Final = (ROOT / "docs/guide/deployment.md").read_text()
TLS_PAGE: Final = (ROOT / "docs/guide/security.md").read_text()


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

    def find_leader() -> int | None:
        """The only leader, once all nodes have applied the same entries."""
        rows = [line.split() for line in hosts[1].shell(prepare + "totora status").stdout.splitlines()[1:4]]
        is_level = all(len(row) >= 7 for row in rows) and len({row[6] for row in rows}) == 1
        leaders = [int(row[0]) for row in rows if is_level and row[2] == "leader"]
        return leaders[0] if len(leaders) == 1 else None

    with ExitStack() as stack:
        for host in hosts.values():
            stack.callback(host.kill)
            host.start()
        eventually_in_thread("three nodes run", find_leader)
        assert hosts[1].shell(prepare + put).returncode == 0
        for id, host in hosts.items():
            host.stop()
            host.start()
            leader = eventually_in_thread(f"node {id} has caught up", find_leader)
        if network.has_namespaces:
            network.disconnect(leader)
        else:
            hosts[leader].kill()
        (other, _) = (id for id in IDS if id != leader)
        assert hosts[other].shell(prepare + "totora kv get greeting --timeout 45").stdout.strip() == "hello"
