"""The asyncio client. Writes are due at random times (a Poisson process), whether or not earlier ones were answered.

A latency counts from that time, also if the client is late. So a stall counts for every write that it delays.
"""

import asyncio
import gc
import os
import time
from array import array
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from bench.harness.cluster import Worker, python, worker_processes
from bench.harness.folders import scratch
from bench.systems.steady.node import Sample, contexts_of
from bench.systems.steady.states import InMemory, InSqlite, Kind, Order, key_of, random_order
from bench.systems.web.servers import create_certificates, forget_deployment
from support.ports import free_addresses
from totora import Client, Settings
from totora.raft.system.loops import new_event_loop

WINDOW_S: Final = 2.0
TIMEOUT_S: Final = 60.0
TIMER_S: Final = 0.001
"""The resolution of timers, which is part of each latency."""
FILL_ORDERS: Final = 200
TEMPLATES: Final = 1_000
PENDING_MAX: Final = 50_000


class Run(NamedTuple):
    """latencies_s: of the writes that were due in each window of WINDOW_S.

    samples: of all nodes, before the first window and after each.
    stall_s: the longest time without any answer while a write was due.
    busy_share: the share of the host's processor time that the nodes and the client have used.
    """

    latencies_s: Sequence[Sequence[float]]
    samples: Sequence[Sequence[Sample]]
    stall_s: float
    busy_share: float = 0.0

    @property
    def elections(self) -> int:
        first, last = (max(each.term for each in self.samples[at]) for at in (0, -1))
        return last - first

    def windows_with_change(self, field: str) -> list[int]:
        """Those in which this index of the first node has risen."""
        indexes = [getattr(nodes[0], field) for nodes in self.samples]
        return [window for window, (before, after) in enumerate(pairwise(indexes)) if after > before]

    def most(self, field: str) -> list[float]:
        """The largest value of any node after each window."""
        return [max(getattr(each, field) for each in nodes) for nodes in self.samples[1:]]


class _Load:
    def __init__(self, write: Callable[[Order], Awaitable[object]], kind: Kind, windows: int) -> None:
        self._write, self._kind = write, kind
        self._random = Random(1)
        # Creating each order would take more processor time than sending it.
        self._templates = [random_order(0, self._random) for _ in range(TEMPLATES)]
        self.latencies_s = [array("f") for _ in range(windows)]
        self.stall_s = self._answered_s = 0.0
        self._pending: set[asyncio.Future[object]] = set()
        self._error: BaseException | None = None

    async def run(self, began_s: float) -> None:
        """Raises the error of the first write that fails."""
        random, after_s = self._random, 0.0
        while (after_s := after_s + random.expovariate(self._kind.rate)) < len(self.latencies_s) * WINDOW_S:
            while (early_s := began_s + after_s - time.monotonic()) > 0:  # noqa: ASYNC110  A timer may be early.
                await asyncio.sleep(max(early_s, TIMER_S))
            if len(self._pending) >= PENDING_MAX:
                raise RuntimeError(f"this host cannot keep up with {self._kind.rate:g} writes per second")
            if self._error is not None:
                break
            order = replace(
                random.choice(self._templates), key=key_of(random.randrange(self._kind.keys or 1))
            )
            self._pending.add(future := asyncio.ensure_future(self._write(order)))
            future.add_done_callback(partial(self._done, int(after_s / WINDOW_S), began_s + after_s))
        if self._pending:
            await asyncio.wait(self._pending)
        if self._error is not None:
            raise self._error

    def _done(self, window: int, due_s: float, future: asyncio.Future[object]) -> None:
        now_s = time.monotonic()
        self._pending.remove(future)
        if not future.cancelled():
            self._error = future.exception() or self._error
        self.stall_s = max(self.stall_s, now_s - max(self._answered_s, due_s))
        self._answered_s = now_s
        self.latencies_s[window].append(now_s - due_s)


def _sample(nodes: Sequence[Worker]) -> list[Sample]:
    return [Sample(**node.ask("sample")) for node in nodes]


async def _offer(
    write: Callable[[Order], Awaitable[object]], kind: Kind, windows: int, nodes: Sequence[Worker]
) -> Run:
    load, samples = _Load(write, kind, windows), [await asyncio.to_thread(_sample, nodes)]
    gc.collect()
    gc.freeze()  # A pause of the client would look like one of the nodes.
    began_s, client_s = time.monotonic(), time.process_time()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(load.run(began_s))
        for window in range(1, windows + 1):
            await asyncio.sleep(began_s + window * WINDOW_S - time.monotonic())
            samples.append(await asyncio.to_thread(_sample, nodes))
    first_s, last_s = (sum(each.processor_s for each in samples[at]) for at in (0, -1))
    used_s = last_s - first_s + time.process_time() - client_s
    available_s = (time.monotonic() - began_s) * (os.cpu_count() or 1)
    return Run(load.latencies_s, samples, load.stall_s, used_s / available_s)


async def _measure(name: str, kind: Kind, windows: int, nodes: Sequence[Worker], **options: Any) -> Run:
    addresses, random = options.pop("addresses"), Random(0)
    await asyncio.to_thread(_sample, nodes)  # They answer when they have started.
    if name == "log":
        async with Client(addresses, entry_type=Order, **options) as log:
            await log.propose(random_order(0, random))
            return await _offer(log.propose, kind, windows, nodes)
    sqlite = InSqlite()
    client: Any = Client(addresses, machine=sqlite if name == "sqlite" else InMemory, **options)
    store: Callable[[list[Order]], Awaitable[object]] = sqlite.store if name == "sqlite" else client.apply
    async with client:
        for first in range(0, kind.keys, FILL_ORDERS):
            numbers = range(first, min(first + FILL_ORDERS, kind.keys))
            await store([random_order(number, random) for number in numbers])
        run = await _offer(lambda order: store([order]), kind, windows, nodes)
        stored = await sqlite.writes() if name == "sqlite" else await client.query(None)
    if stored != (answered := kind.keys + sum(map(len, run.latencies_s))):
        raise RuntimeError(f"{answered} writes were answered, but {stored} took effect")
    return run


def measure(name: str, kind: Kind, seconds: float, parent: Path | None) -> Run:
    """Start three nodes with mutual TLS, fill their state, and offer the load. Raises if a write fails or is lost."""
    forget_deployment()
    with ExitStack() as stack:
        folder = stack.enter_context(scratch(parent)).resolve()
        create_certificates(folder / "certificates")
        addresses = ",".join(f"{id}={host}:{port}" for id, (host, port) in free_addresses(3).items())
        setup = {"kind": name, "snapshot_mib": kind.snapshot_mib, "nodes": addresses, "folder": str(folder)}
        processes = stack.enter_context(worker_processes())
        nodes = [
            Worker(processes, id, python(setup | {"id": id}, "bench.systems.steady.node")) for id in (1, 2, 3)
        ]
        runner = stack.enter_context(asyncio.Runner(loop_factory=lambda: new_event_loop(use_uvloop=True)))
        tls, settings = contexts_of(folder, "client")[1], Settings(request_timeout_s=TIMEOUT_S)
        windows = max(1, round(seconds / WINDOW_S))
        return runner.run(
            _measure(name, kind, windows, nodes, addresses=addresses, tls=tls, settings=settings)
        )
