"""Tests of leases from the user's view: they are enabled for the whole cluster, and the leader answers reads
without a round trip (thesis 6.4.1).
"""

from collections.abc import Awaitable, Callable

import pytest

from tests.machinery.simulated.clients import client_of
from totora import ChangeFailed, Leased
from totora.config import Settings
from totora.errors import InvalidRequest
from totora.sim.workloads.key_value import Command, Get, KeyValue, Put
from totora.sim.world import Host, World

LEASE_S = 0.5


def play[R](scenario: Callable[[World], Awaitable[R]], **options: object) -> R:
    return World(1, **options).run(scenario)  # type: ignore[arg-type]


async def leased(world: World) -> tuple[Host, Host]:
    """Enable leases. Return the leader, which holds a lease, and a follower."""
    await world.start_all()
    leader = await world.elected()
    membership = await leader.running.members.lease(LEASE_S)
    assert membership.lease_s == LEASE_S
    await world.sleep(0.5)
    return leader, next(host for host in world.hosts.values() if host is not leader)


@pytest.mark.slow
def test_leader_lease_read_is_local() -> None:
    """A read takes no time. Without `read=Leased()`, the leader confirms it with the other nodes."""

    async def scenario(world: World) -> None:
        leader, _ = await leased(world)
        node = leader.running
        await node.apply(Put("key", 1))
        index = node.status().commit_index
        began_ns = world.loop.now_ns
        assert await node.query(Get("key"), read=Leased()) == 1
        assert len(await node.index_range(1, index, read=Leased())) == 1
        assert world.loop.now_ns == began_ns
        assert await node.query(Get("key")) == 1
        assert world.loop.now_ns > began_ns
        await world.stop_all()

    play(scenario, machine=KeyValue, entry_type=Command)


@pytest.mark.slow
def test_follower_lease_read_contacts_only_leader() -> None:
    """All other nodes are stopped, and the leader answers until its lease ends."""

    async def scenario(world: World) -> None:
        leader, follower = await leased(world)
        entry = await follower.running.propose("x")
        for host in world.hosts.values():
            if host not in (leader, follower):
                host.kill()
        world.network.hold(leader.name, follower.name)
        asked = follower.running.index_range(entry.index, entry.index, read=Leased())
        await world.sleep(0.05)
        assert not asked.done()
        world.network.release(leader.name, follower.name)
        assert [each.value for each in await asked] == ["x"]
        await world.stop_all()

    play(scenario)


def test_client_uses_and_configures_lease() -> None:
    """The client can be connected to any node."""

    async def scenario(world: World) -> None:
        leader, follower = await leased(world)
        entry = await leader.running.propose("x")
        async with client_of(world, follower.id) as client:
            asked = [
                client.index_range(entry.index, entry.index, read=read) for read in (Leased(), None, Leased())
            ]
            assert [[each.value for each in await read] for read in asked] == [["x"]] * 3
            membership = await client.members.list()
            assert membership.lease_s == LEASE_S
            assert (await client.members.lease(None)).lease_s is None
        assert leader.running.status().lease_s is None
        assert [
            e.value for e in await leader.running.index_range(entry.index, entry.index, read=Leased())
        ] == ["x"]
        await world.stop_all()

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("lease_s", [0.1, 0.5, 0.9])
def test_leader_that_dies_is_replaced_once_its_lease_is_over(lease_s: float) -> None:
    """The election does not begin earlier, and then takes as long as without leases."""

    async def scenario(world: World) -> None:
        leader, follower = await leased(world)
        await follower.running.members.lease(lease_s) if lease_s != LEASE_S else None
        await world.sleep(2)
        killed_ns = world.loop.now_ns
        leader.kill()
        await world.until(lambda: any(host.up and host.role == "leader" for host in world.hosts.values()))
        took_s = (world.loop.now_ns - killed_ns) / 1e9
        # The last heartbeat was received at most 0.1 s before.
        assert lease_s - Settings().heartbeat_s < took_s < lease_s + 0.15
        await world.stop_all()

    play(scenario)


@pytest.mark.slow
def test_lease_setting_survives_restart() -> None:
    async def scenario(world: World) -> None:
        await leased(world)
        await world.stop_all()
        await world.start_all()
        leader = await world.elected()
        assert leader.running.status().lease_s == LEASE_S
        await world.sleep(0.5)
        began_ns = world.loop.now_ns
        await leader.running.index_range(1, 1, read=Leased())
        assert world.loop.now_ns == began_ns
        await world.stop_all()

    play(scenario)


def test_invalid_lease_is_refused() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected()
        for given in (0, -1, True, "1", float("nan"), float("inf")):
            with pytest.raises(InvalidRequest, match="a lease is a positive number of seconds, or None"):
                await leader.running.members.lease(given)  # type: ignore[arg-type]
        with pytest.raises(ChangeFailed, match="a lease is shorter than election_min_s, 1 s"):
            await leader.running.members.lease(1)
        with pytest.raises(ChangeFailed, match="there are no leases already"):
            await leader.running.members.lease(None)
        with pytest.raises(InvalidRequest, match=r"read is Stale\(max_age_s\), Leased\(\), or None"):
            await leader.running.index_range(1, 1, read="leased")  # type: ignore[arg-type]
        await world.stop_all()

    play(scenario)
