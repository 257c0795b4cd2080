"""A client writes after so long a pause that the cluster has forgotten its session, and later ones of others."""

import asyncio

import pytest

from totora import Client, Unavailable
from totora.sim.world import World

pytestmark = pytest.mark.slow


def after_pause(pause_s, scenario):
    async def paused(world):
        def client():
            ports = world.client_ports(world.fork())
            return Client(world.addresses, entry_type=str, ports=lambda: ports)

        await world.start_all()
        async with client() as quiet, client() as other:
            # The client moves to the leader now, because a handshake after the pause would tell it the commit index.
            for _ in range(10):
                await quiet.propose("first")
            await world.sleep(0.2)
            await other.propose("other")
            write = world.leader().running.propose("other", timeout_s=pause_s + 10)
            world.loop.spend(pause_s * 10**9)
            await write
            await world.sleep(3)
            return await scenario(world, quiet)

    return World(1, limit_s=10**6).run(paused)


@pytest.mark.parametrize("sent_before_s", [None, 0.0001, 0.001])
def test_writes_survive_a_failover_once_and_in_order(sent_before_s):
    async def scenario(world, client):
        writes = asyncio.gather(*map(client.propose, "abc"))
        if sent_before_s:
            await world.sleep(sent_before_s)
        world.leader().lose_power()
        await writes
        assert [each.value for each in await client.index_range(1)][12:] == list("abc")

    after_pause(7_200, scenario)


@pytest.mark.parametrize("fails", [False, True])
def test_write_is_as_quick_as_after_a_short_pause(fails):
    async def scenario(world, client):
        if fails:
            world.leader().lose_power()
            await world.sleep(3)
        began_ns = world.loop.now_ns
        await client.propose("a")
        return (world.loop.now_ns - began_ns) / 1e9

    assert after_pause(7_200, scenario) < after_pause(60, scenario) + 0.05


def test_write_that_times_out_before_it_is_sent_blocks_nothing():
    async def scenario(world, client):
        world.leader().lose_power()
        with pytest.raises(Unavailable):
            await client.propose("a", timeout_s=0.1)
        await world.sleep(3)
        await client.propose("b")
        assert [each.value for each in await client.index_range(1)][12:] == ["b"]

    after_pause(7_200, scenario)
