"""Follows the tutorial on leases with real servers."""

import json
import re
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException

import pytest

from support.ports import free_addresses
from support.settling import agreed_leader
from support.waiting import HANG_S, eventually_in_thread
from tests.examples.process import ROOT, Process
from tests.machinery.pages import block, guide, patched
from tests.released.release import python
from totora import Client

PAGE = guide("leases")
SOURCE = (ROOT / "examples" / "coordinator.py").read_text()
LONG_LEASES = SOURCE.replace("LEASE_NS = 10 *", "LEASE_NS = 3600 *")
"""The program with leases that do not end because the host is slow."""

pytestmark = pytest.mark.slow


class Servers(ExitStack):
    def __init__(self, folder, count):
        super().__init__()
        self.folder, self.processes = folder, {}
        addresses = free_addresses(2 * count)
        self.nodes = {id: addresses[id] for id in range(1, count + 1)}
        self.http = {id: addresses[count + id] for id in self.nodes}

    def address(self, id):
        return "{}:{}".format(*self.nodes[id])

    @property
    def listed(self):
        return ",".join(f"{id}={self.address(id)}" for id in self.nodes)

    def passes_check(self):
        command = [sys.executable, "-m", "totora", "status", "--check", "--nodes", self.listed]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def start(self, id, source, **variables):
        (self.folder / "coordinator.py").write_text(source)
        (line,) = re.findall(rf"TOTORA_ID={id} (.*) &", block(PAGE, "sh", "uvicorn"))
        self.processes[id] = process = Process(
            self.folder / f"out-{id}",
            *line.replace(f"800{id}", str(self.http[id][1])).split(),
            *("--host", self.http[id][0], "--no-access-log"),
            cwd=self.folder,
            TOTORA_ID=str(id),
            TOTORA_NODES=self.listed,
            **variables,
        )
        self.callback(process.end)
        process.says("Uvicorn running")
        return process

    def stop(self, id):
        process = self.processes[id]
        process.program.send_signal(signal.SIGTERM)
        process.program.wait(HANG_S)
        assert "ending the server" not in process.lines

    def totora(self, *arguments):
        return python("-m", "totora", *arguments, cwd=self.folder)

    def open(self, id, method, path, headers=()):
        connection = self.enter_context(closing(HTTPConnection(*self.http[id], timeout=HANG_S)))
        connection.request(method, path, headers=dict(headers))
        return self.enter_context(connection.getresponse())

    def expect(self, id, method, path, answer):
        eventually_in_thread(
            f"{method} {path} gives {answer}",
            lambda: json.load(self.open(id, method, f"/workers/{path}")) == answer,
            every_s=0.2,
        )

    def await_ready(self, id):
        eventually_in_thread(
            f"server {id} is ready", lambda: self.open(id, "GET", "/readyz").status == 200, every_s=0.2
        )

    def messages(self, id, position=None):
        """Open the stream, and return an iterator over the fields of its messages."""
        headers = {} if position is None else {"Last-Event-ID": position}
        stream = self.open(id, "GET", "/events", headers)

        def read():
            fields = {}
            for line in stream:
                if line.strip():
                    name, _, value = line.decode().strip().partition(": ")
                    fields[name] = value
                elif "data" in fields:
                    yield fields
                    fields = {}

        return read()


def take(messages, count):
    """Read this many events. Return them as pairs of a shard and a worker, and the last position."""
    events = []
    while len(events) < count:
        message = next(messages)
        events += [(each["shard"], each["worker"]) for each in json.loads(message["data"])]
    return events, message["id"]


def second_release(source):
    return patched(patched(source, block(PAGE, "diff", "class")), block(PAGE, "diff", "@app"))


