"""Hosts that follow a guide which moves a web service to totora, and a load on them.

The web servers listen on Unix sockets here, which the test reaches from outside the network namespaces.
"""

import json
import os
import signal
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import environment
from tests.frameworks.recipe import PATH
from tests.machinery.hosts import variables_of
from tests.machinery.pages import block


def shell(words, folder="."):
    ended = subprocess.run(
        words,
        cwd=folder,
        env=environment(PATH=PATH),
        capture_output=True,
        text=True,
        timeout=4 * HANG_S,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


class Host:
    """read_path, write_path: of the web service, with a place for an ID or a text."""

    def __init__(self, id, network, nodes, page, service, read_path, write_path):
        self.read_path, self.write_path = read_path, write_path
        self.folder, self.page, self.service = Path(f"host-{id}"), page, service
        self.bash = [*network.enter(id), "bash", "-e", "-c"]
        self.variables = variables_of(id, network.address(nodes)) + "export DATABASE_URL=sqlite+totora://\n"

    def run(self, script):
        return shell([*self.bash, self.variables + script], self.folder)

    def follow(self, word):
        return self.run(block(self.page, "sh", word))

    def restore(self, file):
        """Returns the line with the checksum."""
        options = f"--objects {self.service} --data data --id $TOTORA_ID --nodes $TOTORA_NODES --write"
        return self.run(f"totora restore {file} {options}").splitlines()[0]

    def statuses(self):
        return self.run("totora status || true")

    def start(self):
        (self.folder / "http").unlink(missing_ok=True)
        # On a busy machine, uvicorn would replace a worker, which would load the files of the next release.
        server = "uvicorn web:app --workers 2 --uds http --no-access-log --timeout-worker-healthcheck 300"
        command = f"totora run {self.service} --id $TOTORA_ID --data data --join -- {server}"
        self.process = subprocess.Popen(
            [*self.bash, f"{self.variables}exec {command}"],
            cwd=self.folder,
            env=environment(PATH=PATH),
            start_new_session=True,
        )

    def stop(self):
        self.process.terminate()
        assert self.process.wait(2 * HANG_S) == 0

    def kill(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
        eventually_in_thread("its server has ended", lambda: not self.listens())

    def listens(self):
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(self.folder / "http")) == 0

    def request(self, method, path):
        """None: it has failed."""
        with closing(HTTPConnection("localhost")) as connection, suppress(OSError, HTTPException):
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(2 * HANG_S)
            connection.sock.connect(str(self.folder / "http"))
            connection.request(method, path)
            with connection.getresponse() as response:
                return json.load(response) if response.status == 200 else None
        return None

    def wait_for(self, id, text):
        def answer():
            assert self.process.poll() is None
            return self.request("GET", self.read_path.format(id))

        assert eventually_in_thread("the server answers", answer, 2 * HANG_S, every_s=0.2) == text


class Load:
    """notes: the acknowledged texts, with their IDs. unanswered: those that the host `killed` may have stored."""

    def __init__(self, notes):
        self.notes, self.numbers = notes, count()
        self.killed, self.unanswered = None, set()

    def add(self, host):
        text = f"note-{next(self.numbers)}"
        id = host.request("POST", host.write_path.format(text))
        if id is None:
            assert host is self.killed, "a host that stays up answers each request"
            self.unanswered.add(text)
        else:
            self.notes.append((id, text))

    @contextmanager
    def on(self, hosts):
        ended = threading.Event()

        def send(host):
            while not ended.wait(0.05):
                self.add(host)

        with ThreadPoolExecutor(len(hosts)) as pool:
            futures = [pool.submit(send, host) for host in hosts]
            try:
                self.wait_for_writes()
                yield
            finally:
                ended.set()
            for future in futures:
                future.result()

    def wait_for_writes(self):
        wanted = len(self.notes) + 6
        eventually_in_thread("writes are acknowledged", lambda: len(self.notes) >= wanted)


def leader_among(hosts):
    rows = map(str.split, hosts[0].statuses().splitlines())
    (leader,) = (hosts[int(row[0]) - 1] for row in rows if "leader" in row and row[0].isdigit())
    return leader
