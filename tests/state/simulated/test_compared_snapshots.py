"""`compare` reports machines in memory whose snapshots differ, and changes nothing."""

import pytest

from tests.machinery import probe
from tests.machinery.snapshot_machines import machine_of
from totora import Client, ConfigurationError
from totora.sim.world import World

pytestmark = pytest.mark.slow

Machine = machine_of("list", "list")


def play(scenario, machine=Machine, size=3, seed=1):
    async def main(world):
        await world.start_all()
        ports = world.client_ports(world.fork())
        async with Client(world.addresses, machine=machine, ports=lambda: ports) as client:
            await client.apply(1)
            await scenario(world, client)

    World(seed, size=size, machine=machine).run(main)


@pytest.mark.parametrize("size", [1, 2, 3])
@pytest.mark.parametrize("seed", range(3))
def test_equal_machines_agree_while_commands_continue(size, seed):
    async def scenario(world, client):
        # This node is still saving its state at some comparison points, which it skips.
        probe.replica(world.hosts[1].running).context.keeper.delay_ns = (0, 400_000_000)
        for _ in range(2):
            comparison = world.task(client.compare(timeout_s=60))
            while not comparison.done():
                await client.apply(2)
                await world.sleep(0.05)
            assert comparison.result() is None

    play(scenario, size=size, seed=seed)


@pytest.mark.parametrize(
    ("ids", "groups"),
    [
        ([1], "[1] and [2, 3]"),
        ([2], "[1, 3] and [2]"),
        ([3], "[1, 2] and [3]"),
        ([2, 3], "[1] and [2] and [3]"),
    ],
)
def test_difference_is_only_reported(ids, groups):
    async def scenario(world, client):
        assert await client.compare(timeout_s=60) is None
        for id in ids:
            world.hosts[id].machine.items.append(id)
        difference = await client.compare(timeout_s=60)
        assert f"nodes {groups}" in difference
        assert "equal states may have different bytes" in difference
        await world.sleep(5)
        for id, host in world.hosts.items():
            assert await host.running.query(None) == ([1, id] if id in ids else [1])
        assert not [event for *_, event, _ in world.log if event == "diverged"]
        for id in ids:
            await world.hosts[id].running.repair(min(world.hosts.keys() - ids))
        assert await client.compare(timeout_s=60) is None

    play(scenario)


@pytest.mark.parametrize(
    ("snapshot", "why"), [(None, "cannot be compared"), (lambda _: 1 / 0, "cannot read its state")]
)
def test_machine_without_a_snapshot_is_not_called_equal(snapshot, why):
    async def scenario(world, client):
        with pytest.raises(ConfigurationError, match=why):
            await client.compare(timeout_s=60)

    play(scenario, type("Unsaved", (Machine,), {"snapshot": snapshot}))


def test_member_of_a_release_that_reports_no_checksum_is_named():
    async def scenario(world, client):
        comparer = probe.replica(world.hosts[2].running).auditor.comparer
        comparer.__class__ = type(
            "Earlier", (type(comparer),), {"last_checksum": property(lambda _: 0, lambda *_: None)}
        )
        with pytest.raises(ConfigurationError, match=r"node 2 .* upgrade totora"):
            await client.compare(timeout_s=60)

    play(scenario)
