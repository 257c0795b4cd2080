"""Measure for how long an upgrade of SQLite pauses the writes of three nodes.

    python -m bench.sqlite_upgrade [--megabytes 100]

The nodes are processes that load the two libraries which `tools/setup.sh sqlite` installs. Each of these ways gets a
new cluster with a file of the given size, and prints a JSON line:

    rolling, equal values   One node after the other restarts, as soon as `totora status --can-stop` would allow it,
                            while a client writes. The first leader with the new SQLite only compares its rows.
    rolling, other values   The client writes rounded prices, which the versions compute differently. So that leader
                            also copies the rows.
    all at once             The client stops writing, and all nodes restart together. This includes no backup, no
                            comparison and no reboot.

pause_s is the longest time between two acknowledged writes, and upgrade_s the time until all nodes are verified.
failed_writes counts the writes that have failed with the default timeouts, and copies the repairs of all nodes.
The disk needs room for about 15 times the size.
"""

import os
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from itertools import pairwise
from pathlib import Path
from threading import Event
from typing import Any, Final

from bench.harness.folders import ROOT, scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit
from support.ports import free_addresses
from support.processes import Processes
from support.settling import settled_leader
from support.waiting import eventually_in_thread
from totora import Client, NodeStatus, RaftError
from totora.cli.support.stopping import why_not_stop
from totora.sqlite import SqlDatabase

__all__ = ["main"]

FORMER: Final = "3.40.0"
LATER: Final = "3.54.1"
WAIT_S: Final = 3_600
WRITE_EVERY_S: Final = 0.02

FILL_MEGABYTE: Final = """
    WITH RECURSIVE up(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM up LIMIT 4700)
    INSERT INTO refunds (amount, note) SELECT n, printf('%0200d', n) FROM up
"""
EQUAL_WRITE: Final = "INSERT INTO refunds (amount) VALUES (?)"
ROUNDED_WRITE: Final = "INSERT INTO refunds (amount) VALUES (round(? / 200.0, 2))"


