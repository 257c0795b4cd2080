"""Tests `totora serve` with the data, routes and metrics of each release, and in a cluster with that release."""

import base64
import json
import os
import random
import re
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import totora
from tests.etcd.snapshot_files import exported, random_store
from tests.programs import Program
from tests.released.release import HERE, RELEASES, data, programs, python
from totora.etcd.server.methods import BY_GRPC_PATH
from totora.types import format_address

EVERY_KEY = {"key": "AA==", "range_end": "AA=="}


@pytest.fixture(params=[*(pytest.param(name, marks=pytest.mark.ci) for name in RELEASES[1:-1]), RELEASES[-1]])
def release(request):
    """The first release has no server for etcd's API."""
    return request.param


def request(address, path, body=None, token=None):
    """Return the status and the body of the response. Status 0: there was none."""
    content = None if body is None else json.dumps(body).encode()
    headers = {"Authorization": token} if token else {}
    try:
        with urllib.request.urlopen(
            urllib.request.Request(f"http://{address}{path}", content, headers), timeout=HANG_S
        ) as response:
            return response.status, response.readline() if path.endswith("/watch") else response.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read()
    except OSError:
        return 0, b""


class Servers(ExitStack):
    """Processes of `totora serve`."""

    def __init__(self, folder, count):
        super().__init__()
        addresses = map(format_address, free_addresses(3 * count).values())
        own, self.etcd, self.http = ({id: next(addresses) for id in range(1, count + 1)} for _ in range(3))
        self.nodes = ",".join(f"{id}={address}" for id, address in own.items())
        self._folder, self._running = folder, {}

    def start(self, id, source=None):
        """Start or restart a node. source: the package of a release. None: the current package."""
        if id in self._running:
            self._running[id].terminate()
            self._running[id].wait()
        words = [
            "-m",
            "totora.cli",
            "serve",
            "--id",
            str(id),
            "--nodes",
            self.nodes,
            "--data",
            str(self._folder / str(id)),
        ]
        words += ["--etcd", self.etcd[id], "--http", self.http[id]]
        environment = os.environ | ({"PYTHONPATH": str(source)} if source else {})
        self._running[id] = self.enter_context(Program(words, environment, stderr=sys.__stderr__))
        self.callback(self._running[id].kill)

    def wait(self):
        for address in self.etcd.values():
            eventually_in_thread(
                "it is healthy", lambda address=address: request(address, "/health")[0] == 200
            )

    def call(self, path, *, id=1, token=None, **body):
        status, content = request(self.etcd[id], f"/v3/{path}", body, token)
        assert status == 200, content
        answer = json.loads(content)
        return answer | {"header": answer["header"].get("revision")}

    def enable_users(self):
        self.call("auth/user/add", name="root", password="secret")
        self.call("auth/user/grant", user="root", role="root")
        self.call("auth/enable")

    def log_in(self, id):
        return self.call("auth/authenticate", id=id, name="root", password="secret")["token"]

    def metrics(self):
        """The name of each series of any node, with the names of its labels."""
        lines = [
            line
            for address in self.http.values()
            for line in request(address, "/metrics")[1].decode().splitlines()
        ]
        return {
            re.sub(r'="[^"]*"', "", line).split()[0] for line in lines if line and not line.startswith("#")
        }


def b64(text):
    return base64.b64encode(text.encode()).decode()


def test_served_directory_is_intact(release, tmp_path):
    data(tmp_path, release, "served")
    (tmp_path / "served").rename(tmp_path / "1")
    with Servers(tmp_path, 1) as servers:
        for _ in range(2):  # The second start reads what this release has written.
            servers.start(1)
            servers.wait()
            assert json.loads((HERE / release / "served.json").read_text()) == {
                "range": servers.call("kv/range", **EVERY_KEY),
                "range at revision 60": servers.call("kv/range", revision=60, **EVERY_KEY),
                "leases": servers.call("lease/leases"),
                "user": servers.call("auth/user/get", name="app"),
                "role": servers.call("auth/role/get", role="reader"),
                "totora kv": [
                    totora("kv", "get", key, "--nodes", servers.nodes).out for key in ("before", "after")
                ],
            }
        servers.enable_users()
        token = servers.call("auth/authenticate", name="app", password="example")["token"]
        assert servers.call("kv/range", key=b64("k/0"), token=token)["count"] == "1"


