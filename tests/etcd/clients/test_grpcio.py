"""A client on gRPC's C library, against `totora serve` with another CA for each of its three ports."""

import ssl
import subprocess
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.shell import running_cluster
from tests.etcd.clients.servers import ENVIRONMENT
from tests.machinery.certificates import Authority

pytestmark = pytest.mark.slow


def read_metrics(address, context):
    with closing(HTTPSConnection(*address, context=context, timeout=HANG_S)) as connection:
        connection.request("GET", "/metrics")
        return connection.getresponse().read().decode()


def test_tls_password_watch_and_lock(tmp_path):
    (host, port), http = free_addresses(2).values()
    cas = {name: Authority(tmp_path / name) for name in ("tls", "etcd", "http")}
    options = [f"--etcd={host}:{port}", f"--http={host}:{http[1]}", "--etcd-quota-bytes=5000000"]
    options += "--etcd-name=db1", "--etcd-advertise=https://db1.example:2379", "--etcd-token-ttl=600"
    options += f"--tls-ca={cas['tls'].file}", f"--http-ca={cas['http'].file}"
    for name, authority in cas.items():
        certificate, key = authority.files("node-1", host)
        options += f"--{name}-cert={certificate}", f"--{name}-key={key}"
    with running_cluster(tmp_path, 1, options, command="serve"):
        program = Path(__file__).parent / "programs/with_grpcio.py"
        subprocess.run(
            [ENVIRONMENT / "bin/python", program, host, str(port), cas["etcd"].file],
            check=True,
            timeout=HANG_S,
        )
        assert "etcd_server_quota_backend_bytes 5000000" in read_metrics(
            http, cas["http"].contexts("prometheus")[1]
        )
        with pytest.raises((ssl.SSLError, ConnectionError)):
            read_metrics(http, cas["http"].without_certificate())
