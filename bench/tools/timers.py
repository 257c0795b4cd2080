"""Measure what pending timers and idle listeners cost other writes, and many timers with one deadline.

    python -m bench.timers [--pending 1000000] [--listeners 1000] [--due 100000]

Three clusters of one node take turns: one has nothing else, one has pending timers, and one has listeners
of another object in ten clients. Prints one JSON line for each round, with the node's processor time for
a write. A client that waits also costs time each second, with or without writes: the next line has that
time, with a client for each listener. The last line is for timers that are due at once on three nodes.

Exits with 1 if a write costs more than 1.5 times as much as with nothing else, or if there is an election.
"""

import asyncio
import resource
import sys
import time
from collections import defaultdict
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit
from bench.harness.usage import Usage
from support.ports import free_addresses
from support.processes import Processes
from support.settling import highest_term, settled
from support.waiting import HANG_S
from totora import Address, Client, Context, Events, Replicated, Service, Settings, command

__all__ = ["main", "measure_deadline", "measure_idle", "measure_writes", "service"]

RATIO_MAX: Final = 1.5
NOTHING: Final = "nothing"
IN_FLIGHT: Final = (1, 1_000)
CLIENTS: Final = 10
IDLE_S: Final = 5.0
TIMERS_PER_COMMAND: Final = 1_000
SETTINGS: Final = Settings(request_timeout_s=HANG_S)


class Tally(Replicated):
    count: int

    @command
    def add(self, amount: int) -> int:
        self.count += amount
        return self.count

    @command
    def add_at(self, when: datetime, timers: int) -> None:
        ctx = Context(self)
        for _ in range(timers):
            ctx.at(when, self.add, 1)


class News(Replicated):
    items = Events(int)

    @command
    def publish(self, item: int) -> None:
        self.items.emit(item)


service: Final = Service(Tally(), News(), settings=SETTINGS)
"""What the nodes run."""


class _Cluster(NamedTuple):
    nodes: dict[int, Address]
    pids: list[int]
    client: Client[Any]
    tally: Tally
    news: News

    async def write(self, writes: int, in_flight: int) -> None:
        numbers = iter(range(writes))

        async def repeat() -> None:
            for _ in numbers:
                await self.tally.add(1)

        await asyncio.gather(*(repeat() for _ in range(in_flight)))

    async def set_timers(self, timers: int, when: datetime) -> None:
        for first in range(0, timers, TIMERS_PER_COMMAND):
            await self.tally.add_at(when, min(TIMERS_PER_COMMAND, timers - first))


@asynccontextmanager
async def _running(count: int, parent: Path) -> AsyncGenerator[_Cluster]:
    nodes, tally, news = free_addresses(count), Tally(), News()
    listed = ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())
    run = [sys.executable, "-m", "totora.cli", "run", "bench.timers:service", f"--nodes={listed}"]
    with scratch(parent) as folder, Processes(folder) as processes:
        for id in nodes:
            processes.start(id, [*run, f"--id={id}", f"--data={folder / str(id)}"])
        async with Client(nodes, objects=[tally, news], settings=SETTINGS) as client:
            await tally.add(0)
            await settled(client, processes)
            yield _Cluster(nodes, processes.pids, client, tally, news)


@asynccontextmanager
async def _listening(cluster: _Cluster, count: int, clients: int) -> AsyncGenerator[None]:
    """Each listener gets an event before the block, waits during it, and gets another one after it."""
    async with AsyncExitStack() as stack:
        objects = [News() for _ in range(min(count, clients))]
        for news in objects:
            await stack.enter_async_context(Client(cluster.nodes, objects=[news], settings=SETTINGS))
        streams = [objects[number % clients].items.listen(after=0) for number in range(count)]
        await cluster.news.publish(1)
        await asyncio.gather(*map(anext, streams))
        waiting = asyncio.gather(*map(anext, streams))
        yield
        await cluster.news.publish(2)
        assert [event.value for event in await waiting] == [2] * count


