"""`deploy/kubernetes.yaml` and its update script, with the real API server and controllers. The test plays the kubelet."""

import json
import os
import re
import shlex
import subprocess
import threading
from contextlib import contextmanager

import click
import pytest

from support.etcd import Cluster
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import TOTORA
from tests.deploy.manifest import CREATE_CERTIFICATES, CREATE_SECRET, PLAIN, SECRET, STEPS, WITH_TLS
from tests.deploy.page import REFERENCE
from tests.etcd.clients.kubernetes import POLL_S, ControlPlane
from tests.machinery.pages import ROOT, block, guide
from totora.cli.commands.status import status

pytestmark = pytest.mark.slow

PODS = "/api/v1/namespaces/default/pods"
NAMES = "raft-0", "raft-1", "raft-2"

KUBECTL = """#!/bin/sh
# No container runs, so the check in a pod is only recorded. It fails while the file `behind` exists.
[ "$1" = exec ] || exec {kubectl} "$@"
echo "$@" >>checks
[ -e "$2-hangs" ] && exec sleep 600
[ -e behind ] || exit 0
echo "do not stop this node" >&2
exit 1
"""


class Store(Cluster):
    """The storage of the API server."""

    def command(self, id, data):
        nodes = "1={}:{}".format(*self.peers[id])
        return [
            *TOTORA,
            "serve",
            "--id",
            "1",
            "--nodes",
            nodes,
            "--data",
            ":memory:",
            "--etcd",
            self.endpoint(id),
        ]


class Kubelet:
    """Marks the pods as ready, once all three exist, unless they are down or have the image `broken`.

    images: of each pod that it has seen, by its unique ID.
    ready_min: the lowest number of ready pods since the test has set it.
    """

    def __init__(self, control):
        self._control = control
        self.down = set()
        self.ready = set()
        self.images = {}
        self.ready_min = 0

    def _step(self):
        pods = self._control.ask("GET", PODS).content["items"]
        ready = set()
        for pod in pods:
            name = pod["metadata"]["name"]
            image = pod["spec"]["containers"][0]["image"]
            self.images[pod["metadata"]["uid"]] = name, image
            marks = [
                each["status"] for each in pod["status"].get("conditions", ()) if each["type"] == "Ready"
            ]
            is_ready = name not in self.down and image != "broken" and (len(pods) == 3 or marks == ["True"])
            if marks == ["True"]:
                ready.add(name)
            if marks != [str(is_ready)]:
                pod["status"] = {
                    "phase": "Running",
                    "conditions": [{"type": "Ready", "status": str(is_ready)}],
                }
                self._control.ask("PUT", f"{PODS}/{name}/status", pod)
        self.ready = ready
        self.ready_min = min(self.ready_min, len(ready))

    @contextmanager
    def running(self):
        is_over = threading.Event()

        def work():
            while not is_over.wait(POLL_S):
                self._step()

        thread = threading.Thread(target=work)
        thread.start()
        try:
            yield self
        finally:
            is_over.set()
            thread.join()

    def wait_for(self, *ready):
        eventually_in_thread(f"{ready} are ready", lambda: self.ready == set(ready), every_s=POLL_S)

    def pods_with(self, image):
        """The names of the pods that have ever had this image, in the order of their creation."""
        return [name for name, own in list(self.images.values()) if own == image]


