"""Follows the tutorial on leases with real servers."""

import json
import re
import signal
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

pytestmark = pytest.mark.slow


class Servers(ExitStack):
    def __init__(self, folder, count):
        super().__init__()
        self.folder, self.processes = folder, {}
        addresses = free_addresses(2 * count)
        self.nodes = {id: addresses[id] for id in range(1, count + 1)}
        self.http = {id: addresses[count + id] for id in self.nodes}

    def start(self, id, source):
        (self.folder / "coordinator.py").write_text(source)
        (line,) = re.findall(rf"TOTORA_ID={id} (.*) &", block(PAGE, "sh", "uvicorn"))
        self.processes[id] = process = Process(
            self.folder / f"out-{id}",
            *line.replace(f"800{id}", str(self.http[id][1])).split(),
            *("--host", self.http[id][0], "--no-access-log"),
            cwd=self.folder,
            TOTORA_ID=str(id),
            TOTORA_NODES=",".join(f"{id}={host}:{port}" for id, (host, port) in self.nodes.items()),
        )
        self.callback(process.end)
        process.says("Uvicorn running")
        return process

    def open(self, id, method, path):
        connection = self.enter_context(closing(HTTPConnection(*self.http[id], timeout=HANG_S)))
        connection.request(method, f"/workers/{path}")
        return self.enter_context(connection.getresponse())

    def expect(self, id, method, worker, answer):
        eventually_in_thread(
            f"{method} {worker} gives {answer}",
            lambda: json.load(self.open(id, method, worker)) == answer,
            every_s=0.2,
        )

    def follow(self, id, worker):
        """Return a function that reads the stream until it shows these shards. It reconnects as a worker would."""

        def lines():
            while True:
                yield from self.open(id, "GET", f"{worker}/shards")

        stream = lines()
        return lambda shards: eventually_in_thread(
            f"{worker} gets {shards}", lambda: next(stream) == f"data: {shards}\n".encode()
        )


def test_leases_survive_the_leader_and_a_second_release(tmp_path):
    first = SOURCE.replace(
        "LEASE_NS = 10 *", "LEASE_NS = 3600 *"
    )  # No lease may end because the machine is slow.
    second = patched(first, block(PAGE, "diff", "Leave")) + block(PAGE, "py", "Leave")
    with Servers(tmp_path, 3) as servers:
        for id in servers.nodes:
            servers.start(id, first)
        servers.expect(1, "PUT", "ann", [0, 1])
        with Client(servers.nodes) as client:
            leader = eventually_in_thread(
                "one leads", lambda: agreed_leader(client.wait(client.statuses), servers.nodes)
            ).id
        one, other = servers.nodes.keys() - {leader}
        bob_gets = servers.follow(one, "bob")
        bob_gets([])
        servers.processes[leader].end()
        servers.expect(other, "PUT", "bob", [2, 3])
        bob_gets([2, 3])

        servers.start(leader, second)
        for id in one, other:
            servers.expect(leader, "DELETE", "ann", {"error": "VersionTooNew"})
            servers.processes[id].program.send_signal(signal.SIGTERM)
            servers.processes[id].program.wait(HANG_S)
            assert "ending the server" not in servers.processes[id].lines
            servers.start(id, second)
        servers.expect(one, "PUT", "eve", [])
        eve_gets = servers.follow(other, "eve")
        eve_gets([])
        servers.expect(leader, "DELETE", "ann", None)
        eve_gets([0, 1])


def test_lease_expires_and_server_ends_with_its_node(tmp_path):
    with Servers(tmp_path, 1) as servers:
        server = servers.start(1, SOURCE)
        servers.expect(1, "PUT", "ann", [0, 1])
        servers.follow(1, "ann")([])
        server.fail_large_writes()
        with suppress(OSError, HTTPException):
            assert any(servers.open(1, "PUT", "x" * 10_000).status != 200 for _ in range(10))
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
