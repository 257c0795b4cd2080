"""Follows the guide that moves a SQLite service to three hosts and back.

The web servers listen on Unix sockets here, which the test reaches from outside the network namespaces.
"""

import json
import os
import signal
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import environment
from tests.frameworks.recipe import LOCAL_SCP, PATH
from tests.machinery.hosts import IDS, Network
from tests.machinery.pages import block, guide, patched, with_free_ports, write_files
from tests.sqlite.existing import select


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
    def __init__(self, id, network, page):
        self.folder, self.page = Path(network.address(f"10.0.0.{id}")), page
        self.bash = [*network.enter(id), "bash", "-e", "-c"]
        self.variables = block(page, "sh", "export TOTORA_ID").replace("ID=1", f"ID={id}")

    def run(self, script):
        return shell([*self.bash, self.variables + script], self.folder)

    def follow(self, word):
        return self.run(block(self.page, "sh", word))

    def statuses(self):
        return self.run("totora status || true")

    def start(self):
        (self.folder / "http").unlink(missing_ok=True)
        command = block(self.page, "sh", "totora run").replace("--host 0.0.0.0", "--uds http --no-access-log")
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
            return self.request("GET", f"/notes/{id}")

        assert eventually_in_thread("the server answers", answer, 2 * HANG_S, every_s=0.2) == text


class Load:
    """notes: the acknowledged texts, with their IDs. unanswered: those that the host `killed` may have stored."""

    def __init__(self, notes):
        self.notes, self.numbers = notes, count()
        self.killed, self.unanswered = None, set()

    def add(self, host):
        text = f"note-{next(self.numbers)}"
        id = host.request("POST", f"/notes?text={text}")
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


def deploy_migration(hosts, page, load, wait_for_all):
    first = hosts[0]
    for host in hosts:
        (host.folder / "store.py").write_text(
            patched(Path("store.py").read_text(), block(page, "diff", "migrations"))
        )
        if host is first:
            assert "starts with the same state" in first.follow("check-upgrade")
        with load.on(set(hosts) - {host}):
            host.stop()
            host.start()
            wait_for_all()

    def is_migrated():
        return "done" in first.run("totora export --sqlite now.db --force; sqlite3 now.db .schema")

    eventually_in_thread("the migration has run", is_migrated)


@pytest.mark.ci
@pytest.mark.parametrize("has_migration", [False, True], ids=["new", "migrated"])
def test_service_moves_in_and_leaves_with_equal_rows(has_migration, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        network = Network()
        stack.callback(network.remove)
        page = network.address(with_free_ports(guide("move-sqlite")))
        write_files(tmp_path, "move-sqlite")
        for word in "CREATE TABLE", " .schema", "--address", "totora certs":
            shell(["bash", "-e", "-c", LOCAL_SCP + block(page, "sh", word)])
        load = Load(select("notes.db", "SELECT * FROM notes"))
        hosts = [Host(id, network, page) for id in IDS]
        first = hosts[0]

        def wait_for_all():
            for host in hosts:
                host.wait_for(*load.notes[-1])

        (summary,) = {host.follow("--nodes").splitlines()[0] for host in hosts}
        assert "2 rows in 1 table, with the checksum" in summary
        for host in hosts:
            host.start()
            stack.callback(host.kill)
        wait_for_all()

        load.add(first)
        first.run("totora export --sqlite new.db")  # The cluster has had no restart yet.
        assert select(first.folder / "new.db", "SELECT * FROM notes") == load.notes

        (leader,) = (
            hosts[int(row[0]) - 1]
            for row in map(str.split, first.statuses().splitlines())
            if "leader" in row and row[0].isdigit()
        )
        with load.on(hosts):
            load.killed = leader
            leader.kill()
            load.wait_for_writes()
            leader.start()
            wait_for_all()
        load.killed = None

        if has_migration:
            deploy_migration(hosts, page, load, wait_for_all)
        first.follow("totora backup notes.backup")
        assert first.request("POST", "/notes?text=lost")
        for host in hosts:
            host.stop()
            host.run("mv data before-restore")
        first.follow("totora restore notes.backup")
        for host in hosts:
            host.start()
        first.wait_for(*load.notes[-1])
        first.follow("members add")
        wait_for_all()
        for host in hosts:
            load.add(host)

        hosts[-1].follow("plain.db")
        rows = select(hosts[-1].folder / "plain.db", "SELECT * FROM notes")
        assert len({text for _, text, *_ in rows}) == len(rows)
        answered = [row for row in rows if row[1] not in load.unanswered]
        assert answered == [(*note, 0) if has_migration else note for note in sorted(load.notes)]
        assert (first.folder / "notes.db").read_bytes() == Path("notes.db").read_bytes()
