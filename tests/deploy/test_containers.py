"""The steps for Kubernetes, and the commands of its pods, as processes. Each pod has a folder and ports on loopback."""

import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import yaml

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.shell import environment
from tests.deploy.page import DEPLOY, PAGE
from tests.machinery.pages import block, guide, patched
from totora.types import format_address

pytestmark = pytest.mark.ci

STEPS = guide("discovery")
MANIFEST = {each["kind"]: each for each in yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())}
NODE, ADMIN = (MANIFEST[kind]["spec"]["template"]["spec"] for kind in ("StatefulSet", "Deployment"))
KUBECTL = r"""
kubectl() {
    if [ $1 = rollout ]; then until READY; do sleep 0.2; done; return; fi
    local pod=$(grep -oE -m1 'raft-[0-9] |admin ' <<<"$*")
    while [ "$1" != -- ]; do shift; done
    shift
    ADDRESSES
    "${@//\/data\//${pod% }/}"
}
""".replace("READY", shlex.join(ADMIN["containers"][0]["readinessProbe"]["exec"]["command"]))


class Pods:
    def __init__(self, folder):
        self._folder = folder
        addresses = map(format_address, free_addresses(9).values())
        self._nodes, self.http, self._sites = ([next(addresses) for _ in range(3)] for _ in range(3))
        variables = {name: self._here(value) for name, value in MANIFEST["ConfigMap"]["data"].items()}
        self._variables = environment(
            PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}", HOME=str(folder), **variables
        )

    def _here(self, text):
        text = re.sub(r"raft-(\d)\.raft:7000", lambda found: self._nodes[int(found[1])], text)
        return text.replace("/tmp/saved", "saved").replace("/backups", "backups")

    def _start(self, stack, script, **options):
        def end():
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        command = ["bash", "-ec", self._here(script)]
        process = subprocess.Popen(
            command, cwd=self._folder, env=self._variables, start_new_session=True, **options
        )
        stack.enter_context(process)
        stack.callback(end)
        return process

    def run(self, commands):
        names = "; ".join(f'set -- "${{@/raft-{n}?raft:7000/{each}}}"' for n, each in enumerate(self._nodes))
        with ExitStack() as stack:
            script = KUBECTL.replace("ADDRESSES", names) + commands
            process = self._start(stack, script, stdout=subprocess.PIPE, text=True)
            printed, _ = process.communicate(timeout=3 * HANG_S)
        assert process.returncode == 0, printed
        return printed

    def start(self, stack):
        """With new volumes for the nodes. Options replace the hostname and DNS."""
        self.run("rm -rf raft-? saved; mkdir -p raft-{0,1,2} backups")
        self._start(stack, script_of(ADMIN))
        for n, own in enumerate(self._nodes):
            names = f"{','.join(self._nodes)} --id {n + 1} --advertise {own} --bind {own} --settle 1"
            script = script_of(NODE).replace("raft:7000", names).replace("/data/", f"raft-{n}/")
            script = re.sub(r"[\d.]+:8000", self._sites[n], script.replace("0.0.0.0:8080", self.http[n]))
            self._start(stack, script)


def script_of(pod):
    containers = pod.get("initContainers", []) + pod["containers"]
    assert all({"configMapRef": MANIFEST["ConfigMap"]["metadata"]} in each["envFrom"] for each in containers)
    return "\n".join(shlex.join(each["command"] + each.get("args", [])) for each in containers)


def test_site_moves_into_pods_and_is_restored_from_before_its_migration(tmp_path):
    def migrate_and_check():
        assert "Applying sessions" in pods.run(block(STEPS, "sh", "manage.py migrate"))
        for address in pods.http:
            pods.run(f"totora health {address} --wait {2 * HANG_S}")
        assert "Anna" in pods.run("totora sql 'SELECT username FROM auth_user'")

    pods = Pods(tmp_path)
    pods.run("""django-admin startproject shop .; python manage.py migrate auth
        python manage.py createsuperuser --noinput --username Anna --email a@example.com; mv db.sqlite3 final.db""")
    settings, urls = tmp_path / "shop/settings.py", tmp_path / "shop/urls.py"
    settings.write_text(patched(settings.read_text(), block(guide("django"), "diff", "ENGINE")))
    urls.write_text(urls.read_text() + block(PAGE, "py", "settings_dict"))
    with ExitStack() as stack:
        pods.start(stack)
        pods.run(block(STEPS, "sh", "final.db"))
        migrate_and_check()
    pods.run("mv backups/*.backup monday.backup; totora backup --verify monday.backup")
    with ExitStack() as stack:
        pods.start(stack)
        pods.run(block(STEPS, "sh", "monday.backup"))
        migrate_and_check()
