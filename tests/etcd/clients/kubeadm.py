"""Members with the flags and the certificates that kubeadm generates for etcd."""

import json
import os
import ssl
import subprocess
from pathlib import Path

import yaml

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.etcd.clients.kubernetes import find_programs
from tests.etcd.clients.moving import TUNING, Moving, Program
from totora import NodeId

__all__ = ["Kubeadm"]


class Kubeadm(Moving):
    """Three members on this host. They share their certificates, which are also valid for 127.0.0.1.

    client_files: the CA, the certificate and the key that kube-apiserver uses.
    """

    def __init__(self, folder: Path, program: Program) -> None:
        super().__init__(folder, program)
        self._flags = _generate(folder / "kubeadm")
        self._further = {id: list(free_addresses(2).values()) for id in self.clients}
        names = "etcd/ca.crt", "apiserver-etcd-client.crt", "apiserver-etcd-client.key"
        self.client_files = authority, certificate, key = [folder / "kubeadm/pki" / name for name in names]
        self.credentials = [f"--cacert={authority}", f"--cert={certificate}", f"--key={key}"]
        self.tls = ssl.create_default_context(cafile=authority)
        self.tls.load_cert_chain(certificate, key)

    def arguments(self, id: NodeId, data: Path) -> list[str]:
        local, metrics = (f"{host}:{port}" for host, port in self._further[id])
        text = " ".join(self._flags).replace("127.0.0.1:2379", local).replace("127.0.0.1:2381", metrics)
        replacements = {
            "--name=m1": f"--name=m{id}",
            "/var/lib/etcd": str(data),
            "m1=https://10.0.0.1:2380": ",".join(
                f"m{each}=https://{host}:{port}" for each, (host, port) in self.peers.items()
            ),
            "10.0.0.1:2379": self.endpoint(id),
            "10.0.0.1:2380": "{}:{}".format(*self.peers[id]),
        }
        for old, new in replacements.items():
            assert old in text
            text = text.replace(old, new)
        return text.split()


def _generate(folder: Path) -> list[str]:
    """Write the certificates, and return the flags. kubeadm refuses a loopback address, but connects to nothing."""
    folder.mkdir()
    version = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    node = {
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": "10.0.0.1"},
        "nodeRegistration": {"name": "m1", "criSocket": f"unix://{folder}/unused"},
    }
    cluster = {
        "kind": "ClusterConfiguration",
        "kubernetesVersion": "v1.34.0",
        "certificatesDir": str(folder / "pki"),
        "etcd": {"local": {"extraArgs": [{"name": name, "value": str(TUNING[name])} for name in TUNING]}},
    }
    (file := folder / "kubeadm.yaml").write_text(
        "\n---\n".join(json.dumps(version | part) for part in (node, cluster))
    )
    certificates = "etcd-ca", "etcd-server", "etcd-peer", "apiserver-etcd-client"
    for phase in (*(("certs", name) for name in certificates), ("etcd", "local", "--dry-run")):
        subprocess.run(
            [find_programs()["kubeadm"], "init", "phase", *phase, f"--config={file}"],
            env={**os.environ, "KUBEADM_INIT_DRYRUN_DIR": str(folder)},
            timeout=HANG_S,
            check=True,
        )
    (container,) = yaml.safe_load((folder / "etcd.yaml").read_text())["spec"]["containers"]
    return container["command"][1:]
