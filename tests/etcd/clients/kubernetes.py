"""Runs the control plane of Kubernetes, with the servers of a test in place of etcd."""

import json
import shutil
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from support.etcd import Cluster
from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from support.web import closing_http_errors

__all__ = ["POLL_S", "Answer", "ControlPlane", "find_programs", "is_installed"]

NAMES: Final = ("kube-apiserver", "kube-controller-manager", "kubeadm", "kubectl")

PROGRAMS: Final = Path(__file__).parents[3] / "build/kubernetes/bin"
"""Where `tools/setup.sh etcd` installs the programs. Others are found in PATH."""

POLL_S: Final = 0.25
TOKEN: Final = "token-of-the-test"
CONTROLLERS: Final = "deployment,replicaset,namespace,serviceaccount,garbage-collector"


def find_programs() -> dict[str, str]:
    """The paths of the programs that are installed, by name."""
    paths = {name: shutil.which(name, path=str(PROGRAMS)) or shutil.which(name) for name in NAMES}
    return {name: path for name, path in paths.items() if path is not None}


def is_installed() -> bool:
    """Whether all programs are there. `tools/setup.sh etcd` reports if they are not."""
    return len(find_programs()) == len(NAMES)


class Answer(NamedTuple):
    """An answer of kube-apiserver. content: a decoded JSON object."""

    status: int
    content: dict[str, Any]


class ControlPlane:
    """kube-apiserver and kube-controller-manager. No program runs the containers, so pods only exist as objects.

    client_files: the CA, the certificate and the key for the connections to the cluster. Empty: it has no TLS.
    """

    def __init__(self, cluster: Cluster, client_files: Sequence[Path], folder: Path) -> None:
        self._folder = folder
        self._programs = find_programs()
        ((host, port),) = free_addresses(1).values()
        self._url = f"https://{host}:{port}"
        self._key, self._tokens = folder / "accounts.pem", folder / "tokens.csv"
        subprocess.run(["openssl", "genrsa", "-out", self._key, "2048"], check=True, capture_output=True)
        self._tokens.write_text(f'{TOKEN},test,1,"system:masters"\n')
        self._certificate = folder / "certificates/apiserver.crt"
        self._configuration = folder / "kubeconfig"
        self._configuration.write_text(json.dumps(self._client_configuration()))
        self._options = [
            f"--etcd-servers={','.join(f'{cluster.scheme}://{cluster.endpoint(id)}' for id in cluster.clients)}",
            *(
                f"--etcd-{kind}file={file}"
                for kind, file in zip(("ca", "cert", "key"), client_files, strict=bool(client_files))
            ),
            "--etcd-compaction-interval=5s",  # Shorter ones could end watches while there is no leader.
            f"--bind-address={host}",
            f"--advertise-address={host}",
            f"--secure-port={port}",
            f"--cert-dir={self._certificate.parent}",
            f"--token-auth-file={self._tokens}",
            "--authorization-mode=RBAC",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={self._key}",
            f"--service-account-signing-key-file={self._key}",
        ]

    def _client_configuration(self) -> dict[str, Any]:
        server = {"server": self._url, "certificate-authority": str(self._certificate)}
        return {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }

    # -- processes

    @contextmanager
    def running(self) -> Generator[None]:
        """Run kube-apiserver, which is ready when the block begins, and kill it afterwards."""
        with self._process("kube-apiserver", self._options) as process:
            eventually_in_thread(
                "kube-apiserver is ready", lambda: self._is_ready(process), 3 * HANG_S, POLL_S
            )
            yield

    @contextmanager
    def controllers(self, names: str = CONTROLLERS) -> Generator[None]:
        """Run kube-controller-manager, which for example creates pods for deployments, and kill it afterwards."""
        options = [
            f"--kubeconfig={self._configuration}",
            f"--service-account-private-key-file={self._key}",
            f"--controllers={','.join(f'{name}-controller' for name in names.split(','))}",
            "--leader-elect=false",  # After a kill, the next process would wait for the end of a lease.
            "--secure-port=0",
        ]
        with self._process("kube-controller-manager", options):
            yield

    @contextmanager
    def _process(self, name: str, options: list[str]) -> Generator[subprocess.Popen[bytes]]:
        with (
            open(self._folder / f"{name}.log", "ab") as log,
            subprocess.Popen(
                [self._programs[name], *options], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            ) as process,
        ):
            try:
                yield process
            finally:
                process.kill()

    def _is_ready(self, process: subprocess.Popen[bytes]) -> bool:
        assert process.poll() is None, (self._folder / "kube-apiserver.log").read_text()[-10_000:]
        with suppress(OSError), closing_http_errors(), self._open("GET", "/readyz"):
            return True
        return False

    # -- requests

    @property
    def kubectl_command(self) -> list[str]:
        return [
            self._programs["kubectl"],
            f"--kubeconfig={self._configuration}",
            f"--cache-dir={self._folder}",
        ]

    def kubectl(self, *words: str, stdin: object = None, code: int = 0) -> str:
        """Return what a command prints. stdin: an object that it gets as JSON. code: the expected exit code."""
        ended = subprocess.run(
            [*self.kubectl_command, *words],
            input=json.dumps(stdin),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=3 * HANG_S,
            check=False,
        )
        assert ended.returncode == code, f"kubectl {' '.join(words)}: {ended.stdout}"
        return ended.stdout

    def _open(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> Any:
        """Send a request. Raises OSError, also for an answer with an error."""
        request = urllib.request.Request(
            self._url + path,
            None if body is None else json.dumps(body).encode(),
            {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"},
            method=method,
        )
        context = ssl.create_default_context(cafile=self._certificate)
        return urllib.request.urlopen(request, timeout=HANG_S, context=context)

    def ask(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> Answer:
        """Send a request, and return the answer."""
        try:
            with self._open(method, path, body) as response:
                return Answer(response.status, json.load(response))
        except urllib.error.HTTPError as error:
            with error:
                return Answer(error.code, json.load(error))

    def read(self, path: str) -> str:
        """Return a text, for example the metrics."""
        with self._open("GET", path) as response:
            text: bytes = response.read()
            return text.decode()

    def watch(self, path: str) -> Iterator[dict[str, Any]]:
        """Return the changes of a collection, which are JSON objects. It ends with the process of kube-apiserver."""
        with self._open("GET", f"{path}&watch=1&timeoutSeconds={2 * HANG_S:.0f}") as response:
            for line in response:
                yield json.loads(line)

    def create(self, path: str, name: str) -> bool:
        """Create a config map. Returns whether kube-apiserver has acknowledged it."""
        with suppress(OSError):
            return self.ask("POST", path, {"metadata": {"name": name}}).status == 201
        return False
