"""`Nodes`: runs `totora run` with any release of totora, and with any release of a program."""

import subprocess
import sys
from functools import partial

from support.ports import free_addresses
from support.processes import Processes
from support.settling import make_leader, settled
from support.waiting import HANG_S
from tests.cli.in_process import invoke
from tests.cli.shell import environment
from tests.machinery.pages import ROOT
from tests.released.release import NODE
from totora import Client, Settings


class Nodes(Processes):
    """Nodes with a hold, as the deployment scripts run them."""

    def __init__(self, folder, count, transport=None):
        super().__init__(folder, partial(subprocess.Popen, cwd=ROOT, env=environment(TOTORA_HOLD="1")))
        self.folder, self.addresses = folder, free_addresses(count)
        self.listed = self.list_of(*self.addresses)
        self._options = [] if transport is None else [f"--transport={transport}"]

    def list_of(self, *ids):
        return ",".join("{}={}:{}".format(id, *self.addresses[id]) for id in ids)

    def run(self, id, service, *folders):
        """Start or restart a node. folders: those with the program, and with the package of an earlier totora."""
        if id in self.running:
            self.running[id].terminate()
            assert self.wait(id) == 0, self.stderr(id)
        program = NODE.format([str(each) for each in folders if each])
        own = f"--nodes={self.listed}", f"--id={id}", f"--data={self.folder / str(id)}"
        self.start(id, [sys.executable, "-c", program, "run", service, *own, *self._options])

    def client(self, machine=None, *, via=None):
        nodes = self.listed if via is None else self.list_of(via)
        return Client(nodes, machine=machine, settings=Settings(request_timeout_s=HANG_S))

    def lead(self, id):
        """Wait for all nodes, and let this one lead. No client may write meanwhile."""
        with self.client() as client:
            client.wait(lambda: settled(client, self))
            client.wait(make_leader, client, id)

    def totora(self, *words):
        ended = invoke(*map(str, words), f"--nodes={self.listed}", f"--timeout={HANG_S}")
        assert ended.exit_code == 0, ended.output
        return ended.stdout

    def check(self, rules):
        """Check that the nodes have the same state without a repair, and that these rules are in force."""
        self.totora("compare")
        with self.client() as client:
            statuses = client.wait(client.statuses, timeout_s=HANG_S).values()
        assert {(each.upgrade.rules_in_force, each.diverged) for each in statuses} == {(rules, None)}
        assert not list(self.folder.glob("*/*.replaced"))
