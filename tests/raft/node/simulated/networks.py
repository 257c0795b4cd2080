"""Simulated clusters whose links are all impaired in the same way, and writers that go on meanwhile."""

import asyncio
import random
from contextlib import asynccontextmanager
from itertools import permutations

from totora import Settings
from totora.sim.env.clock import MS, S
from totora.sim.world import World

NETWORKS = {
    "clean": {},
    "1 % loss": {"loss": 0.01},
    "5 % loss": {"loss": 0.05},
    "no fragments": {"drops_fragments": True},
    "narrow": {"bytes_per_s": 500_000},
    "distant": {"delay_ns": (50 * MS, 50 * MS)},
}


class Blobs:
    def __init__(self):
        self.parts = []

    def apply(self, command: bytes) -> None:
        self.parts.append(command)

    def query(self, query: None) -> int:
        return len(self.parts)

    def snapshot(self):
        return list(self.parts)

    def restore(self, parts):
        self.parts = list(parts)


def impair(world, **fields):
    for one, other in permutations(world.hosts.values(), 2):
        for name, value in fields.items():
            setattr(world.network.link(one.name, other.name), name, value)


def block_tcp(world, *, is_silent=False):
    """Let a firewall reject or drop new connections between nodes. Returns a list that gets the time of each."""
    connect, attempts = world.network.connect, []

    def blocked(port, address, handler):
        if all(port.host != host.name for host in world.hosts.values()):
            connect(port, address, handler)
            return
        attempts.append(world.loop.now_ns)
        closed = address[0], 9
        if is_silent:
            world.network.silent.add(closed)
        connect(port, closed, handler)

    world.network.connect = blocked
    return attempts


def record_datagrams(world):
    send, sent = world.network.send_datagram, []

    def record(sender, to, data):
        sent.append(data)
        send(sender, to, data)

    world.network.send_datagram = record
    return sent


async def started(world):
    """Start the nodes, and return the hosts of the leader and of both followers."""
    await world.start_all()
    leader = await world.elected()
    await leader.running.propose(b"first")
    await world.sleep(0.5)
    return leader, *(host for host in world.hosts.values() if host is not leader)


class Writer:
    """Writes different entries of one size. A failed write fails the test."""

    def __init__(self, world, caller, size_bytes):
        self.world, self.caller, self.size_bytes = world, caller, size_bytes
        self.written, self.seconds = [], []
        self._random = random.Random(1)  # Snapshots are compressed, so zeros would make them tiny.

    async def write(self, count=1):
        values = [self._random.randbytes(self.size_bytes) for _ in range(count)]
        began_ns = self.world.loop.now_ns
        await asyncio.gather(*map(self.caller.propose, values))
        self.seconds.append((self.world.loop.now_ns - began_ns) / S)
        self.written += values

    @asynccontextmanager
    async def writing(self):
        async def repeat():
            while not is_over:
                await self.write()
                await self.world.sleep(0.3)

        is_over = False
        task = self.world.task(repeat())
        yield
        is_over = True
        await task


def run(scenario, transport="udp", machine=lambda: None, **settings):
    settings = Settings(transport=transport, **{"segment_bytes": 1 << 16, **settings})
    return World(1, settings=settings, entry_type=bytes, machine=machine).run(scenario)
