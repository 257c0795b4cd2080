"""Counts the work of the leader and of a follower for one group of commands, in a simulated cluster."""

import asyncio
import sys
from collections.abc import Mapping
from contextlib import AsyncExitStack
from functools import partial
from types import FrameType
from typing import Final, NamedTuple

from support.counts import SEGMENT_BYTES, Profiler
from totora import Client, Settings, Table, Transactional, command
from totora.classes.objects import Objects
from totora.sim.env.gate import Gate
from totora.sim.world import Host, World

CALLS: Final = 40
"""Of each worker."""

SYNC_NS: Final = 300_000


class Counters(Transactional):
    counts: Table[int, int]

    @command
    def add(self, key: int) -> int:
        self.counts[key] = count = self.counts.get(key, 0) + 1
        return count


class Work(NamedTuple):
    """What one node does for a group. calls: of Python functions, by function. sends: writes to a connection."""

    calls: Mapping[str, float]
    sends: float
    syncs: float


class GroupCount(NamedTuple):
    """commands: the mean size of a group, which is what the leader appends in one step."""

    commands: float
    leader: Work
    follower: Work


def count_group(workers: int) -> GroupCount:
    """Count for this many clients of the leader, each with one call at a time."""
    settings = Settings(segment_bytes=SEGMENT_BYTES)
    world = World(seed=1, machine=lambda: Objects([Counters()]), settings=settings)
    return world.run(partial(_count, workers))


async def _count(workers: int, world: World) -> GroupCount:
    await world.start_all()
    leader = await world.elected()
    follower = next(host for host in world.hosts.values() if host is not leader)
    profilers = {host.gate: Profiler("state/machine", "classes") for host in (leader, follower)}

    def profile(frame: FrameType, event: str, argument: object) -> None:
        if event == "call" and (gate := Gate.inside()) in profilers:
            profilers[gate](frame, event, argument)

    async def work(counters: Counters, calls: int) -> None:
        for key in range(calls):
            await counters.add(key)

    async with AsyncExitStack() as stack:
        callers = [Counters() for _ in range(workers)]
        for each in callers:
            ports = partial(world.client_ports, world.fork())
            await stack.enter_async_context(Client({leader.id: leader.address}, objects=[each], ports=ports))
        await asyncio.gather(*(work(each, 2) for each in callers))
        await world.sleep(0.2)
        for host in world.hosts.values():
            host.writer.delay_ns = SYNC_NS, SYNC_NS
            host.disk.operations.clear()
            host.disk.keeps_operations = True
        sys.setprofile(profile)
        try:
            await asyncio.gather(*(work(each, CALLS) for each in callers))
            await world.until(lambda: follower.running.status().applied_index == leader.raft.commit_index)
        finally:
            sys.setprofile(None)
        groups = _times(profilers[leader.gate].calls, "effects_proposed")
        works = [_work(host, profilers[host.gate].calls, groups) for host in (leader, follower)]
    await world.stop_all()
    return GroupCount(workers * CALLS / groups, *works)


def _times(calls: Mapping[str, int], function: str) -> int:
    return sum(times for name, times in calls.items() if name.endswith(f" {function}"))


def _work(host: Host, calls: Mapping[str, int], groups: int) -> Work:
    syncs = sum(what == "sync" for what, _, _ in host.disk.operations)
    each = {name: times / groups for name, times in calls.items()}
    return Work(each, _times(calls, "StreamEnd.flush") / groups, syncs / groups)
