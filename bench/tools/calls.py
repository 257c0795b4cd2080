"""Measure the latency of each client call through each node.

    python -m bench.calls [--rounds 30]

The nodes are separate processes without data directories, so the results show the cost of messages.
One client is connected to each node. In each round every client makes every call once, one at a
time. The results are medians in milliseconds. `ratio` compares a call through a follower with the
same call through the leader. A call through a follower needs one more round trip, and must not wait
for a heartbeat (100 ms).
"""

from __future__ import annotations

import asyncio
import json
import statistics
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final, TypeAlias

from bench.harness.cluster import Cluster, running
from bench.harness.options import argument_parser
from support.settling import make_leader
from totora import Client
from totora.objects import Dict, Locks

__all__ = ["main"]

NODES: Final = 3
KEY: Final = "key"
BEFORE_S: Final = 0.01
"""The time after which a waiting call has certainly begun to wait."""


class Caller:
    """The clients of one node in each of two clusters: one with a log, one with replicated objects."""

    def __init__(self, id: int, logs: Cluster, objects: Cluster) -> None:
        self.values = Dict(bytes)
        self.locks = Locks()
        self.log: Client[bytes] = Client({id: logs.nodes[id]}, entry_type=bytes)
        self.objects = Client({id: objects.nodes[id]}, objects=[self.values, self.locks])


async def timed(call: Awaitable[object]) -> float:
    began = time.perf_counter()
    await call
    return time.perf_counter() - began


async def propose(caller: Caller, _: Caller) -> float:
    return await timed(caller.log.propose(b"entry"))


async def range_read(caller: Caller, _: Caller) -> float:
    return await timed(caller.log.index_range(1, 1))


async def watch(caller: Caller, leader: Caller) -> float:
    """Measure the time from proposing an entry at the leader until a watch yields it."""

    async def seen() -> float:
        await anext(caller.log.watch())
        return time.perf_counter()

    waiting = asyncio.ensure_future(seen())
    await asyncio.sleep(BEFORE_S)
    began = time.perf_counter()
    await leader.log.propose(b"entry")
    return await waiting - began


async def apply(caller: Caller, _: Caller) -> float:
    return await timed(caller.values.put(KEY, b"value"))


async def query(caller: Caller, _: Caller) -> float:
    return await timed(caller.values.get(KEY))


async def lock(caller: Caller, _: Caller) -> float:
    """Measure the time to take and release a free lock."""

    async def hold() -> None:
        async with caller.locks.lock(KEY):
            pass

    return await timed(hold())


async def lock_handover(caller: Caller, leader: Caller) -> float:
    """Measure the time from releasing a lock at the leader until a waiting client has it."""

    async def taken() -> float:
        async with caller.locks.lock(KEY):
            return time.perf_counter()

    held = await leader.locks.lock(KEY).acquire()
    waiting = asyncio.ensure_future(taken())
    await asyncio.sleep(BEFORE_S)
    began = time.perf_counter()
    await held.release()
    return await waiting - began


Call: TypeAlias = Callable[[Caller, Caller], Awaitable[float]]
"""Makes a call and returns the time that it took, in seconds. The second argument is the caller of the leader."""

CALLS: Final[tuple[Call, ...]] = (propose, range_read, watch, apply, query, lock, lock_handover)


@asynccontextmanager
async def callers(logs: Cluster, objects: Cluster) -> AsyncGenerator[list[Caller]]:
    """Yield a caller for each node. The first node leads both clusters."""
    found = [Caller(id, logs, objects) for id in logs.nodes]
    async with AsyncExitStack() as connected:
        for client in (client for caller in found for client in (caller.log, caller.objects)):
            await connected.enter_async_context(client)
            await make_leader(client, min(logs.nodes))
        await found[0].log.propose(b"entry")
        yield found


async def measure(logs: Cluster, objects: Cluster, rounds: int) -> dict[tuple[Call, bool], list[float]]:
    """Return the measured times in seconds, by call and by whether it went through the leader."""
    times: defaultdict[tuple[Call, bool], list[float]] = defaultdict(list)
    async with callers(logs, objects) as found:
        for _ in range(rounds):
            for call in CALLS:
                for caller in found:
                    times[call, caller is found[0]].append(await call(caller, found[0]))
    return times


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=30)
    options = parser.parse_args(arguments)
    with running(NODES, None) as logs, running(NODES, None, objects=True) as objects:
        logs.leader()
        objects.leader()
        times = asyncio.run(measure(logs, objects, options.rounds))
    for call in CALLS:
        leader_ms, follower_ms = (statistics.median(times[call, led]) * 1e3 for led in (True, False))
        figures = {"leader_ms": round(leader_ms, 2), "follower_ms": round(follower_ms, 2)}
        ratio = round(follower_ms / leader_ms, 2)
        print(json.dumps({"bench": "calls", "call": call.__name__} | figures | {"ratio": ratio}), flush=True)


if __name__ == "__main__":
    main()