def test_routes_and_metrics_still_exist(release, tmp_path):
    old = json.loads((HERE / release / "http.json").read_text())
    assert set(old["grpc"]) <= set(BY_GRPC_PATH)
    with Servers(tmp_path, 2) as servers:
        servers.start(1)
        servers.start(2)
        servers.wait()
        eventually_in_thread("all metrics exist", lambda: set(old["metrics"]) <= servers.metrics())
        assert set(old["status"]) <= set(json.loads(request(servers.http[1], "/status")[1]))
        for address, paths in ((servers.http[1], old["monitoring"]), (servers.etcd[1], old["probes"])):
            assert [path for path in paths if request(address, path)[0] not in (200, 503)] == []
        assert request(servers.etcd[1], "/v3/unknown", [])[0] == 404
        # Each route refuses this body as invalid, so that nothing changes.
        assert [path for path in old["gateway"] if request(servers.etcd[1], path, [])[0] in (0, 404)] == []


@pytest.mark.ci
def test_rolling_upgrade_keeps_keys_and_users(release, tmp_path):
    """One node goes back before the last one is upgraded. After each step, every member has all keys."""
    old = programs(tmp_path / "released", release) / "src"
    with Servers(tmp_path, 3) as servers:
        for id in (1, 2, 3):
            servers.start(id, old)
        servers.wait()
        servers.call("lease/grant", ID=7, TTL=3_600)
        servers.enable_users()
        for step, (id, source) in enumerate([(1, None), (2, None), (2, old), (2, None), (3, None)], start=1):
            servers.start(id, source)
            servers.wait()
            if id == 3:  # The last upgrade ends the tokens of 23565f5, which have three parts.
                eventually_in_thread("tokens have the new form", lambda: servers.log_in(3).count(".") == 3)
            token = servers.log_in(id)
            servers.call("kv/put", id=id, token=token, key=b64(f"step {step}"), lease=7)
            ranges = [servers.call("kv/range", id=each, token=token, **EVERY_KEY) for each in (1, 2, 3)]
            assert ranges == [ranges[0]] * 3
            assert ranges[0]["count"] == str(step)
        for address in servers.http.values():
            eventually_in_thread("it is ready", lambda address=address: request(address, "/readyz")[0] == 200)


@pytest.mark.ci
def test_members_of_two_releases_restore_one_snapshot_of_etcd(tmp_path):
    """They form one cluster, although each starts with the directory that the other release has written."""
    old, store = programs(tmp_path / "released", "3341ce1") / "src", random_store(random.Random(1), 50)
    (tmp_path / "etcd.db").write_bytes(exported(store))
    with Servers(tmp_path, 2) as servers:
        for id, writer, server in ((1, old, None), (2, None, old)):
            words = "restore", "etcd.db", f"--data={id}", f"--id={id}", f"--nodes={servers.nodes}", "--write"
            python("-m", "totora.cli", *words, cwd=tmp_path, source=writer)
            servers.start(id, server)
        servers.wait()
        assert servers.call("kv/put", key=b64("new"))["header"] == str(store.revision + 1)
        assert servers.call("kv/range", **EVERY_KEY) == servers.call("kv/range", id=2, **EVERY_KEY)


PROGRAM = """
import asyncio, logging, sys
from totora import ConfigurationError, Node
from totora.etcd import Etcd

logging.lastResort.addFilter(lambda record: not getattr(record, "event", "").startswith("slow"))

async def main(port, *keys):
    async with Node(1, {1: ("127.0.0.1", int(port))}, objects=[kv := Etcd()], data_dir="data") as node:
        await kv.machine.announce(1, "db1", [])
        for key in keys:
            await kv.put(key, "")
        await kv.get("a")
        await node.snapshot()

try:
    asyncio.run(main(*sys.argv[1:]))
except ConfigurationError as error:
    print(error)
"""


@pytest.mark.ci
def test_release_refuses_a_store_that_was_used_with_later_rules(tmp_path):
    """It would execute requests that these rules refuse. An unused store does not prevent going back."""
    old, port = programs(tmp_path / "released", "23565f5") / "src", free_addresses(1)[1][1]
    assert python("-c", PROGRAM, port, cwd=tmp_path) == ""
    assert python("-c", PROGRAM, port, "a", cwd=tmp_path, source=old) == ""
    assert python("-c", PROGRAM, port, "b", cwd=tmp_path) == ""
    assert "upgrade totora here" in python("-c", PROGRAM, port, cwd=tmp_path, source=old)
