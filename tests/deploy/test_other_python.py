"""`deploy.sh --pause` gives real nodes another Python, while `pass_time` and a job on the leader keep writing."""

import json
import site
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

from support.waiting import eventually_in_thread
from tests.deploy.running_hosts import RunningHosts
from tests.machinery.marks import needs_linux

pytestmark = [pytest.mark.slow, needs_linux("the loopback addresses and the tools")]

STATE = """
import asyncio, json
from collections.abc import Iterator
from totora import Service

SECOND_NS = 10**9

class Counts:
    def __init__(self):
        self.counts = {"commands": 0, "seconds": 0}

    def apply(self, amount: int) -> None:
        self.counts["commands"] += amount

    def pass_time(self, age_ns: int) -> None:
        self.counts["seconds"] = max(self.counts["seconds"], age_ns // SECOND_NS)

    def next_deadline(self) -> int | None:
        return (self.counts["seconds"] + 1) * SECOND_NS

    def query(self, name: str) -> int:
        return self.counts[name]

    def snapshot(self) -> Iterator[bytes]:
        return iter([json.dumps(self.counts).encode()])

    def restore(self, parts: Iterator[bytes]) -> None:
        self.counts = json.loads(b"".join(parts))

async def count(lead):
    while True:
        await lead.apply(1)
        await asyncio.sleep(0.5)

service = Service(machine=Counts(), leader_task=count)
"""
PRETEND_LATER_PYTHON = (
    "import sys; sys.version = '3.99.0 '; "
    "import totora.state.fingerprint.environment as module; module.python_minor = lambda: 99"
)
"""A line for a `.pth` file. No second Python that totora supports is installed, so the scripts and totora are told of one."""


def give_later_python(release):
    folder = release / ".venv"
    folder.unlink()
    venv.create(folder, symlinks=True)
    packages = Path(sysconfig.get_path("purelib", vars={"base": folder}))
    lines = [f"import site; site.addsitedir({each!r})" for each in site.getsitepackages()]
    (packages / "later.pth").write_text("\n".join([*lines, PRETEND_LATER_PYTHON]))
    program = (Path(sys.prefix) / "bin/totora").read_text().partition("\n")[2]
    (folder / "bin/totora").write_text(f"#!{folder}/bin/python\n{program}")
    (folder / "bin/totora").chmod(0o755)


@pytest.mark.parametrize("has_waiting_node", [False, True])
def test_all_nodes_execute_commands_after_a_deploy_with_a_pause(tmp_path_factory, has_waiting_node):
    def waiting():
        return [
            bool(json.loads(line)["unusable"])
            for line in hosts.totora("status --json --timeout 60").splitlines()
        ]

    def count(name):
        return int(hosts.totora(f"""call --timeout 60 --objects state:service query '"{name}"'"""))

    variables = "SERVICE=state:service\nSERVER=''\nMIGRATE=''\n"
    with RunningHosts(tmp_path_factory.mktemp("hosts"), variables, probe="/") as hosts:
        hosts.expect_no_requests()
        for release in 1, 2:
            hosts.upload(release, {"state.py": STATE})
        for root in hosts.roots.values():
            give_later_python(root / "srv/releases/2")
        hosts.start(1)
        if has_waiting_node:
            hosts.run(
                ". ./common.sh; on 3 'systemctl stop web; ln -sfT /srv/releases/2 /srv/shop; systemctl start web'"
            )
            hosts.run('. ./common.sh; on 3 "$WAIT_UNTIL_LIVE"')
            eventually_in_thread("node 3 waits", lambda: waiting() == [False, False, True])
        assert "add --pause" in hosts.run("./deploy.sh 2", fails=True)
        hosts.run("./deploy.sh 2 --pause")
        for name in "commands", "seconds":
            before = count(name)
            eventually_in_thread(f"the {name} go on", lambda name=name, before=before: count(name) > before)
        hosts.totora("compare --timeout 60")
        assert waiting() == [False] * 3