def test_update_never_stops_a_second_pod(tmp_path, capfd):
    manifest = (ROOT / "deploy/kubernetes.yaml").read_text()
    (tmp_path / "deploy").mkdir()
    (tmp_path / "deploy/kubernetes-update.sh").symlink_to(ROOT / "deploy/kubernetes-update.sh")

    of_0_6_0 = subprocess.check_output(["git", "show", "fb31886:deploy/kubernetes.yaml"], cwd=ROOT, text=True)
    checks = tmp_path / "checks"

    def release(image, wait_s, text=manifest):
        """Follow the guide. Returns whether that succeeds."""
        (tmp_path / "deploy/kubernetes.yaml").write_text(text.replace("your/totora", image))
        commands = block(guide("discovery"), "sh", "kubernetes-update.sh")
        variables = os.environ | {
            "PATH": f"{tmp_path}:{os.environ['PATH']}",
            "WAIT_S": f"{wait_s:.0f}",
            "EXEC_S": "2",
        }
        ended = subprocess.run(["sh", "-ec", commands], cwd=tmp_path, env=variables, check=False)
        return ended.returncode == 0

    with Store(tmp_path, 1) as store:
        control = ControlPlane(store, (), tmp_path)
        (tmp_path / "kubectl").write_text(KUBECTL.format(kubectl=shlex.join(control.kubectl_command)))
        (tmp_path / "kubectl").chmod(0o755)
        with (
            control.running(),
            control.controllers("statefulset,disruption,serviceaccount"),
            Kubelet(control).running() as kubelet,
        ):
            assert not release("released", HANG_S, of_0_6_0)
            assert "has the updateStrategy RollingUpdate" in capfd.readouterr().err
            kubelet.wait_for(*NAMES)

            (tmp_path / "raft-0-hangs").touch()
            assert release("first", HANG_S)
            assert kubelet.pods_with("first") == list(NAMES)
            (tmp_path / "raft-0-hangs").unlink()
            kubelet.wait_for(*NAMES)
            kubelet.ready_min = 3

            (tmp_path / "behind").touch()
            assert not release("second", 1)
            assert kubelet.pods_with("second") == []
            (tmp_path / "behind").unlink()

            kubelet.down = {"raft-0"}
            kubelet.wait_for("raft-1", "raft-2")
            checks.unlink()
            assert not release("second", 3)
            assert checks.read_text().startswith("exec raft-1 "), "a pod that is ready is asked first"
            assert set(kubelet.pods_with("second")) <= {"raft-0"}
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "raft-2"}}
            assert control.ask("POST", f"{PODS}/raft-2/eviction", eviction).status == 429, "a drain waits too"

            kubelet.down = set()
            kubelet.wait_for(*NAMES)
            assert not release("broken", 5)
            assert kubelet.pods_with("broken") == ["raft-0"]

            assert release("third", HANG_S)
            assert kubelet.pods_with("third") == list(NAMES)
            assert kubelet.ready_min == 2

            control.kubectl("delete", "pods", "--all", "--wait=false")
            eventually_in_thread("all pods return", lambda: len(kubelet.pods_with("third")) == 6)
            kubelet.wait_for(*NAMES)

    last_check = checks.read_text().splitlines()[-1]
    with click.Context(status) as context:
        status.parse_args(context, last_check.partition(" -- totora status ")[2].split())
    assert context.params["stopping"] == 3
    assert context.params["nodes"][3] == ("raft-2.raft", 7000)


def test_manifest_applies_over_that_of_0_12_0_in_a_restricted_namespace(tmp_path):
    """It also runs the manual's other commands of kubectl that need no container."""

    def run(commands, stdin=""):
        kubectl = f'kubectl() {{ {shlex.join(control.kubectl_command)} "$@"; }}\n'
        command = ["bash", "-eo", "pipefail", "-c", kubectl + commands]
        return subprocess.check_output(command, cwd=tmp_path, input=stdin, text=True, timeout=3 * HANG_S)

    def pod_ids():
        return {pod["metadata"]["uid"] for pod in control.ask("GET", PODS).content["items"]}

    def revision():
        path = "/apis/apps/v1/namespaces/default/statefulsets/raft"
        return control.ask("GET", path).content["status"]["updateRevision"]

    released = subprocess.check_output(["git", "show", "c2ecdf7:deploy/kubernetes.yaml"], cwd=ROOT, text=True)
    storage = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "example.com/disks",
        "allowVolumeExpansion": True,
    }
    apply = "kubectl apply --warnings-as-errors -f -"
    with Store(tmp_path, 1) as store:
        control = ControlPlane(store, (), tmp_path)
        with control.running():
            run(apply, json.dumps(storage))
            run("kubectl label namespace default pod-security.kubernetes.io/{enforce,warn}=restricted")
            assert "would violate PodSecurity" in run("kubectl apply -f - 2>&1", released)
            run(apply, PLAIN)
            with control.controllers("statefulset,deployment,replicaset,serviceaccount"):
                eventually_in_thread("all pods are admitted", lambda: len(pod_ids()) == 4, every_s=POLL_S)

                run(CREATE_CERTIFICATES.replace("totora", shlex.join(TOTORA)))
                run(CREATE_SECRET * 2)  # A renewal repeats it.
                secret = control.ask("GET", "/api/v1/namespaces/default/secrets/raft-certs").content
                assert secret["data"].keys() == SECRET.keys()
                plain, before = pod_ids(), revision()
                run(apply, WITH_TLS)
                eventually_in_thread("the change is seen", lambda: revision() != before, every_s=POLL_S)
                run(re.search("`(kubectl delete pods .*?)`", STEPS)[1])
                eventually_in_thread("all are replaced", lambda: len(pod_ids() - plain) == 4, every_s=POLL_S)

                before = revision()
                run(block(STEPS, "sh", "rollout restart"))
                eventually_in_thread("the pods are outdated", lambda: revision() != before, every_s=POLL_S)

            assert "Forbidden" in run(f"! {apply} 2>&1", WITH_TLS.replace("storage: 1Gi", "storage: 20Gi"))
            run(
                """kubectl patch pvc data-raft-{0,1,2} --subresource status -p '{"status": {"phase": "Bound"}}'"""
            )
            assert run(block(REFERENCE, "sh", "patch pvc")).count(" patched\n") == 3
