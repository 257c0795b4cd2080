"""Tests of many clients that make one call at a time, as web workers do."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from itertools import permutations
from statistics import mean
from typing import NamedTuple

from tests.sim.clients import client_elsewhere
from totora.session import arrivals
from totora.sim.world import World

CLIENTS, CALLS = 12, 12


class Cost(NamedTuple):
    """The mean duration of a write, and the messages to one follower for each."""

    write_ms: float
    messages: float


def cost_of_writes(round_trip_ms: int, disk_ms: float, seed: int = 1) -> Cost:
    async def scenario(world: World) -> Cost:
        await world.start_all()
        leader = await world.until(world.leader)
        for one, other in permutations(world.hosts.values(), 2):
            world.network.set_distance(one.name, other.name, round_trip_ms * 500_000)
            one.writer.delay_ns = round(disk_ms * 0.8e6), round(disk_ms * 1.2e6)
        times_ms = []

        async def work(client) -> None:
            for _ in range(CALLS):
                await world.sleep(world.chance.random() * disk_ms / 1e3)
                began_ns = world.loop.now_ns
                await client.propose("x")
                times_ms.append((world.loop.now_ns - began_ns) / 1e6)

        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(client_elsewhere(world, leader.id)) for _ in range(CLIENTS)
            ]
            await asyncio.gather(*(client.propose("connected") for client in clients))
            counters = leader.running._started()._links.counters
            before = counters.sent
            await asyncio.gather(*map(work, clients))
            cost = Cost(mean(times_ms), (counters.sent - before) / 2 / len(times_ms))
        await world.stop_all()
        return cost

    return World(seed, entry_type=str).run(scenario)


def test_clients_share_messages() -> None:
    assert cost_of_writes(round_trip_ms=0, disk_ms=1).messages < 0.4


def test_groups_add_no_latency_on_a_slow_network(monkeypatch) -> None:
    """Without groups, the followers would get an entry earlier, but would be busy with the same write."""
    grouped = cost_of_writes(round_trip_ms=20, disk_ms=1)
    monkeypatch.setattr(arrivals, "HELD_BYTES_MAX", 0)
    single = cost_of_writes(round_trip_ms=20, disk_ms=1)
    assert single.messages >= 1
    assert 20 < grouped.write_ms < single.write_ms * 1.02
