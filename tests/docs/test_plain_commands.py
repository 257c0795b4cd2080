"""The plain commands of the pages on backups and members work with a `Node` in a program of one's own."""

import re
import shutil
from contextlib import ExitStack

import pytest

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S
from tests.deploy.page import shell_blocks
from tests.machinery.pages import Terminal, block, guide
from totora import Client, Node, Settings
from totora.types import format_address

pytestmark = pytest.mark.slow

BACKUP, MEMBERS = (
    guide(name).partition("\n## With the deployment scripts\n")[0] for name in ("backup", "members")
)
ADDRESS = re.compile(r"10\.0\.\d\.\d:7000")


class Hosts:
    """Each host is a folder, and its node runs in a thread of this process.

    listed: the list of nodes that a start or a command gets, with the addresses of the pages.
    typed: the blocks that were typed.
    """

    def __init__(self, folder, terminal):
        self._folder, self._terminal = folder, terminal
        self._running = {}
        self.listed = {id: f"10.0.0.{id}:7000" for id in (1, 2, 3)}
        self.typed = set()
        names = *self.listed.values(), "10.0.0.4:7000", "10.0.1.2:7000"
        self._addresses = dict(zip(names, free_addresses(len(names)).values(), strict=True))

    def _here(self, text):
        return ADDRESS.sub(lambda found: format_address(self._addresses[found[0]]), text)

    def _nodes(self):
        return self._here(",".join(f"{id}={address}" for id, address in self.listed.items()))

    def data(self, id):
        return self._folder / str(id) / "data"

    def start(self, *ids, join=False):
        for id in ids:
            settings = Settings(**TIMEOUTS)
            node = Node(
                id, self._nodes(), entry_type=str, data_dir=self.data(id), join=join, settings=settings
            )
            self._running[id] = ExitStack()
            self._running[id].enter_context(node)

    def stop(self, *ids):
        """Stop these nodes, or all."""
        for id in ids or list(self._running):
            self._running.pop(id).close()

    def run(self, id, commands):
        self._terminal.run(f"cd {self.data(id).parent}; export TOTORA_NODES={self._nodes()}")
        return self._terminal.run(f"(set -e; {self._here(commands)})")

    def type(self, id, page, words):
        self.typed.add(commands := block(page, "sh", words))
        return self.run(id, commands)

    def members(self):
        """The address and the role of each member."""
        rows = map(str.split, self.run(1, f"totora members list --timeout {HANG_S}").splitlines())
        names = {format_address(address): name for name, address in self._addresses.items()}
        return {int(row[0]): (names[row[1]], row[2]) for row in rows if row and row[0].isdigit()}

    def voters(self, *ids):
        return {id: (self.listed[id], "voter") for id in ids}

    def append(self, value):
        """Return all values of the log, with this one."""
        with Client(self._nodes(), entry_type=str, settings=Settings(**TIMEOUTS)) as client:
            client.wait(client.propose, value)
            return [entry.value for entry in client.entries()]


@pytest.fixture
def hosts(tmp_path):
    with Terminal(tmp_path) as terminal, ExitStack() as stack:
        made = Hosts(tmp_path, terminal)
        stack.callback(made.stop)
        made.start(1, 2, 3)
        assert made.append("first") == ["first"]
        yield made


def test_backup_is_restored_and_a_survivor_is_recovered(hosts):
    def add_others():
        hosts.start(1)
        hosts.start(2, 3, join=True)
        hosts.type(1, BACKUP, "members add")
        assert hosts.members() == hosts.voters(1, 2, 3)

    hosts.type(1, BACKUP, "totora backup monday")
    hosts.append("lost")
    hosts.stop()
    for id in 1, 2, 3:
        hosts.type(id, BACKUP, "mv data")
    hosts.type(1, BACKUP, "totora restore monday")
    hosts.start(1)
    assert hosts.append("restored") == ["first", "restored"]
    hosts.stop()
    add_others()

    hosts.stop()
    for id in 2, 3:
        shutil.rmtree(hosts.data(id))
    assert "its log ends at" in hosts.type(1, BACKUP, "recover --data data\n")
    assert "done" in hosts.type(1, BACKUP, "cp -a")
    add_others()
    assert hosts.append("recovered") == ["first", "restored", "recovered"]


def test_members_are_added_removed_replaced_and_moved(hosts):
    def start_empty(id):
        shutil.rmtree(hosts.data(id), ignore_errors=True)
        hosts.start(id, join=True)

    def change(words, *voters):
        hosts.type(1, MEMBERS, words)
        assert hosts.members() == hosts.voters(*voters)

    hosts.stop(2)
    hosts.listed[2] = "10.0.1.2:7000"
    hosts.start(2)
    change("move 2=", 1, 2, 3)
    hosts.stop()
    hosts.listed |= {1: "10.0.0.2:7000", 2: "10.0.0.1:7000"}
    hosts.start(1, 2, 3)
    change("move 1=", 1, 2, 3)
    hosts.stop()
    hosts.listed |= {1: "10.0.0.1:7000", 2: "10.0.0.2:7000"}
    hosts.start(1, 2, 3)
    hosts.run(1, "totora members move 1=10.0.0.1:7000,2=10.0.0.2:7000")

    hosts.listed[4] = "10.0.0.4:7000"
    start_empty(4)
    change("add 4 10.0.0.4:7000\n", 1, 2, 3, 4)
    change("--if-needed", 1, 2, 3, 4)
    hosts.type(1, MEMBERS, "demote")
    assert hosts.members()[4] == ("10.0.0.4:7000", "learner")
    change("promote", 1, 2, 3, 4)
    change("remove 4", 1, 2, 3)
    hosts.stop(4)

    hosts.stop(2)
    change("remove 2", 1, 3)
    start_empty(2)
    change("add 2", 1, 2, 3)

    hosts.stop(2)
    del hosts.listed[2]
    start_empty(4)
    change("replace", 1, 3, 4)
    assert hosts.append("last") == ["first", "last"]
    assert hosts.typed == set(shell_blocks(MEMBERS))
