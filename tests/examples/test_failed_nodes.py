"""Programs that embed a node end when it fails, so that their service manager can start them again."""

import signal
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.examples.process import Process, printed, running

pytestmark = pytest.mark.slow


def test_fastapi_ends_with_its_node(tmp_path):
    def post(text):
        with closing(HTTPConnection(host, port, timeout=HANG_S)) as connection:
            connection.request("POST", f"/views/{text}")
            return connection.getresponse().status

    (host, port), (_, node_port) = free_addresses(2).values()
    words = "uvicorn", "examples.websocket_service:app", "--timeout-graceful-shutdown", "10"
    words += "--host", host, "--port", str(port)
    options = {"TOTORA_ID": "1", "TOTORA_NODES": f"1={host}:{node_port}"}
    options |= {"RAFT_DATA": str(tmp_path), "RAFT_TOKEN": "0" * 64}
    server = Process(tmp_path / "out", *words, "--no-access-log", **options)
    try:
        server.says("Uvicorn running")
        assert post("home") == 200
        server.fail_large_writes()
        with suppress(OSError, HTTPException):
            assert any(post("x" * 10_000) != 200 for _ in range(10))
        assert server.program.wait(HANG_S) == -signal.SIGTERM, server.lines
    finally:
        server.end()


def test_event_log_ends_with_its_node(tmp_path):
    nodes = "1={}:{}".format(*free_addresses(1)[1])
    with running(tmp_path / "out", "examples.event_log", "node", nodes, "1", str(tmp_path / "data")) as node:
        eventually_in_thread("it has a log", lambda: list(tmp_path.glob("data/*.log")))
        printed("examples.event_log", "order", nodes, "pear")
        node.fail_large_writes()
        with running(tmp_path / "order", "examples.event_log", "order", nodes, "x" * 60_000):
            assert node.program.wait(HANG_S) == 1, node.lines
