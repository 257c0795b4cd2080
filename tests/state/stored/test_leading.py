"""`leading()` with a stored machine begins only when the thread of the machine has done all earlier work."""

import pytest

from tests.state.stored.ledgers import FullLedger
from totora import SqliteMachine
from totora.sim import World
from totora.sim.env.clock import S

pytestmark = pytest.mark.slow


def slow_down(host):
    host.machine_delay_ns = (5 * S, 5 * S)


def test_successor_leads_when_its_machine_has_applied_the_earlier_commands():
    async def scenario(world):
        await world.start_all()
        leader = await world.until(world.leader)
        followers = [host for host in world.hosts.values() if host is not leader]
        for host in followers:
            await host.stop()
            slow_down(host)
            await host.start()
        for name in "abc":
            await leader.running.apply(name, timeout_s=60)
        leader.kill()
        successor = await world.until(world.leader)
        assert len(successor.machine.rows()) < 3, "its machine is behind at the election"
        async with successor.running.leading():
            assert successor.machine.query(None) == ["a", "b", "c"]

    World(1, size=3, machine=FullLedger).run(scenario)


@pytest.mark.parametrize("missing", ["", "c"])
def test_node_leads_after_a_restart_that_skips_the_log(missing):
    """No command follows the first entry of the leader, so that entry alone must let the block begin."""

    async def scenario(world):
        host = world.hosts[1]
        node = await host.start()
        for name in "ab":
            await node.apply(name)
        files = host.machine_files.image
        for name in missing:
            await node.apply(name)
        await host.stop()
        host.machine_files.replace(files)
        slow_down(host)
        node = await host.start()
        async with node.leading():
            assert host.machine.query(None) == ["a", "b", *missing]
            assert [call for call in host.machine.calls if call != "begin"] == [*missing]

    World(1, size=1, machine=FullLedger).run(scenario)


def test_node_leads_when_its_tables_are_migrated():
    class Names(SqliteMachine):
        tables = "CREATE TABLE names (name)"
        migrations = {2: "ALTER TABLE names ADD COLUMN age"}  # noqa: RUF012

        def apply(self, name: str) -> None: ...
        def query(self, _: None) -> None: ...

    async def scenario(world):
        host = world.hosts[1]
        await (await host.start()).query(None)
        await host.stop()
        host.machine_files.replace({})  # So the log repeats the migration.
        slow_down(host)
        async with (await host.start()).leading():
            assert host.machine.version == 2

    World(1, size=1, machine=Names).run(scenario)
