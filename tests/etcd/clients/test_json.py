"""Clients of the JSON API: etcd3gw, tooz, and curl with the commands of etcd's documentation."""

import base64
import json
import subprocess
from pathlib import Path
from typing import Any, Final

import pytest

from support.etcd import Cluster
from support.waiting import HANG_S
from tests.etcd.clients.servers import ENVIRONMENT, find_program

pytestmark = pytest.mark.slow

PROGRAMS: Final = Path(__file__).parent / "programs"


@pytest.mark.parametrize("program", ["with_etcd3gw.py", "with_tooz.py"])
def test_python_clients(program: str, cluster: Cluster) -> None:
    """The programs check the results themselves."""
    python = ENVIRONMENT / "bin/python"
    if not python.exists():
        pytest.fail(f"{ENVIRONMENT} is missing: run tools/setup.sh etcd", pytrace=False)
    for host, port in cluster.clients.values():
        ended = subprocess.run(
            [python, PROGRAMS / program, host, str(port)],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=HANG_S,
            check=False,
        )
        assert ended.returncode == 0, ended.stdout


class Curl:
    """Runs curl against one server, as etcd's documentation does."""

    def __init__(self, endpoint: str) -> None:
        self._command = [find_program("curl", "curl"), "-sS", "-N", "-L", "--max-time", str(HANG_S)]
        self._url = f"http://{endpoint}"

    def post(self, path: str, body: str) -> Any:
        return json.loads(self._run(f"{self._url}/v3/{path}", "-X", "POST", "-d", body))

    def get(self, path: str) -> Any:
        return json.loads(self._run(f"{self._url}/{path}"))

    def start(self, path: str, body: str) -> subprocess.Popen[str]:
        command = [*self._command, f"{self._url}/v3/{path}", "-X", "POST", "-d", body]
        return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)

    def _run(self, *words: str) -> str:
        return subprocess.run([*self._command, *words], capture_output=True, text=True, check=True).stdout


@pytest.fixture
def curl(cluster: Cluster) -> Curl:
    return Curl(cluster.endpoint(cluster.wait_for_leader()))


def test_curl_puts_and_reads(curl: Curl) -> None:
    """The key is foo, and its value is bar."""
    written = curl.post("kv/put", '{"key": "Zm9v", "value": "YmFy"}')
    header = written["header"]
    assert list(written) == ["header"]
    assert set(header) == {"cluster_id", "member_id", "revision", "raft_term"}
    assert all(isinstance(value, str) and int(value) > 0 for value in header.values())
    read = curl.post("kv/range", '{"key": "Zm9v"}')
    assert read["header"] == header
    (pair,) = read["kvs"]
    assert (pair["key"], pair["value"], pair["mod_revision"], read["count"]) == (
        "Zm9v",
        "YmFy",
        header["revision"],
        "1",
    )
    prefix = curl.post("kv/range", '{"key": "Zm9v", "range_end": "Zm9w"}')
    assert prefix["kvs"] == [pair]


def test_curl_executes_a_transaction(curl: Curl) -> None:
    created = curl.post("kv/put", '{"key": "Zm9w", "value": "YmFy"}')["header"]["revision"]
    pair = curl.post("kv/range", '{"key": "Zm9w"}')["kvs"][0]
    assert pair["create_revision"] == created
    request = """{
        "compare":[{"target":"CREATE","key":"Zm9w","createRevision":"REVISION"}],
        "success":[{"requestPut":{"key":"Zm9w","value":"YmF6"}}]
    }"""
    done = curl.post("kv/txn", request.replace("REVISION", created))
    assert done["succeeded"] is True
    assert done["responses"] == [{"response_put": {"header": {"revision": done["header"]["revision"]}}}]


def test_curl_watches_a_key(curl: Curl) -> None:
    with curl.start("watch", '{"create_request": {"key":"d2F0Y2hlZA=="} }') as watching:
        try:
            assert watching.stdout is not None
            created = json.loads(watching.stdout.readline())["result"]
            assert created["created"] is True
            curl.post("kv/put", '{"key": "d2F0Y2hlZA==", "value": "YmFy"}')
            (event,) = json.loads(watching.stdout.readline())["result"]["events"]
        finally:
            watching.kill()
    assert base64.b64decode(event["kv"]["key"]) == b"watched"
    assert base64.b64decode(event["kv"]["value"]) == b"bar"
    assert "type" not in event, "PUT is the default"


def test_curl_asks_for_version_and_health(curl: Curl) -> None:
    version = curl.get("version")
    assert version.keys() >= {"etcdserver", "etcdcluster"}
    assert version["etcdserver"].startswith("3.")
    assert curl.get("health")["health"] == "true"


def test_curl_gets_the_text_of_an_error(curl: Curl) -> None:
    refused = curl.post("kv/range", '{"key": "Zm9v", "revision": "1000000"}')
    assert refused["message"] == "etcdserver: mvcc: required revision is a future revision"
    assert refused["code"] == 11
