"""Tests a class that becomes transactional together with the upgrade. Members of the last release run it as a plain one."""

import os
from contextlib import ExitStack

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.machinery.programs import Program
from tests.released.release import LIVE
from totora import Client, NodeStatus, Settings
from totora.types import format_address

pytestmark = pytest.mark.slow

SETTINGS = Settings(request_timeout_s=HANG_S)

PROGRAM = """
import os, totora
from totora import Replicated, command, query

if os.environ.get("IS_PLAIN") != "True":
    class State(totora.Transactional, converted=2):
        accounts: totora.Table[str, int]
else:
    class State(Replicated):
        accounts: dict[str, int]

class Ledger(State):
    @command
    def pay(self, name: str, cents: int) -> None:
        self.accounts[name] = self.accounts.get(name, 0) + cents
        if cents < 0:
            raise ValueError("negative")

    @query
    def balance(self, name: str) -> int:
        return self.accounts[name]

if __name__ == "ledger":
    service = totora.Service(Ledger(), settings=totora.Settings(election_min_s=6, election_max_s=8))
"""


def have_joined(client):
    return all(
        isinstance(each, NodeStatus) and each.applied_index for each in client.wait(client.statuses).values()
    )


@pytest.mark.parametrize("release", LIVE)
def test_conversion_waits_for_the_last_member(package, tmp_path):
    (tmp_path / "ledger.py").write_text(PROGRAM)
    scope = {"__name__": __name__}
    exec(PROGRAM, scope)  # noqa: S102 - the source above
    ledger, nodes, running = scope["Ledger"](), free_addresses(3), {}
    listed = ",".join(f"{id}={format_address(address)}" for id, address in nodes.items())

    def start(id, *paths):
        if id in running:
            running[id].terminate()
            assert running[id].wait() == 0
        words = ["-m", "totora.cli", "run", "ledger:service", f"--nodes={listed}", f"--id={id}"]
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (tmp_path, *paths)))}
        environment["IS_PLAIN"] = str(bool(paths))
        running[id] = stack.enter_context(Program([*words, f"--data={tmp_path / str(id)}"], environment))
        stack.callback(running[id].kill)

    def is_undone():
        before = ledger.balance.wait("ann")
        with pytest.raises(ValueError, match="negative"):
            ledger.pay.wait("ann", -1)
        return ledger.balance.wait("ann") == before

    with ExitStack() as stack:
        for id in nodes:
            start(id, package)
        with Client(nodes, settings=SETTINGS) as observer:
            eventually_in_thread("all have joined", lambda: have_joined(observer), every_s=0.1)
        start(1)
        start(2)
        with Client(nodes, objects=[ledger], settings=SETTINGS):
            ledger.pay.wait("ann", 5)
            assert ledger.balance.wait("ann") == 5
            assert not is_undone()
            start(3)
            eventually_in_thread("the conversion is in force", is_undone, every_s=0.1)
