"""Runs PostgreSQL under Patroni on this host, with the configuration that the guide shows for three hosts."""

import json
import os
import re
import signal
import subprocess
import time
import urllib.request
from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import pytest

from support.etcd import Cluster
from support.ports import free_addresses
from support.postgresql import NOT_AS_ROOT, postgresql_folder
from support.waiting import HANG_S, eventually_in_thread
from support.web import closing_http_errors
from tests.etcd.clients.guide import find_configuration, replace_addresses
from tests.etcd.clients.servers import ENVIRONMENT, find_program

__all__ = ["Database", "Databases"]

HOSTS: Final = (1, 2)
REQUEST_S: Final = 20.0
POLL_S: Final = 0.25


def find_postgresql() -> Path:
    """Return the directory with PostgreSQL's programs, or fail the test."""
    return postgresql_folder() or Path(find_program("postgres", "postgresql")).resolve().parent


class Database:
    """One instance of PostgreSQL, managed by its own Patroni process."""

    def __init__(self, name: str, configuration: str, folder: Path) -> None:
        self.name = name
        self.configuration = folder / f"{name}.yml"
        self.configuration.write_text(configuration)
        self._data = folder / name
        self._log = folder / f"{name}.log"
        self._environment = {**os.environ, "HOME": str(folder)}
        self._patroni: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with open(self._log, "ab") as log:
            self._patroni = subprocess.Popen(
                [*NOT_AS_ROOT, str(ENVIRONMENT / "bin/patroni"), str(self.configuration)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment,
                start_new_session=True,  # `kill` also ends commands that Patroni has started.
            )

    def check(self) -> None:
        """Fail the test if Patroni has ended by itself."""
        assert self._patroni is None or self._patroni.poll() is None, self._log.read_text()

    def stop(self) -> None:
        """End Patroni as systemd does. If the cluster is paused, PostgreSQL keeps running."""
        assert self._patroni is not None
        self._patroni.terminate()
        self._patroni.wait(HANG_S)
        self._patroni = None

    def kill(self) -> None:
        """End Patroni and PostgreSQL with SIGKILL. PostgreSQL's other processes end when its first one has ended."""
        if self._patroni is not None:
            os.killpg(self._patroni.pid, signal.SIGKILL)
            self._patroni.wait()
            self._patroni = None
        server = self._server()
        if server is not None:
            with suppress(ProcessLookupError):
                os.kill(server, signal.SIGKILL)
            eventually_in_thread("PostgreSQL has ended", lambda: not Path(f"/proc/{server}").exists())

    def _server(self) -> int | None:
        """Return the process ID of PostgreSQL. Its file also exists after a crash, when the ID may belong to another process."""
        with suppress(OSError):
            server = int((self._data / "postmaster.pid").read_text().split()[0])
            if Path(f"/proc/{server}/cwd").samefile(self._data):
                return server
        return None


class Databases:
    """Two instances of PostgreSQL, `db1` and `db2`, one of which is the primary."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        if not (ENVIRONMENT / "bin/patroni").exists():
            pytest.fail("Patroni is not installed: run tools/setup.sh etcd", pytrace=False)
        self._programs = find_postgresql()
        self._addresses: dict[tuple[int, int], str] = {
            (id, 2379): cluster.endpoint(id) for id in cluster.clients
        }
        ports = [(host, port) for host in HOSTS for port in (5432, 8008)]
        for used, (address, port) in zip(ports, free_addresses(len(ports)).values(), strict=True):
            self._addresses[used] = f"{address}:{port}"
        self.all = {f"db{host}": self._configured(host, folder) for host in HOSTS}

    def _configured(self, host: int, folder: Path) -> Database:
        """Write the file for this host, as the guide describes, but with addresses and directories for this test."""
        text = find_configuration().replace("name: db1", f"name: db{host}")
        text = re.sub(r"(listen|connect_address): 10\.0\.0\.1", rf"\1: 10.0.0.{host}", text)
        text = replace_addresses(text, self._addresses)
        text = text.replace("/usr/lib/postgresql/15/bin", str(self._programs))
        text = text.replace("/var/lib/postgresql/shop", str(folder / f"db{host}"))
        return Database(f"db{host}", f"{text}  parameters:\n    unix_socket_directories: ''\n", folder)

    def run_patronictl(self, *words: str) -> str:
        """Run a command of patronictl, and return its output. Raises CalledProcessError."""
        command = [str(ENVIRONMENT / "bin/patronictl"), "-c", str(self.all["db1"].configuration), *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=True).stdout

    @contextmanager
    def without_patroni(self) -> Generator[None]:
        """Stop Patroni during the block, as the guide describes for a move. The roles are the same afterwards."""
        roles = self.find_roles()
        self._set_paused(is_paused=True)
        for database in self.all.values():
            database.stop()
        yield
        for database in self.all.values():
            database.start()
        self.wait_for_renewal()
        self.wait_for_roles(**roles)
        self._set_paused(is_paused=False)
        self.wait_for_roles(**roles)

    def _set_paused(self, *, is_paused: bool) -> None:
        """patronictl waits only for some seconds."""

        def is_known() -> bool:
            with suppress(OSError):
                return all(self._get(name, "patroni").get("pause", False) == is_paused for name in self.all)
            return False

        self.run_patronictl("pause" if is_paused else "resume", "--wait")
        eventually_in_thread("all instances know of the change", is_known, every_s=POLL_S)

    def find_roles(self) -> dict[str, str]:
        """Return the role of each instance that works, according to the first one that answers."""
        for name, database in self.all.items():
            database.check()
            with suppress(OSError):
                return {
                    member["name"]: member["role"]
                    for member in self._get(name, "cluster")["members"]
                    if member["state"] in ("running", "streaming")
                }
        return {}

    def wait_for_roles(self, **roles: str) -> None:
        eventually_in_thread(f"the roles are {roles}", lambda: self.find_roles() == roles, 3 * HANG_S, POLL_S)

    def find_timeline(self, name: str) -> int:
        """Return the number of the timeline, which changes whenever an instance becomes the primary. Raises OSError."""
        return int(self._get(name, "patroni")["timeline"])

    def _get(self, name: str, path: str) -> dict[str, Any]:
        """Ask the Patroni process of this instance. Raises OSError."""
        address = self._addresses[int(name.removeprefix("db")), 8008]
        with (
            closing_http_errors(),
            urllib.request.urlopen(f"http://{address}/{path}", timeout=REQUEST_S) as response,
        ):
            answer: dict[str, Any] = json.load(response)
            return answer

    def wait_for_renewal(self) -> None:
        """Wait until both instances have reached the servers of etcd's API again."""
        now = time.time()

        def is_renewed() -> bool:
            with suppress(OSError):
                return all(self._get(name, "patroni").get("dcs_last_seen", 0) > now for name in self.all)
            return False

        eventually_in_thread("Patroni has reached the servers", is_renewed, every_s=POLL_S)

    def query(self, statement: str) -> str | None:
        """Execute a statement on the primary. Returns None if it failed."""
        hosts = [self._addresses[host, 5432].split(":") for host in HOSTS]
        environment: Mapping[str, str] = {
            **os.environ,
            "PGPASSWORD": "change-this",
            "PGHOST": ",".join(host for host, _ in hosts),
            "PGPORT": ",".join(port for _, port in hosts),
            "PGTARGETSESSIONATTRS": "read-write",
            "PGCONNECT_TIMEOUT": f"{REQUEST_S:.0f}",
        }
        command = [str(self._programs / "psql"), "-X", "-A", "-t", "-q", "-U", "postgres", "-c", statement]
        with suppress(subprocess.TimeoutExpired):
            ended = subprocess.run(
                command, env=environment, capture_output=True, text=True, timeout=HANG_S, check=False
            )
            return ended.stdout if ended.returncode == 0 else None
        return None

    def insert(self, number: int) -> bool:
        """Insert a row. Returns whether the primary has acknowledged it."""
        return self.query(f"INSERT INTO sale VALUES ({number})") is not None

    def check_rows(self, acknowledged: Iterable[int]) -> None:
        """Check that the primary has all of these rows."""
        wanted = set(acknowledged)
        found = eventually_in_thread("the rows are read", lambda: self.query("SELECT number FROM sale"))
        assert wanted <= set(map(int, found.split()))
