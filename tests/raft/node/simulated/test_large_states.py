"""Tests of members that join over slow connections, or with a state that takes minutes to transfer and verify."""

import random
from base64 import b85encode
from collections.abc import Callable

import pytest

from totora import Settings, config
from totora.raft.core import replication
from totora.sim.workloads.key_value import Command, Get, KeyValue, Put
from totora.sim.world import Host, World

pytestmark = pytest.mark.slow

STATE_BYTES = 1_500_000
KEYS = 200
SETTINGS = Settings(snapshot_bytes=400_000, segment_bytes=256 << 10)

GIB = 1 << 30
LINE_BYTES_PER_S = 32 << 20
"""The default of `snapshot_rate_bytes`."""
DISK_BYTES_PER_S = 100 << 20
"""The rate at which a node verifies a state."""


def seconds_to_join(prepare: Callable[[World, Host], None]) -> float:
    """Return the time until a fourth node, which needs a snapshot, is a voter.

    prepare: a function that gets the new node before it starts.
    """

    async def scenario(world: World) -> float:
        new = world.hosts[4]
        for id in (1, 2, 3):
            await world.hosts[id].start()
        leader = await world.until(world.leader)
        rng = random.Random(1)
        for number in range(KEYS):
            value = b85encode(rng.randbytes(STATE_BYTES // KEYS * 4 // 5)).decode()
            await leader.running.apply(Put(f"key {number}", value))
        await world.sleep(1)
        assert leader.running.status().first_index > 1, "the log's beginning is gone"
        prepare(world, new)
        await new.start()
        began_ns = world.loop.now_ns
        await leader.running.members.add(4, world.addresses[4], timeout_s=3_000)
        elapsed_s = (world.loop.now_ns - began_ns) / 1e9
        assert await new.running.query(Get("key 0"), timeout_s=3_000) is not None
        await world.stop_all()
        return elapsed_s

    return World(1, joiners=1, machine=KeyValue, entry_type=Command, settings=SETTINGS).run(scenario)


def slow_lines(world: World, new: Host, delay_s: float, bytes_per_s: float) -> None:
    for other in world.hosts.values():
        for link in ((other.name, new.name), (new.name, other.name)):
            world.network.set_distance(*link, round(delay_s * 1e9), round(bytes_per_s))


def test_node_joins_over_slow_link() -> None:
    """The time is that of one transfer over the connection. No part of the snapshot is sent twice."""
    elapsed_s = seconds_to_join(lambda world, new: slow_lines(world, new, 0.05, STATE_BYTES / 25))
    assert 20 <= elapsed_s <= 40


def test_node_joins_a_cluster_with_a_large_state(monkeypatch: pytest.MonkeyPatch) -> None:
    """State and messages are small, and the connection and the disk of the new node are slower by the same factor.

    All steps take as long as with gigabytes.
    """
    monkeypatch.setattr(config, "CHUNK_BYTES", 8 << 10)
    monkeypatch.setattr(replication, "APPEND_BYTES_MAX", 8 << 10)
    large_bytes = 10 * GIB
    scale = large_bytes / STATE_BYTES

    def prepare(world: World, new: Host) -> None:
        slow_lines(world, new, 0.001, LINE_BYTES_PER_S / scale)
        new.snapshot_bytes_per_s = round(DISK_BYTES_PER_S / scale)

    elapsed_s = seconds_to_join(prepare)
    assert elapsed_s >= large_bytes / LINE_BYTES_PER_S + large_bytes / DISK_BYTES_PER_S
