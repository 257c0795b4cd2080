"""Tests a rolling upgrade from each release since 0.4.0 under load, with rows, jobs, timers, events and idempotency keys."""

import json
from contextlib import ExitStack

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.released.release import RULES_OF, python, since
from tests.released.shelves import Shelf
from totora.core.rules import RULES

STEPS = ["confirmed", "placed", "shipped"]


class Process(Shelf):
    module = "tests.released.orders"

    def get(self, line):
        reply = self.ask(line)
        assert reply, "the process has ended; it says why on stderr"
        return json.loads(reply)


class Site:
    """Three nodes, and one client of each release. Only the current package gets a hold."""

    def __init__(self, stack, folder, package):
        self.stack, self.folder = stack, folder
        self.old = package
        self.ports = [port for _, port in free_addresses(3).values()]
        self.nodes = {}
        for id in (1, 2, 3):
            self.start(id, self.old)
        self.clients = [
            Process(stack, source, "client", name, *self.ports)
            for name, source in (("old", self.old), ("new", None))
        ]

    def start(self, id, source):
        self.nodes[id] = Process(self.stack, source, "node", source is None, id, self.folder, *self.ports)

    def replace(self, id, source, *, is_killed=False):
        """Restart a node with this package, and let it lead while the clients work."""
        (self.nodes[id].kill if is_killed else self.nodes[id].end)()
        self.start(id, source)
        assert self.nodes[id].get("lead") == id
        self.work()

    def work(self):
        """Wait until each client has placed orders, shipped one, and got events."""
        for client in self.clients:
            placed, shipped, events = client.get("progress")
            goals = placed + 5, shipped + 1, events + 1
            eventually_in_thread(
                "the client advances",
                lambda client=client, goals=goals: all(map(int.__ge__, client.get("progress"), goals)),
                every_s=0.1,
            )

    def check(self, rules):
        """Pause the clients. Each order has each step once, on all nodes and in the events of all listeners."""
        placed = {name: id for client in self.clients for name, id in client.get("pause").items()}
        counts, idle = dict.fromkeys(STEPS, len(placed)), "Jobs(waiting=0, taken=0, delayed=0)"
        eventually_in_thread(
            "all orders are complete", lambda: self.nodes[1].get("state")[1:] == [counts, idle], every_s=0.1
        )
        for client in self.clients:  # A key of either release is known to both.
            for name in ("old-0", "new-0", *list(placed)[-1:]):
                assert client.get(f"retry {name}") == placed[name]
        first, *others = (node.get("state") for node in self.nodes.values())
        assert others == [first] * 2
        assert {name: (id, sorted(steps)) for name, (id, _, _, steps) in first[0].items()} == {
            name: (id, STEPS) for name, id in placed.items()
        }
        assert [node.get("status") for node in self.nodes.values()] == [[rules, None]] * 3
        eventually_in_thread(
            "the listeners have all events",
            lambda: all(client.get("progress")[2] >= 3 * len(placed) for client in self.clients),
        )
        old, new = (client.get("events") for client in self.clients)
        assert old == new
        assert sorted(old) == sorted(f"{name} {step}" for name in placed for step in STEPS)
        for client in self.clients:
            client.get("resume")


@pytest.mark.ci
@pytest.mark.parametrize("release", since("3341ce1"))
def test_transactional_program_is_upgraded_and_one_node_goes_back(release, package, tmp_path):
    with ExitStack() as stack:
        site = Site(stack, tmp_path, package)
        site.work()
        site.replace(1, None)
        site.replace(2, None, is_killed=True)
        site.check(RULES_OF[release])
        site.replace(3, None)
        site.nodes[2].get("snapshot")
        site.work()
        site.replace(2, site.old, is_killed=True)  # It reads a snapshot and a log of the current package.
        site.check(RULES_OF[release])
        site.replace(2, None)

        listed = ",".join(f"{id}=127.0.0.1:{port}" for id, port in enumerate(site.ports, start=1))
        python("-m", "totora.cli", "finalize", "--nodes", listed, "--timeout", "60", cwd=tmp_path)
        site.work()
        site.check(rules=RULES)
        for process in (*site.clients, *site.nodes.values()):
            process.end()
    assert not list(tmp_path.glob("node-*/*.replaced")), "no node was repaired"
