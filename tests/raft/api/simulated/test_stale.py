"""Tests of reads that accept older data.

Any node answers them immediately, and the data is never older than requested, even during partitions.
"""

from collections.abc import Awaitable, Callable

import pytest

from tests.machinery.simulated.clients import client_of
from totora import Stale
from totora.errors import InvalidRequest, Unavailable
from totora.sim.workloads.key_value import Command, Get, KeyValue, Put
from totora.sim.world import Host, World


def play[R](scenario: Callable[[World], Awaitable[R]], **options: object) -> R:
    return World(1, **options).run(scenario)  # type: ignore[arg-type]


def follower(world: World) -> Host:
    return next(host for host in world.hosts.values() if host.role == "follower")


def test_isolated_node_serves_within_staleness_bound() -> None:
    """After this time it returns an error. It never answers a linearizable read."""

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected()
        host = follower(world)
        entry = await host.running.propose("before")
        await host.running.read_index()
        confirmed_ns = world.loop.now_ns
        world.isolate(host.id)
        leader = world.leader()
        assert leader is not None
        later = await leader.running.propose("it does not hear of this")
        read = await host.running.index_range(entry.index, entry.index, read=Stale(5))
        assert [each.value for each in read] == ["before"]
        assert world.loop.now_ns - confirmed_ns < 1e9, "nobody was asked"
        with pytest.raises(Unavailable):
            await host.running.index_range(entry.index, entry.index, timeout_s=0.5)
        await world.sleep(5)
        with pytest.raises(Unavailable):
            await host.running.index_range(entry.index, entry.index, read=Stale(5), timeout_s=0.5)
        world.heal()
        read = await host.running.index_range(later.index, later.index, read=Stale(0.001))
        assert [each.value for each in read] == ["it does not hear of this"]
        await world.stop_all()

    play(scenario)


def test_stale_query() -> None:
    """The node asks the leader once, and then not again until the result is too old."""

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected()
        host = follower(world)
        await host.running.apply(Put("key", 1))
        assert await host.running.query(Get("key"), read=Stale(1)) == 1
        leader = world.leader()
        assert leader is not None
        await leader.running.apply(Put("key", 2))
        began_ns = world.loop.now_ns
        assert await host.running.query(Get("key"), read=Stale(1)) in (1, 2)
        assert world.loop.now_ns == began_ns
        await world.sleep(1)
        assert await host.running.query(Get("key"), read=Stale(1)) == 2
        await world.stop_all()

    play(scenario, machine=KeyValue, entry_type=Command)


def test_stale_read_from_client() -> None:
    """The client is connected to a node that had contact to a leader recently but no longer has."""

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected()
        host = follower(world)
        entry = await host.running.propose("x")
        await host.running.read_index()
        for other in world.hosts.values():
            if other is not host:
                other.kill()
        async with client_of(world, host.id) as client:
            read = await client.index_range(entry.index, entry.index, read=Stale(5))
            assert [each.value for each in read] == ["x"]
            with pytest.raises(Unavailable):
                await client.index_range(entry.index, entry.index, timeout_s=0.5)
        await world.stop_all()

    play(scenario)


def test_invalid_staleness_is_rejected() -> None:
    """Both kinds of reads return the error as their outcome."""

    async def scenario(world: World) -> None:
        await world.start_all()
        node = world.hosts[1].running
        for asked in (node.index_range(1, 1, read=5), node.query(Get("key"), read=5)):  # type: ignore[arg-type]
            with pytest.raises(InvalidRequest, match="read is Stale"):
                await asked
        await world.stop_all()

    play(scenario, machine=KeyValue, entry_type=Command)


@pytest.mark.parametrize("age", [0, -1, float("nan"), float("inf"), True, "1", None])
def test_staleness_must_be_positive(age: object) -> None:
    with pytest.raises(InvalidRequest, match="max_age_s is a positive number of seconds"):
        Stale(age)  # type: ignore[arg-type]


def test_read_to_the_end_is_answered_on_an_idle_node() -> None:
    """It has two steps. The first is answered at once, while the node passes on the reads that it has collected."""

    async def scenario(world: World) -> None:
        await world.start_all()
        node = world.hosts[1].running
        entry = await node.propose("x")
        await node.read_index()
        assert await node.index_range(1, read=Stale(5)) == [entry]

    play(scenario, limit_s=10)
