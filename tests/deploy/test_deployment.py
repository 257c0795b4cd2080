"""The procedures of "Operate" on three hosts, which are network namespaces with the addresses of the pages.

Where namespaces are not permitted, for example without root, the hosts are addresses of the loopback interface.
They have no systemd and no ssh, so only `make test-hosts` runs the scripts that set them up.
"""

import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, chdir
from pathlib import Path
from typing import Final

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import TOTORA, environment
from tests.deploy.page import DEPLOY, FOR_ALL, unit_command
from tests.frameworks.recipe import COUNTING_STATE
from tests.machinery.hosts import IDS, Network, done
from tests.machinery.pages import block, guide

pytestmark = pytest.mark.slow

MEMBERS: Final = guide("members")
RESTART: Final = (DEPLOY / "host/restart-web").read_text()
PREPARE: Final = "".join(re.findall(r"^(?:set -a;|export|\.) .*\n", RESTART, re.MULTILINE))
(CAN_STOP,) = re.findall("totora status --can-stop.*", RESTART)
(OF_NODE,) = re.findall(
    r"<<END\n(.*)^END", (DEPLOY / "host/install.sh").read_text(), re.MULTILINE | re.DOTALL
)
READY: Final = RESTART.splitlines()[-1]
WSGI: Final = """
from shop.state import visits

def application(environ, start_response):
    start_response("200 OK", [])
    return [b"ok" if environ["PATH_INFO"] == "/healthz" else b"%d" % visits.add.wait()]
"""


class Host:
    """Runs the commands of the pages, with its directories within a folder of its own."""

    def __init__(self, id: int, network: Network, root: Path) -> None:
        self._id, self._network, self._root = id, network, root
        self._folder = root / str(id)
        self._service: subprocess.Popen[bytes] | None = None
        (self._folder / "etc/totora").mkdir(parents=True)
        self.project = self._folder / "srv/shop"
        self.project.symlink_to(self.upload(1).parent)
        self.configure(id)

    def upload(self, release: int) -> Path:
        return shutil.copytree(self._root / "shop", self._folder / f"srv/releases/{release}/shop")

    def configure(self, id: int, more: str = "") -> None:
        """Install the certificate and the environment of this node. Later lines override earlier ones."""
        for name in ("ca.pem", f"node-{id}.pem", f"node-{id}.key"):
            shutil.copy(self._root / "certs" / name, self._folder / "etc/totora")
        server = f"gunicorn shop.wsgi --bind unix:{self._folder}/http --bind 127.0.0.1:8000"
        text = (
            f"{FOR_ALL}SERVICE=shop.state:service\nSERVER='{server}'{OF_NODE.replace('$id', str(id))}{more}"
        )
        if not self._network.has_namespaces:
            text += "\nEXTRA_OPTIONS="  # They open a port on all addresses.
        (self._folder / "etc/totora/environment").write_text(self._here(text))

    def start(self, **variables: str) -> None:
        """What systemd does with the unit."""
        if self._service is not None:
            return
        with (self._folder / "journal").open("ab") as journal:
            self._service = subprocess.Popen(
                self._shell(f"exec {unit_command()}"),
                cwd=self.project,
                env=environment(HOME=str(self._folder), **variables),
                stdout=journal,
                stderr=journal,
                start_new_session=True,
            )

    def stop(self) -> None:
        if self._service is not None:
            self._service.terminate()
            self._service.wait(2 * HANG_S)
            self._service = None

    def lose_disk(self) -> None:
        self.stop()
        self.run("rm -r /var/lib/totora/data")

    def run(self, commands: str) -> str:
        """Run one command after the other, and return their output. There is no systemd, and only one user."""
        out = ""
        if_active = r"if systemctl is-active --quiet web; then\n((?: .*\n)+)fi\n"
        commands = re.sub(if_active, "" if self._service is None else r"\1", commands)
        for line in commands.replace("\\\n", "").splitlines():
            if line.startswith("systemctl "):
                if line.split()[1] in ("stop", "restart"):
                    self.stop()
                if line.split()[1] in ("start", "restart", "enable"):
                    self.start()
            elif not line.startswith(("chown ", "#", "set ", "export ")):  # `PREPARE` has the last two.
                ended = self.attempt(line)
                assert ended.returncode == 0, ended.stderr + self.journal()
                out += ended.stdout
        return out

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self._shell(command),
            cwd=self._root,
            env=environment(),
            capture_output=True,
            text=True,
            timeout=2 * HANG_S,
            check=False,
        )

    def visit(self) -> int:
        return int(self.run("totora call --timeout 45 --objects shop.state:service Visits.add"))

    def visit_web_server(self) -> int:
        with (
            socket.socket(socket.AF_UNIX) as connection,
            chdir(self._folder),
        ):  # The whole path may be too long.
            connection.settimeout(HANG_S)
            connection.connect("http")
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            with connection.makefile("rb") as answer:
                return int(answer.read().partition(b"\r\n\r\n")[2])

    def journal(self) -> str:
        return (self._folder / "journal").read_text(errors="replace")

    def voters(self) -> list[int]:
        rows = map(str.split, self.run("totora members list --timeout 45").splitlines())
        return [int(row[0]) for row in rows if row[-1:] == ["voter"]]

    def _shell(self, command: str) -> list[str]:
        return [*self._network.enter(self._id), "bash", "-e", "-c", self._here(PREPARE + command)]

    def _here(self, text: str) -> str:
        """There is no fourth host, so node 4 gets another port of the second one."""
        for path in "/etc/totora", "/var/lib", "/srv/":
            text = text.replace(path, f"{self._folder}{path}")
        text = text.replace("/usr/local/lib/totora", str(DEPLOY / "host"))
        text = text.replace("/opt/totora/bin", str(Path(sys.executable).parent))
        if not self._network.has_namespaces:
            text = text.replace("127.0.0.1", f"10.0.0.{self._id}")
        return self._network.address(text.replace("10.0.0.4:7000", "10.0.0.2:7004"))


