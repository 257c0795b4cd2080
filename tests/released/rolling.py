"""Upgrades the nodes of a program one by one under a hold, while clients of both releases call it."""

import json
from abc import ABC, abstractmethod

from support.ports import free_addresses
from tests.released.release import RULES_OF, python
from tests.released.shelves import Shelf
from totora.rules import RULES


class Process(Shelf):
    def get(self, line):
        reply = self.ask(line)
        assert reply, "the process has ended; it says why on stderr"
        return json.loads(reply)


class Site(ABC):
    """Three nodes, and one client of each release. Only the current package gets a hold."""

    process: type[Process]

    def __init__(self, stack, folder, package):
        self.stack, self.folder = stack, folder
        self.old = package
        self.ports = [port for _, port in free_addresses(3).values()]
        self.nodes = {}
        for id in (1, 2, 3):
            self.start(id, self.old)
        self.clients = [
            self.process(stack, source, "client", name, *self.ports)
            for name, source in (("old", self.old), ("new", None))
        ]

    def start(self, id, source):
        self.nodes[id] = self.process(
            self.stack, source, "node", source is None, id, self.folder, *self.ports
        )

    def replace(self, id, source, *, is_killed=False):
        """Restart a node with this package, and let it lead while the clients work."""
        (self.nodes[id].kill if is_killed else self.nodes[id].end)()
        self.start(id, source)
        assert self.nodes[id].get("lead") == id
        self.work()

    @abstractmethod
    def work(self):
        """Wait until each client has made progress."""

    @abstractmethod
    def check(self, rules):
        """Check that all nodes have the effect of each call once, and that these rules are in force."""

    def upgrade_from(self, release):
        """One node goes back before the upgrade is finalized."""
        self.work()
        self.replace(1, None)
        self.replace(2, None, is_killed=True)
        self.check(RULES_OF[release])
        self.replace(3, None)
        self.nodes[2].get("snapshot")
        self.work()
        self.replace(2, self.old, is_killed=True)  # It reads a snapshot and a log of the current package.
        self.check(RULES_OF[release])
        self.replace(2, None)

        listed = ",".join(f"{id}=127.0.0.1:{port}" for id, port in enumerate(self.ports, start=1))
        python("-m", "totora.cli", "finalize", "--nodes", listed, "--timeout", "60", cwd=self.folder)
        self.work()
        self.check(rules=RULES)
        for process in (*self.clients, *self.nodes.values()):
            process.end()
        assert not list(self.folder.glob("node-*/*.replaced")), "no node was repaired"
