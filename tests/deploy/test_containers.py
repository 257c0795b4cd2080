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

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.shell import environment
from tests.deploy.manifest import CREATE_CERTIFICATES, MOUNT_SECRET, PLAIN, STEPS, WITH_TLS, Pod
from tests.deploy.page import PAGE, REFERENCE
from tests.machinery.pages import block, guide, patched
from totora.cli.support.exits import MISCONFIGURED
from totora.types import format_address

pytestmark = pytest.mark.slow

KUBECTL = r"""
kubectl() {
    if [ $1 = rollout ]; then until READY; do sleep 0.2; done; return; fi
    local pod=$(grep -oE -m1 'raft-[0-9] |admin ' <<<"$*")
    while [ "$1" != -- ]; do shift; done
    shift
    ADDRESSES
    "${@//\/data\//${pod% }/}"
}
""".replace("READY", shlex.join(Pod(PLAIN, "admin").main["readinessProbe"]["exec"]["command"]))


class Pods:
    def __init__(self, folder, manifest, count=3):
        self._folder, self.manifest = folder, manifest
        addresses = map(format_address, free_addresses(9).values())
        self._nodes, self.http, self._sites = ([next(addresses) for _ in range(count)] for _ in range(3))
        self._variables = environment(
            PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}", HOME=str(folder)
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
            admin = Pod(self.manifest, "admin")
            script = admin.exports(admin.main) + KUBECTL.replace("ADDRESSES", names) + commands
            process = self._start(stack, script, stdout=subprocess.PIPE, text=True)
            printed, _ = process.communicate(timeout=3 * HANG_S)
        assert process.returncode == 0, printed
        return printed

    def start(self, stack):
        """Start all pods, with new volumes for the nodes."""
        self.run("rm -rf raft-? saved; mkdir -p backups")
        self._start(stack, Pod(self.manifest, "admin").script())
        for n in range(3):
            self.start_node(stack, n)

    def start_node(self, stack, n):
        """Start the pod raft-N, and return its process. Options replace the hostname and DNS."""
        (self._folder / f"raft-{n}").mkdir(exist_ok=True)
        own = self._nodes[n]
        found = ",".join(self._nodes[: max(n + 1, self.manifest.count("=raft-"))])
        names = f"{found} --id {n + 1} --advertise {own} --bind {own} --settle 1 --drain 0.1"
        script = Pod(self.manifest, f"raft-{n}").script()
        script = script.replace(" raft:7000", f" {names}").replace("/data/", f"raft-{n}/")
        script = re.sub(r"[\d.]+:8000", self._sites[n], script.replace("0.0.0.0:8080", self.http[n]))
        return self._start(stack, script)

    def wait_until_ready(self):
        for address in self.http:
            self.run(f"totora health {address} --wait {2 * HANG_S}")


def without_site(manifest):
    """The same pods, but they run only their nodes."""
    return re.sub(r", --probe,[^]]*", "", manifest)


def delete(*pods):
    for pod in pods:
        pod.terminate()
    for pod in pods:
        pod.wait(HANG_S)


def test_site_moves_into_pods_and_is_restored_from_before_its_migration(tmp_path):
    def migrate_and_check():
        assert "Applying sessions" in pods.run(block(STEPS, "sh", "manage.py migrate"))
        pods.wait_until_ready()
        assert "Anna" in pods.run("totora sql 'SELECT username FROM auth_user'")

    pods = Pods(tmp_path, WITH_TLS)
    pods.run(f"{CREATE_CERTIFICATES}; {MOUNT_SECRET}")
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
    pods.manifest = PLAIN
    with ExitStack() as stack:
        pods.start(stack)
        pods.run(block(STEPS, "sh", "monday.backup"))
        migrate_and_check()


def test_pods_change_to_tls_and_recover_from_one_volume(tmp_path):
    pods = Pods(tmp_path, without_site(PLAIN))
    pods.run(f"mkdir -p raft-{{0,1,2}}/raft; {CREATE_CERTIFICATES}; {MOUNT_SECRET}")
    with ExitStack() as stack:
        nodes = [pods.start_node(stack, n) for n in range(3)]
        pods.wait_until_ready()
        pods.run("totora sql --write 'CREATE TABLE prices (cents); INSERT INTO prices VALUES (4711)'")
        delete(*nodes)
        pods.manifest = without_site(WITH_TLS)
        nodes = [pods.start_node(stack, n) for n in range(3)]
        pods.wait_until_ready()
        pods.run(
            "until totora status --insecure-plaintext --can-stop 1; do sleep 1; done"
        )  # As the update script asks.
        pods.run("unset ${!TOTORA_TLS_*}; ! totora sql --timeout 2 'SELECT 1'")

        mark, deletion = block(REFERENCE, "sh", "touch /data/stopped").splitlines()
        pods.run(mark)
        assert deletion == "kubectl delete pod raft-0"
        delete(*nodes)
        pods.run("rm -r raft-1 raft-2")
        for n in range(3):
            pods.start_node(stack, n)
        pods.run(f"! totora health {pods.http[0]} --live --wait 3")
        pods.run(block(REFERENCE, "sh", "totora recover"))
        pods.run(block(STEPS, "sh", "monday.backup").partition("monday.backup")[2])
        pods.wait_until_ready()
        assert "4711" in pods.run("totora sql 'SELECT cents FROM prices'")


STATE = """
from totora import Service, SqliteMachine, command

class Shop(SqliteMachine):
    tables = "CREATE TABLE prices (cents INTEGER)"
    {}

    @command
    def clear(self) -> None:
        self.db.execute("DELETE FROM prices")

service = Service(machine=Shop())
"""


def test_former_image_starts_until_finalize(tmp_path):
    def start(image):
        (tmp_path / "state.py").write_text(image)
        return pods.start_node(stack, 0)

    former, new = STATE.format(""), STATE.format('migrations = {2: "ALTER TABLE prices ADD COLUMN tax"}')
    manifest = without_site(PLAIN).replace("totora.django:", "state:").replace('"3"', '"1"')
    pods = Pods(tmp_path, re.sub(",2=raft.*", "", manifest), count=1)
    pods.run("mkdir -p raft-0/raft")
    with ExitStack() as stack:
        for image, is_final in (former, False), (new, False), (former, False), (new, True):
            pod = start(image)
            pods.wait_until_ready()
            pods.run(block(STEPS, "sh", "finalize") if is_final else "totora status")
            delete(pod)
        assert start(former).wait(HANG_S) == MISCONFIGURED


def test_check_passes_once_the_config_map_has_an_added_node(tmp_path):
    manifest = without_site(PLAIN).replace('"3"', '"1"')
    pods = Pods(tmp_path, re.sub(",2=raft.*", "", manifest), count=2)
    pods.run("mkdir -p raft-{0,1}/raft")
    with ExitStack() as stack:
        pods.start_node(stack, 0)
        pods.run(f"totora health {pods.http[0]} --wait {HANG_S}")
        pods.start_node(stack, 1)
        pods.run(f"totora members add 2 raft-1.raft:7000 --timeout {HANG_S}")
        pods.wait_until_ready()
        pods.run("! totora status --check")
        pods.manifest = re.sub(",3=raft.*", "", manifest)
        pods.run("until totora status --check; do sleep 1; done")