def test_service_survives_the_leader_and_a_second_release(tmp_path):
    with Servers(tmp_path, 3) as servers:
        for id in servers.nodes:
            servers.start(id, LONG_LEASES)
        for id in servers.nodes:
            servers.await_ready(id)
        with Client(servers.nodes) as client:
            leader = eventually_in_thread(
                "one leads", lambda: agreed_leader(client.wait(client.statuses), servers.nodes)
            ).id
        one, other = servers.nodes.keys() - {leader}
        stream = servers.messages(leader)
        assert take(stream, 4) == ([(shard, None) for shard in range(4)], "0")
        servers.expect(one, "PUT", "ann", [0, 1])
        events, position = take(stream, 2)
        assert events == [(0, "ann"), (1, "ann")]

        servers.processes[leader].end()
        servers.expect(other, "PUT", "bob", [2, 3])
        events, position = take(servers.messages(one, position), 2)
        assert events == [(2, "bob"), (3, "bob")]

        second = second_release(LONG_LEASES)
        servers.start(leader, second)
        for former, id in (leader, one), (one, other):
            servers.await_ready(former)
            eventually_in_thread("the check succeeds", servers.passes_check, every_s=1)
            servers.expect(leader, "DELETE", "ann", {"error": "VersionTooNew"})
            servers.expect(leader, "PUT", "eve?capacity=1", {"error": "VersionTooNew"})
            servers.stop(id)
            servers.start(id, second)
        servers.expect(one, "PUT", "eve?capacity=1", [])
        servers.expect(leader, "DELETE", "ann", None)
        servers.expect(other, "GET", "eve/shards", [0])
        assert take(servers.messages(other, position), 3)[0] == [(0, None), (1, None), (0, "eve")]
        # This query waits in vain, and then returns what its caller knows.
        servers.expect(other, "GET", "eve/shards?known=0", [0])


def test_stream_refuses_old_positions_after_a_restore(tmp_path):
    with Servers(tmp_path, 2) as servers:
        address, added = (servers.address(id) for id in servers.nodes)
        all_nodes, servers.nodes = servers.nodes, {1: servers.nodes[1]}
        servers.start(1, LONG_LEASES)
        servers.expect(1, "PUT", "ann", [0, 1])
        servers.totora("backup", "monday.backup", "--nodes", f"1={address}")
        servers.expect(1, "PUT", "bob", [2, 3])
        servers.stop(1)
        (tmp_path / "data").rename(tmp_path / "old")
        options = "--data", "data/coordinator/1", "--id", "1", "--address", address, "--write"
        servers.totora("restore", "monday.backup", *options)

        servers.nodes = all_nodes
        servers.start(1, LONG_LEASES)
        servers.start(2, LONG_LEASES, JOIN="yes")
        assert servers.open(2, "GET", "/readyz").status == 503, "it was not added yet"
        assert servers.open(1, "GET", "/status").status == 404, "the API shows only the readiness"
        servers.totora("members", "add", "2", added, "--nodes", f"1={address}")
        servers.await_ready(2)
        # Without `skip_numbers`, these two events would get the positions 3 and 4 again.
        servers.expect(2, "PUT", "eve", [2, 3])
        for position in range(6):
            assert list(servers.messages(2, position)) == [{"event": "failed", "data": "UnknownPosition"}]
        assert take(servers.messages(2), 4)[0] == list(enumerate(["ann", "ann", "eve", "eve"]))


def test_second_release_in_the_simulator(tmp_path):
    def run_test(second):
        (tmp_path / "coordinator.py").write_text(second)
        command = [sys.executable, "-B", "-m", "pytest", "-p", "no:cacheprovider", "test_release.py"]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout

    (tmp_path / "former.py").write_text(SOURCE)
    (tmp_path / "test_release.py").write_text(block(PAGE, "py", "test_release"))
    assert "1 passed" in (output := run_test(second_release(SOURCE))), output
    unmarked_edit = second_release(SOURCE).replace("SHARDS_PER_WORKER = 2", "SHARDS_PER_WORKER = 1")
    assert "Divergence" in run_test(unmarked_edit)


def test_lease_expires_and_server_ends_with_its_node(tmp_path):
    with Servers(tmp_path, 1) as servers:
        server = servers.start(1, SOURCE)
        servers.expect(1, "PUT", "ann", [0, 1])
        servers.expect(1, "GET", "ann/shards?known=0&known=1", [])
        server.fail_large_writes()
        with suppress(OSError, HTTPException):
            assert any(servers.open(1, "PUT", "/workers/" + "x" * 10_000).status != 200 for _ in range(10))
        assert server.program.wait(HANG_S) == -signal.SIGTERM, server.lines


def test_server_ends_with_its_job(tmp_path):
    with Servers(tmp_path, 1) as servers:
        server = servers.start(1, SOURCE.replace("found.shard", "1 // 0"))
        with suppress(OSError, HTTPException):
            servers.expect(1, "PUT", "ann", [])
        assert server.program.wait(HANG_S) == -signal.SIGTERM, server.lines
        assert any("ZeroDivisionError" in line for line in server.lines)


def test_simulated_tests_pass(tmp_path):
    options = "-p", "no:cacheprovider", f"--basetemp={tmp_path}"
    assert " passed" in python("-m", "pytest", *options, "examples/test_coordinator.py", cwd=ROOT)
