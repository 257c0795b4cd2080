"""The web guide, from an empty Django project to three hosts with TLS, a leader kill and a rolling release."""

import json
import os
import signal
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import environment
from tests.frameworks.recipe import COUNTING_STATE, COUNTING_URLS, PAGE, PATH
from tests.machinery.hosts import IDS, NODES, Network, copying_to_hosts, variables_of
from tests.machinery.pages import block, with_free_ports

pytestmark = pytest.mark.slow

STATE = COUNTING_STATE.replace("import Page, Service,", "import Page, Service, Settings,").replace(
    "bookings, customers)", f"bookings, customers, settings=Settings(request_timeout_s={HANG_S}))"
)
NEW_STATE = STATE.replace(
    "\nvisits =",
    """
    @command(since=2)
    def double(self) -> int:
        self.count *= 2
        return self.count

visits =""",
)
NEW_URLS = (
    COUNTING_URLS + 'urlpatterns += [path("double", lambda request: HttpResponse(visits.double.wait()))]'
)


def write_code(folder, state, urls):
    (folder / "shop/state.py").write_text(state)
    (folder / "shop/urls.py").write_text(urls)


class Host:
    """gunicorn listens on a Unix socket here, which the test reaches from outside the network namespace."""

    def __init__(self, id, network, nodes):
        self.folder = Path(f"host-{id}")
        node = f"totora run shop.state:service --json --id {id} --data data"
        server = "gunicorn shop.wsgi -w 1 --bind unix:http --timeout 0"
        script = f"{variables_of(id, network.address(nodes))}exec {node} -- {server}"
        self.command = [*network.enter(id), "bash", "-c", script]

    def start(self):
        env = environment(PATH=PATH, HOME=str(self.folder.absolute()))
        with (self.folder / "events").open("wb") as events:
            self.process = subprocess.Popen(
                self.command, cwd=self.folder, env=env, stdout=events, start_new_session=True
            )

    def kill(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def events(self):
        return [json.loads(line) for line in (self.folder / "events").read_text().split("\n")[:-1]]

    def last_term_as_leader(self):
        return max((each["term"] for each in self.events() if each["event"] == "became_leader"), default=0)

    def get(self, path="/visit"):
        with closing(HTTPConnection("localhost")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(2 * HANG_S)
            connection.sock.connect(str(self.folder / "http"))
            connection.request("GET", path)
            with connection.getresponse() as response:
                return response.status, response.read()

    def visit(self):
        status, body = self.get()
        assert status == 200, body[:2_000]
        return int(body)

    def first_visit(self):
        def attempt():
            assert self.process.poll() is None
            try:
                return self.visit()
            except FileNotFoundError, ConnectionRefusedError:
                return None

        return eventually_in_thread("the server answers", attempt)


@contextmanager
def traffic(hosts, counts):
    """Send requests to these hosts during the block. None may fail."""
    ended = threading.Event()

    def send(host):
        while not ended.is_set():
            counts.append(host.visit())
            ended.wait(0.1)

    with ThreadPoolExecutor(len(hosts)) as pool:
        futures = [pool.submit(send, host) for host in hosts]
        try:
            yield
        finally:
            ended.set()
        for future in futures:
            future.result()


def test_no_request_fails_on_hosts_that_stay_up(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    _install, create = block(PAGE, "sh", "startproject").split("\n", 1)
    subprocess.run(["bash", "-e", "-c", create], env=environment(PATH=PATH), check=True)
    write_code(tmp_path, STATE, COUNTING_URLS)
    (tmp_path / "worker.py").write_text(block(PAGE, "py", "# worker.py"))
    script = copying_to_hosts("shop *.py")
    subprocess.run(["bash", "-e", "-c", script], env=environment(PATH=PATH), check=True)
    nodes = with_free_ports(NODES)
    with ExitStack() as stack:
        network = Network()
        stack.callback(network.remove)
        hosts = {Host(id, network, nodes) for id in IDS}
        for host in hosts:
            host.start()
            stack.callback(host.kill)
        counts = [host.first_visit() for host in hosts]

        leader = max(hosts, key=Host.last_term_as_leader)
        with traffic(hosts - {leader}, counts):
            leader.kill()
            counts.extend([host.visit() for host in hosts - {leader}])
            leader.start()
            counts.append(leader.first_visit())

        for host in sorted(hosts, key=Host.last_term_as_leader, reverse=True):
            with traffic(hosts - {host}, counts):
                host.process.terminate()
                assert host.process.wait(2 * HANG_S) == 0
                write_code(host.folder, NEW_STATE, NEW_URLS)
                host.start()
                counts.append(host.first_visit())

        assert sorted(counts) == list(range(1, len(counts) + 1))
        eventually_in_thread("the new command works", lambda: leader.get("/double")[0] == 200, every_s=0.5)
        assert leader.visit() == 2 * len(counts) + 1
