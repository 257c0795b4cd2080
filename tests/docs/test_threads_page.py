"""Runs the service of the page on threads as three processes, and takes its quorum away."""

import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.examples.process import Process
from tests.machinery.pages import Terminal, block, guide, write_files

pytestmark = pytest.mark.slow


class Audit:
    """The processes of the service, by their IDs."""

    def __init__(self, folder, stack):
        write_files(folder, "threads")
        self._folder, self._stack, self.processes = folder, stack, {}
        ports = [port for _, port in free_addresses(9).values()]
        self._nodes = ",".join(f"{id}=127.0.0.1:{port}" for id, port in enumerate(ports[:3], 1))
        self.ports, self.monitors = dict(enumerate(ports[3:6], 1)), dict(enumerate(ports[6:], 1))

    def start(self, *ids):
        for id in ids:
            variables = {"TOTORA_ID": id, "PORT": self.ports[id], "MONITOR_PORT": self.monitors[id]}
            self.processes[id] = process = Process(
                self._folder / f"{id}.out",
                "audit",
                cwd=self._folder,
                TOTORA_NODES=self._nodes,
                **{name: str(value) for name, value in variables.items()},
            )
            self._stack.callback(process.end)
        for id in ids:
            succeeded(self.monitors[id], "GET", "/readyz")

    def put(self, id, key, text):
        succeeded(self.ports[id], "PUT", f"/{key}", text)

    def events(self, id):
        return json.loads(succeeded(self.ports[id], "GET", "/"))


def request(port, method, path, body=None):
    with closing(HTTPConnection("127.0.0.1", port, timeout=HANG_S)) as connection:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read()


def succeeded(port, method, path, body=None):
    """Repeat a request until it succeeds, as the page tells clients to."""

    def attempt():
        with suppress(ConnectionRefusedError):
            status, content = request(port, method, path, body)
            assert status in (200, 503, 504), content
            return status == 200 and content
        return None

    return eventually_in_thread(f"{method} {path} succeeds", attempt, every_s=0.1)


def test_service_keeps_each_event_once_through_an_outage_and_ends_properly(tmp_path):
    with ExitStack() as stack, ThreadPoolExecutor(16) as threads:
        audit = Audit(tmp_path, stack)
        audit.start(1, 2, 3)
        events = {f"event-{number}": f"text {number}" for number in range(30)}
        list(threads.map(audit.put, [1, 2, 3] * 10, events, events.values()))
        audit.put(2, "event-0", "a retry")
        assert [audit.events(id) for id in (1, 2, 3)] == [events] * 3

        audit.processes[1].end()
        audit.put(2, "two-nodes", "a")
        audit.processes[2].end()
        writes = [
            threads.submit(request, audit.ports[3], "PUT", f"/late-{number}", "b") for number in range(8)
        ]
        reads = [threads.submit(request, audit.ports[3], "GET", "/") for _ in range(8)]
        assert {each.result()[0] for each in writes} <= {503, 504}
        assert {each.result()[0] for each in reads} == {503}
        assert request(audit.monitors[3], "GET", "/livez")[0] == 200

        audit.start(1, 2)
        for number in range(8):
            audit.put(3, f"late-{number}", "b")
        events |= {"two-nodes": "a"} | {f"late-{number}": "b" for number in range(8)}
        assert [audit.events(id) for id in (1, 2, 3)] == [events] * 3

        audit.processes[1].fail_large_writes()
        audit.put(2, "large", "c" * 100_000)
        assert audit.processes[1].program.wait(HANG_S) == 1
        assert "NodeStopped" in audit.processes[1].lines[-1]
        for id in 2, 3:
            audit.processes[id].program.terminate()
            assert audit.processes[id].program.wait(HANG_S) == 0, audit.processes[id].lines


@pytest.mark.skipif(not shutil.which("curl"), reason="the page uses curl")
def test_commands_of_the_page_work(tmp_path):
    write_files(tmp_path, "threads")
    names = [f"{kind}00{id}" for kind in "789" for id in (1, 2, 3)]
    ports = {name: port for name, (_, port) in zip(names, free_addresses(9).values(), strict=True)}
    commands = re.sub(
        r"\b[789]00\d\b", lambda found: str(ports[found[0]]), block(guide("threads"), "sh", "curl")
    )
    commands = re.sub(r"=([89]00\$id)", r"=${ports[\1]}", commands)
    table = " ".join(f"[{name}]={port}" for name, port in ports.items())
    with Terminal(tmp_path, no_proxy="*") as terminal:
        output = terminal.run(f"ports=({table})\n{commands}")
    assert '{"login-17": "ann logged in"}' in output
    assert "ok\n" in output
