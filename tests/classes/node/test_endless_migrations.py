"""The trial of a migration ends at its time limit, whatever the migration does."""

import logging
import threading

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, eventually_in_thread, run
from totora import LocalFailure, Node, Replicated, Settings, Table, Transactional, command, migration, query
from totora.classes.transactions.running import RUNNING

pytestmark = pytest.mark.slow


class Ledger(Transactional):
    accounts: Table[str, int]

    @command
    def open(self, name: str) -> None:
        self.accounts[name] = 1

    @query
    def view(self) -> tuple[dict[str, int], int]:
        return dict(self.accounts), self.program_version


def later_ledger(wait):
    class Later(Ledger):
        @migration(2)
        def convert(self) -> None:
            self.accounts["ann"] = 2
            wait(self)

    return Later("Ledger")


RELEASED = threading.Event()


@pytest.fixture(autouse=True)
def released_afterwards():
    RELEASED.clear()
    yield
    RELEASED.set()
    eventually_in_thread("the end of the migration", lambda: not RUNNING)


def spin(ledger):
    while not RELEASED.is_set():
        len(ledger.accounts)


def spin_without_state(_):
    RELEASED.wait()


def swallow_first(ledger):
    try:
        spin(ledger)
    except BaseException:
        spin(ledger)


def swallow_and_return(ledger):
    try:
        spin(ledger)
    except BaseException:
        return


def node_of(ledger, folder, nodes, limit_s=1, execute_on=None, others=()):
    """limit_s: even a busy machine begins the migration within this time."""
    settings = Settings(request_timeout_s=HANG_S, migration_timeout_s=limit_s, execute_on=execute_on)
    return Node(1, nodes, objects=[ledger, *others], data_dir=folder, settings=settings)


async def filled(folder, others=()):
    nodes = free_addresses(1)
    async with node_of(ledger := Ledger(), folder, nodes, others=others):
        await ledger.open("ann")
    return nodes


@pytest.mark.parametrize("wait", [spin, spin_without_state, swallow_first, swallow_and_return])
@pytest.mark.parametrize("execute_on", ["leader", "all"])
def test_previous_version_is_served_after_the_limit(tmp_path, wait, execute_on):
    async def scenario():
        ledger, nodes = later_ledger(wait), await filled(tmp_path)
        async with node_of(ledger, tmp_path, nodes, execute_on=execute_on) as node:
            failure = await eventually("the failure", lambda: node.status().upgrade.failed_migration)
            assert "the migration Ledger.convert to version 2 did not end within 1 s" in failure
            assert "in spin" in failure
            await ledger.open("bob")
            assert await ledger.view() == ({"ann": 1, "bob": 1}, 1)
            RELEASED.set()
            await eventually("the end of the migration", lambda: not RUNNING)
            assert await ledger.view() == ({"ann": 1, "bob": 1}, 1)

    run(scenario())


def test_migration_is_named_and_does_not_keep_a_node_from_stopping(tmp_path, caplog):
    async def scenario():
        async with node_of(later_ledger(spin), tmp_path, await filled(tmp_path), 10 * HANG_S):
            await eventually("its name", lambda: "executing the migration Ledger.convert" in caplog.text)

    caplog.set_level(logging.WARNING, "totora")
    run(scenario())
    assert "in spin. Commands wait meanwhile" in caplog.text


def test_node_stops_if_a_migration_of_its_applied_state_cannot_be_interrupted(tmp_path, monkeypatch):
    monkeypatch.setattr("totora.classes.node.replica.migration_run.STUCK_NS", 500_000_000)

    class Plain(Replicated):
        count: int

        @command
        def add(self) -> None:
            self.count += 1

    async def scenario():
        nodes = await filled(tmp_path, [Plain()])
        async with node_of(later_ledger(spin_without_state), tmp_path, nodes, others=[Plain()]) as node:
            cause = await node.stopped()
        assert isinstance(cause, LocalFailure)
        assert "Ledger.convert cannot be interrupted" in str(cause)
        async with node_of(ledger := later_ledger(spin), tmp_path, nodes, others=[Plain()]):
            assert await ledger.view() == ({"ann": 1}, 1)

    run(scenario())
