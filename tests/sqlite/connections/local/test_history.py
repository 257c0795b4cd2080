"""Checks what the workers of three hosts have read under faults. With `BUG=NAME`, all processes have that seeded bug."""

import json
import sys
from bisect import bisect_left
from collections import Counter
from itertools import accumulate, pairwise
from typing import NamedTuple

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import totora
from totora import Client, NodeStatus
from totora.sqlite import SqlDatabase

pytestmark = pytest.mark.slow

PROGRAM = sys.executable, "-m", "tests.sqlite.connections.local.programs"
HOSTS = {1, 2, 3}
WORKER = 10
"""Added to the ID of its host."""


class Event(NamedTuple):
    kind: str
    host: int
    began_s: float
    ended_s: float
    is_local: bool
    row: list[int]


def writes_known(events):
    """For a time, the number of writes in the newest state that one of these events had returned."""
    ends, states = zip((0, 0), *sorted((each.ended_s, sum(each.row[1:])) for each in events), strict=True)
    newest = list(accumulate(states, max))
    return lambda time_s: newest[bisect_left(ends, time_s) - 1]


def violations_in(events):
    anywhere, found = writes_known(events), Counter()
    at_host = {id: writes_known(each for each in events if each.host == id) for id in HOSTS}
    for kind, host, began_s, _, _, (total, *counters) in events:
        writes = sum(counters)
        found["a read is too old"] += writes < anywhere(began_s - 0.1 * (kind == "later"))
        found["a process has gone back"] += writes < at_host[host](began_s)
        found["an update is lost"] += total != writes
        found["a snapshot has changed"] += kind == "changed snapshot"
    states = sorted({tuple(each.row[1:]) for each in events}, key=sum)
    found["two states have no order"] = sum(
        any(map(int.__gt__, *pair, strict=False)) for pair in pairwise(states)
    )
    return +found


class Hosts:
    def __init__(self, folder, processes, client, addresses):
        self.folder, self.processes, self.client = folder, processes, client
        self.nodes = ",".join(f"{id}={host}:{port}" for id, (host, port) in addresses.items())

    def start_node(self, id):
        options = "--json", "--id", str(id), "--nodes", self.nodes, "--data", str(self.folder / str(id))
        self.processes.start(id, [*PROGRAM, "node", str(self.folder / f"cut-{id}"), *options])

    def start_worker(self, id):
        variables = f"TOTORA_NODES={self.nodes}", f"TOTORA_LOCAL_DATA={self.folder / str(id)}"
        self.processes.start(WORKER + id, ["env", *variables, *PROGRAM, "worker", str(id)])

    def events(self, id):
        return [Event(*json.loads(line)) for line in self.processes.lines(WORKER + id)]

    def await_work(self, local=HOSTS, writing=HOSTS):
        """Wait for local reads and for writes on these hosts, and check the history so far."""
        before = {id: len(self.events(id)) for id in HOSTS}

        def has_worked(id):
            self.processes.assert_running(WORKER + id)
            new = self.events(id)[before[id] :]
            has_read = id not in local or sum(each.is_local for each in new) >= 30
            return has_read and (id not in writing or sum(each.kind == "write" for each in new) >= 3)

        eventually_in_thread("the workers make progress", lambda: all(map(has_worked, HOSTS)), every_s=0.3)
        assert not violations_in([each for id in HOSTS for each in self.events(id)])

    def having(self, role):
        def find():
            statuses = self.client.wait(self.client.statuses).values()
            return [each.id for each in statuses if isinstance(each, NodeStatus) and each.role == role]

        return eventually_in_thread(f"there is a {role}", find)[0]

    def command(self, *words):
        eventually_in_thread(words[0], lambda: not totora(*map(str, words), "--nodes", self.nodes).code)

    # -- faults

    def kill(self, id):
        self.processes.kill(id)
        self.await_work(HOSTS - {id})
        self.start_node(id)

    def pause(self, id):
        with self.processes.pause(id):
            self.await_work(HOSTS - {id})

    def pause_worker(self, id):
        with self.processes.pause(WORKER + id):
            self.await_work(HOSTS - {id}, HOSTS - {id})

    def partition(self, id):
        (cut := self.folder / f"cut-{id}").touch()
        self.await_work(HOSTS - {id})
        cut.unlink()

    def repair(self, id):
        self.command("repair", "--id", id, "--from", id % 3 + 1)

    def install_snapshot(self, id):
        (cut := self.folder / f"cut-{id}").touch()
        for _ in range(2):
            self.await_work(HOSTS - {id})
            for other in HOSTS - {id}:
                self.command("snapshot", "--id", other)
        cut.unlink()
        eventually_in_thread(
            "it is installed", lambda: "snapshot_installed" in "".join(self.processes.lines(id))
        )


FAULTS = {
    "leader": [Hosts.pause, Hosts.partition, Hosts.kill, Hosts.pause_worker],
    "follower": [Hosts.pause, Hosts.kill, Hosts.install_snapshot, Hosts.repair],
}


@pytest.mark.alone
@pytest.mark.parametrize("role", FAULTS)
def test_history_of_local_reads_keeps_the_guarantees(role, tmp_path):
    addresses, database = free_addresses(3), SqlDatabase()
    with Processes(tmp_path) as processes, Client(addresses, machine=database) as client:
        hosts = Hosts(tmp_path, processes, client, addresses)
        for id in HOSTS:
            hosts.start_node(id)
        hosts.having("leader")
        columns = ", ".join(f"0 AS c{number}" for number in range(1, 7))
        database.connect(timeout=HANG_S).execute(f"CREATE TABLE counters AS SELECT 0 AS total, {columns}")
        for id in HOSTS:
            hosts.start_worker(id)
        hosts.await_work()
        for fault in FAULTS[role]:
            fault(hosts, hosts.having(role))
            hosts.await_work()
        for id in HOSTS:
            assert "data_set_aside" not in "".join(processes.lines(id))
            assert "Traceback" not in processes.stderr(WORKER + id)
