"""One command starts the key-value server on three nodes, which keep every acknowledged value when the leader is killed."""

import json
import os
import signal
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.examples.process import Process

pytestmark = pytest.mark.slow


def request(port, method, key="", body=None, headers=()):
    """The status and the body. The request is repeated while the node starts or has no leader."""

    def attempt():
        with (
            suppress(ConnectionRefusedError),
            closing(HTTPConnection("127.0.0.1", port, timeout=HANG_S)) as connection,
        ):
            connection.request(method, f"/{key}", body, dict(headers))
            with connection.getresponse() as response:
                return None if response.status == 503 else (response.status, response.read())

    return eventually_in_thread("the node answers", attempt)


def stop(process):
    process.program.send_signal(signal.SIGTERM)
    assert process.program.wait(HANG_S) == 0, process.lines


def test_values_survive_the_kill_of_the_leader(tmp_path):
    free = [port for _, port in free_addresses(6).values()]
    ports = dict(enumerate(free[:3], 1))
    nodes = ",".join(f"{id}=127.0.0.1:{port}" for id, port in enumerate(free[3:], 1))
    words = (
        "examples.key_value_server",
        f"--nodes={nodes}",
        f"--data={tmp_path}",
        "--ports",
        *map(str, free[:3]),
    )
    with ExitStack() as running:
        cluster = Process(tmp_path / "all", *words)
        running.callback(stop, cluster)
        assert request(ports[1], "PUT", "pear", b"ripe\x00") == (200, b"")
        assert request(ports[2], "PUT", "plum", b"") == (200, b"")
        assert request(ports[3], "GET", "plum") == (200, b"")
        for length in ("-1", "many", "9999999"):
            assert request(ports[3], "PUT", "plum", headers={"Content-Length": length})[0] == 400

        leader = eventually_in_thread("a leader", lambda: json.loads(request(ports[1], "GET")[1])["leader"])
        os.kill(int(cluster.says(f"node {leader} is process").split()[-1]), signal.SIGKILL)
        one, two = (port for id, port in ports.items() if id != leader)
        assert request(one, "GET", "pear") == (200, b"ripe\x00")
        assert request(one, "PUT", "fig", b"dry") == (200, b"")
        assert [request(two, "DELETE", "plum")[0] for _ in range(2)] == [200, 404]

        running.callback(stop, Process(tmp_path / "again", *words, f"--id={leader}"))
        assert request(ports[leader], "GET", "fig") == (200, b"dry")
        assert request(ports[leader], "GET", "plum") == (404, b"")
    for port in ports.values():
        with pytest.raises(ConnectionRefusedError):
            HTTPConnection("127.0.0.1", port).connect()


def test_server_ends_with_its_failed_node(tmp_path):
    node, web = (str(port) for _, port in free_addresses(2).values())
    options = "--id=1", f"--nodes=1=127.0.0.1:{node}", f"--data={tmp_path}", "--ports", web, web, web
    server = Process(tmp_path / "out", "examples.key_value_server", *options)
    try:
        assert request(int(web), "PUT", "pear", b"ripe") == (200, b"")
        server.fail_large_writes()
        with closing(HTTPConnection("127.0.0.1", int(web), timeout=HANG_S)) as connection:
            connection.request("PUT", "/plum", b"ripe" * 50_000)
            assert server.program.wait(HANG_S) == 1
        assert any("node 1 has failed" in line for line in server.lines)
    finally:
        server.end()