def environment_with(version: str) -> dict[str, str]:
    """Return the environment of a node with this version of SQLite, and without the user's settings for totora."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("TOTORA_")}
    return kept | {"LD_PRELOAD": str(ROOT / f"build/sqlite/{version}/lib/libsqlite3.so.0")}


def can_load(version: str) -> bool:
    """Whether a process really gets this version. The library may be missing, or Python may have SQLite built in."""
    command = [sys.executable, "-c", "import sqlite3; print(sqlite3.sqlite_version)"]
    return subprocess.check_output(command, env=environment_with(version), text=True).strip() == version


class Cluster:
    """Three nodes and their client.

    acknowledged_s: the time of each acknowledged write since the file was filled.
    """

    def __init__(self, folder: Path) -> None:
        self.folder, self.addresses = folder, free_addresses(3)
        self.processes = Processes(folder, self._spawn)
        self.database = SqlDatabase()
        self.client: Client[Any] = Client(self.addresses, machine=self.database)
        self.acknowledged_s: list[float] = []
        self.failed_writes = 0
        self._version = FORMER

    def _spawn(self, command: list[str], **streams: Any) -> subprocess.Popen[Any]:
        return subprocess.Popen(command, env=environment_with(self._version), **streams)

    def start(self, version: str, *ids: int) -> None:
        self._version = version
        nodes = ",".join(f"{id}={host}:{port}" for id, (host, port) in self.addresses.items())
        run = [sys.executable, "-m", "totora", "run", "totora.sqlite.default:service", "--nodes", nodes]
        for id in ids:
            self.processes.start(id, [*run, "--id", str(id), "--data", str(self.folder / f"data-{id}")])

    def statuses(self) -> dict[int, NodeStatus | RaftError]:
        for id in self.processes.running:
            self.processes.assert_running(id)
        return self.client.wait(self.client.statuses)

    def answers(self) -> list[NodeStatus]:
        return [each for each in self.statuses().values() if isinstance(each, NodeStatus)]

    def is_settled(self) -> bool:
        return settled_leader(self.statuses(), self.addresses) is not None

    def is_verified(self) -> bool:
        answers = self.answers()
        return len(answers) == len(self.addresses) and not any(each.has_foreign_values for each in answers)

    def can_stop(self, id: int) -> bool:
        commit_index = max((each.commit_index for each in self.answers()), default=0)
        return why_not_stop(id, self.statuses(), commit_index) is None

    def fill(self, megabytes: int) -> None:
        wait_until("the nodes have started", self.is_settled)
        with closing(self.database.connect(isolation_level=None, timeout=WAIT_S)) as db:
            db.execute("CREATE TABLE refunds (id INTEGER PRIMARY KEY, amount REAL, note TEXT)")
            for _ in range(megabytes):
                db.execute(FILL_MEGABYTE)
        wait_until("all nodes have the rows", self.is_settled)

    def await_writes(self, count: int) -> None:
        wanted = len(self.acknowledged_s) + count
        wait_until("the writes go on", lambda: len(self.acknowledged_s) >= wanted)

    @contextmanager
    def writing(self, statement: str) -> Generator[None]:
        """Write in another thread, from before the block until after it."""
        has_ended = Event()

        def write() -> None:
            with closing(self.database.connect(isolation_level=None)) as db:
                while not has_ended.wait(WRITE_EVERY_S):
                    try:
                        db.execute(statement, (len(self.acknowledged_s),))
                    except sqlite3.OperationalError, RaftError:
                        self.failed_writes += 1
                    else:
                        self.acknowledged_s.append(time.monotonic())

        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write)
            try:
                self.await_writes(1)
                yield
                self.await_writes(1)
            finally:
                has_ended.set()
                writer.result()


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    eventually_in_thread(what, condition, WAIT_S, every_s=0.1)


def roll(statement: str, cluster: Cluster) -> None:
    with cluster.writing(statement):
        for id in cluster.addresses:
            wait_until(f"node {id} may stop", partial(cluster.can_stop, id))
            cluster.processes.kill(id, signal.SIGTERM)
            # The node must find writes to repeat with its new SQLite, as it would after the upgrade of a real host.
            cluster.await_writes(20)
            cluster.start(LATER, id)
        # The last node is unverified only once it has caught up, which the stop of another node waits for.
        wait_until("the last node has caught up", partial(cluster.can_stop, min(cluster.addresses)))
        wait_until("all nodes are verified", cluster.is_verified)


def restart_all(cluster: Cluster) -> None:
    with cluster.writing(ROUNDED_WRITE):
        cluster.await_writes(20)
    wait_until("all nodes have applied the writes", cluster.is_settled)
    cluster.processes.kill_all(signal.SIGTERM)
    cluster.start(LATER, *cluster.addresses)
    with cluster.writing(ROUNDED_WRITE):
        wait_until("all nodes are verified", cluster.is_verified)


WAYS: Final[dict[str, Callable[[Cluster], None]]] = {
    "rolling, equal values": partial(roll, EQUAL_WRITE),
    "rolling, other values": partial(roll, ROUNDED_WRITE),
    "all at once": restart_all,
}


def measure(way: str, megabytes: int, folder: Path) -> None:
    cluster = Cluster(folder)
    with cluster.processes:
        cluster.start(FORMER, *cluster.addresses)
        with cluster.client:
            cluster.fill(megabytes)
            began_s = time.monotonic()
            WAYS[way](cluster)
            emit(
                way=way,
                file_mb=round((folder / "data-1/machine/state.sqlite").stat().st_size / 1e6),
                pause_s=max(later - earlier for earlier, later in pairwise(cluster.acknowledged_s)),
                upgrade_s=time.monotonic() - began_s,
                failed_writes=cluster.failed_writes,
                copies=len(list(folder.glob("data-*/*.replaced"))),
            )


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--megabytes", type=int, default=100, metavar="N")
    options = parser.parse_args(arguments)
    if options.megabytes < 0:
        parser.error("--megabytes must not be negative")
    if not (can_load(FORMER) and can_load(LATER)):
        parser.error(f"this Python cannot load SQLite {FORMER} and {LATER}: run `tools/setup.sh sqlite`")
    for way in WAYS:
        with scratch(options.folder) as folder:
            measure(way, options.megabytes, folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