async def measure_writes(pending: int, listeners: int, writes: int, rounds: int, folder: Path) -> float:
    """Returns the highest ratio of the median costs. writes: in a round with one in flight; else 100 times as many."""
    costs = defaultdict[tuple[str, int], list[float]](list)
    async with AsyncExitStack() as stack:
        names = NOTHING, f"{pending:,} pending timers", f"{listeners:,} listeners of another object"
        clusters = {name: await stack.enter_async_context(_running(1, folder)) for name in names}
        await clusters[names[1]].set_timers(pending, datetime.now(UTC) + timedelta(days=1))
        await stack.enter_async_context(_listening(clusters[names[2]], listeners, CLIENTS))
        for in_flight in IN_FLIGHT * rounds:
            count = writes if in_flight == 1 else 100 * writes
            for name, cluster in clusters.items():
                usage = Usage(cluster.pids)
                await cluster.write(count, in_flight)
                costs[name, in_flight].append(cpu_us := usage.cpu_us(count))
                emit(beside=name, in_flight=in_flight, cpu_us=cpu_us)
    # In a tiny run, the kernel may not have counted any time.
    return max(median(each) / (median(costs[NOTHING, key[1]]) or 1) for key, each in costs.items())


async def measure_idle(clients: int, seconds: float, folder: Path) -> None:
    async with _running(1, folder) as cluster, _listening(cluster, clients, clients):
        usage, began_s = Usage(cluster.pids), time.monotonic()
        await asyncio.sleep(seconds)
        emit(clients=clients, idle_us=usage.cpu_us(clients) / (time.monotonic() - began_s))


async def measure_deadline(timers: int, folder: Path) -> int:
    """Returns the number of elections while the timers are set and run."""
    async with _running(3, folder) as cluster:
        began_s = time.monotonic()
        await cluster.write(timers, max(IN_FLIGHT))
        delay_s = commands_s = time.monotonic() - began_s
        term = await highest_term(cluster.client)
        while True:
            total = await cluster.tally.add(0) + timers
            deadline = datetime.now(UTC) + timedelta(seconds=delay_s)
            await cluster.set_timers(timers, deadline)
            if (left_s := (deadline - datetime.now(UTC)).total_seconds()) > 0:
                break
            # The deadline came before all timers were set.
            await _write_until(cluster.tally, total)
            delay_s = 2 * (delay_s - left_s)
        await asyncio.sleep(left_s)
        longest_s = await _write_until(cluster.tally, total)
        timers_s = (datetime.now(UTC) - deadline).total_seconds()
        elections = await highest_term(cluster.client) - term
    emit(
        due=timers,
        elections=elections,
        timers_s=timers_s,
        relative_time=timers_s / commands_s,
        longest_write_ms=1e3 * longest_s,
    )
    return elections


async def _write_until(tally: Tally, total: int) -> float:
    """Send writes that add nothing until the count is reached. Returns the longest time of one, in seconds."""
    longest_s, count = 0.0, -1
    while count < total:
        began_s = time.monotonic()
        count = await tally.add(0)
        longest_s = max(longest_s, time.monotonic() - began_s)
    assert count == total, "each timer runs once"
    return longest_s


def main() -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--pending", type=int, default=1_000_000, help="timers that are not due")
    parser.add_argument("--listeners", type=int, default=1_000)
    parser.add_argument("--due", type=int, default=100_000, help="timers with one deadline")
    parser.add_argument("--writes", type=int, default=1_000, help="writes in a round with one in flight")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    if min(options.pending, options.listeners, options.due, options.writes, options.rounds) < 1:
        parser.error("each number must be at least 1")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with scratch(options.folder) as folder:
        sizes = options.pending, options.listeners, options.writes, options.rounds
        ratio = asyncio.run(measure_writes(*sizes, folder))
        asyncio.run(measure_idle(options.listeners, IDLE_S, folder))
        elections = asyncio.run(measure_deadline(options.due, folder))
    return int(ratio > RATIO_MAX or elections > 0)


if __name__ == "__main__":
    sys.exit(main())
