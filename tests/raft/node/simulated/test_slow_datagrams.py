"""A follower catches up without TCP, although the queue of its link is shorter than the largest datagram."""

import asyncio
import random

import pytest

from tests.raft.node.simulated.networks import Blobs, block_tcp, record_datagrams
from totora import Client, Settings
from totora.sim.world import SEGMENT_BYTES, World

pytestmark = pytest.mark.slow

BYTE_NS = 800
"""10 Mbit/s."""

QUEUE_NS = 20_000_000


def slow_down(world, host):
    """A datagram that does not fit into the queue is lost, but its first fragments still occupy the link."""
    send, free_ns = world.network.send_datagram, 0

    def send_slowly(sender, to, data):
        nonlocal free_ns
        if to != host.address:
            send(sender, to, data)
            return
        now = world.loop.now_ns
        sent_ns = max(free_ns, now) + len(data) * BYTE_NS
        free_ns = min(sent_ns, now + QUEUE_NS)
        if sent_ns == free_ns:
            world.loop.call_at_ns(sent_ns, lambda: send(sender, to, data))

    world.network.send_datagram = send_slowly


async def write(caller):
    rng = random.Random(1)  # Snapshots are compressed.
    await asyncio.gather(*(caller.propose(rng.randbytes(1_000)) for _ in range(200)))


async def leave_behind(world, source):
    await world.start_all()
    leader = await world.elected()
    node, follower = leader.running, world.hosts[leader.id % 3 + 1]
    await follower.stop()
    if source == "client":
        ports = world.client_ports(world.fork())
        async with Client(world.nodes, entry_type=bytes, ports=lambda: ports) as client:
            await write(client)
    elif source == "single entries":
        for _ in range(50):
            await node.propose(bytes(4_000))
    else:
        await write(node)
    if source == "snapshot":
        for _ in range(4):
            await node.propose(b"")
            await node.snapshot()
    return follower


async def catch_up(world, follower, source):
    await follower.start()
    await world.until(lambda: sum(map(len, follower.machine.parts)) == 200_000, within_s=10)
    assert any(event == "snapshot_installed" for _, _, event, _ in world.log) == (source == "snapshot")


def run(scenario):
    world = World(1, settings=Settings(transport="udp", segment_bytes=SEGMENT_BYTES), machine=Blobs)
    block_tcp(world)
    world.run(scenario)


@pytest.mark.parametrize("source", ["node", "client", "single entries", "snapshot"])
def test_follower_catches_up_on_a_slow_link(source):
    async def scenario(world):
        follower = await leave_behind(world, source)
        slow_down(world, follower)
        await catch_up(world, follower, source)

    run(scenario)


@pytest.mark.parametrize("source", ["node", "snapshot"])
def test_datagrams_are_large_on_a_good_link(source):
    async def scenario(world):
        follower = await leave_behind(world, source)
        datagrams = record_datagrams(world)
        await catch_up(world, follower, source)
        assert sum(size for size in map(len, datagrams) if size > 32_000) > 200_000

    run(scenario)


def test_batches_of_the_leader_share_a_datagram():
    async def scenario(world):
        await world.start_all()
        node = (await world.elected()).running
        await node.propose(b"")
        await world.sleep(1)
        datagrams = record_datagrams(world)
        await asyncio.gather(*(node.propose(bytes(1_000)) for _ in range(30)))
        assert max(map(len, datagrams)) > 30_000

    run(scenario)