@pytest.fixture
def network() -> Iterator[Network]:
    made = Network()
    try:
        yield made
    finally:
        made.remove()


@pytest.fixture
def hosts(network: Network, tmp_path: Path) -> Iterator[dict[int, Host]]:
    """The deployed cluster, after its first visit."""
    assert done([*TOTORA, *block(guide("security"), "sh", "totora certs").split()[1:]], cwd=tmp_path)
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/state.py").write_text(COUNTING_STATE)
    (tmp_path / "shop/settings.py").write_text('TIME_ZONE = "UTC"')
    (tmp_path / "shop/wsgi.py").write_text(WSGI)
    made = {id: Host(id, network, tmp_path) for id in IDS}
    with ExitStack() as stack:
        for host in made.values():
            stack.callback(host.stop)
            host.start(JOIN="")
        for host in made.values():
            host.run(READY)
        assert made[1].visit() == 1
        yield made


def test_documented_three_host_deployment(hosts: dict[int, Host], network: Network) -> None:
    """A rolling restart and the loss of the leader's host lose nothing."""
    for host in hosts.values():
        host.run(RESTART)
    if network.has_namespaces:
        fetch = "import http.client as h; c = h.HTTPConnection('10.0.0.3:8080'); c.request('GET', '/metrics')"
        assert "totora_up 1" in hosts[1].run(f'python -c "{fetch}; print(c.getresponse().read())"')
    (leader,) = eventually_in_thread(
        "there is a leader",
        lambda: re.findall(r"^(\d) +\S+ +leader ", hosts[1].attempt("totora status").stdout, re.MULTILINE),
    )
    if network.has_namespaces:
        network.disconnect(int(leader))
    else:
        hosts[int(leader)].stop()
    assert hosts[int(leader) % 3 + 1].visit() == 2


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        ("import misspelt_module", "its command has failed"),
        (
            "import time; time.sleep(1); raise SystemExit('a secret is missing')",
            "its command runs, but fails",
        ),
    ],
    ids=["gunicorn ends", "only its workers end"],
)
def test_rollout_stops_at_a_release_whose_web_server_cannot_start(hosts, mistake, words):
    def script_for(release):
        return RESTART.replace('"$@"', f"ln -sfT /srv/releases/{release} /srv/shop")

    (hosts[1].upload(2) / "wsgi.py").write_text(f"{mistake}\n{WSGI}")
    with pytest.raises(AssertionError, match=f"totora health: .*{words}"):
        hosts[1].run(script_for(2).replace(READY, f"WAIT_S=30; {READY}"))
    assert [hosts[id].visit_web_server() for id in (2, 3)] == [2, 3]
    assert f"node 1: {words}" in hosts[2].attempt(CAN_STOP).stderr, "the next host must not go on"

    hosts[3].stop()
    assert hosts[2].visit_web_server() == 4, "the broken host still votes"
    assert "node 3: connection refused" in hosts[1].attempt(CAN_STOP).stderr

    hosts[1].stop()
    hosts[1].run(script_for(1))
    assert hosts[1].visit_web_server() == 5, "the script has started the node that restores the majority"


def test_documented_changes_of_members(hosts: dict[int, Host], tmp_path: Path) -> None:
    hosts[2].lose_disk()
    assert done([*TOTORA, "certs", "node-4"], cwd=tmp_path)
    hosts[2].configure(4, "TOTORA_NODES=1=10.0.0.1:7000,3=10.0.0.3:7000,4=10.0.0.4:7000")
    hosts[2].start()
    hosts[2].run(f"{READY} --live")
    for words, voters in (
        ("members replace", [1, 3, 4]),
        ("members remove 4", [1, 3]),
        ("members add 4 10.0.0.4:7000\n", [1, 3, 4]),
        ("members add 4 10.0.0.4:7000 --if-needed", [1, 3, 4]),
    ):
        hosts[1].run(block(MEMBERS, "sh", words))
        assert hosts[1].voters() == voters
    hosts[2].run(READY)
    assert hosts[2].visit() == 2
