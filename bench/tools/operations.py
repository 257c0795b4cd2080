"""Measure every operation of the ready-made objects and of etcd's store, with large states and waiters.

    python -m bench.operations [--items 100000,1000000] [--waiters 1000] [--only Dict]

Each object has a new process, with a node for each size that keeps its log in memory. The garbage
collector is off. Prints one JSON line for each operation, size and number of waiters: the processor
time of a call in each round, the longest step of the event loop, and the growth of the memory.

Calls are made one at a time, so their time includes Raft, but no disk or network. Periodic checkpoints are off, and
filling bypasses the log. Keys and values have about 16 bytes. Waiters are watchers, callers of a lock or barrier, or
workers, and wait for something else. A step is the time for which no heartbeat can be sent, measured to about 1 ms.
"""

import asyncio
import gc
import logging
import multiprocessing
import os
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count, islice
from typing import Final
from unittest.mock import patch

from bench.harness.options import argument_parser, numbers
from bench.harness.output import emit, reporting_failure
from bench.harness.steps import Cost, cost_of
from bench.harness.usage import memory_bytes
from bench.workloads.collections import DictWorkload, SetWorkload
from bench.workloads.etcd import EtcdWorkload
from bench.workloads.leased import BarriersWorkload, LocksWorkload, QueueWorkload
from bench.workloads.workload import TTL_NS, Operation, Workload
from support.ports import free_addresses
from totora import Node, Settings
from totora.classes.objects import Objects
from totora.raft.system.loops import new_event_loop
from totora.state.machine.steps import portions
from totora.state.replica.saving import checkpoints

__all__ = ["WORKLOADS", "main", "measure"]

WORKLOADS: Final[dict[str, Callable[[int], Workload]]] = {
    "Dict": DictWorkload,
    "Set": SetWorkload,
    "Etcd": EtcdWorkload,
    "Queue": QueueWorkload,
    "Locks": LocksWorkload,
    "Barriers": BarriersWorkload,
}
ROUNDS: Final = 3
IDLE_S: Final = 0.02
MIB: Final = 1 << 20


async def measure(name: str, sizes: list[int], waiters: int, calls: int) -> None:
    """Measure one object. Sizes and waiters alternate in each round, because the speed of a machine drifts."""
    states = [_State(name, items, calls) for items in sizes]
    async with AsyncExitStack() as nodes:
        for state in states:
            await nodes.enter_async_context(state.node)
            await state.fill()
        for state in states:
            await state.measure_snapshot()
        for state in states * ROUNDS:
            await state.measure_round()
            async with state.waiters(waiters):
                await state.measure_round()
        for state in states:
            state.emit_rounds()
            async with state.waiters(waiters):
                await state.measure_bulk()


class _State:
    """A node with one object of one size. calls: of each operation in a round."""

    def __init__(self, name: str, items: int, calls: int) -> None:
        self._calls = calls
        self._name = name
        self._workload = workload = WORKLOADS[name](items)
        self._new_keys = (f"{workload.key(number)}+{number}" for number in count())
        self._waiting: list[asyncio.Task[None]] = []
        self._costs = defaultdict[tuple[str, int], list[Cost]](list)
        self._objects = Objects(workload.objects)
        self.node = Node(
            1,
            free_addresses(1),
            objects=self._objects,
            settings=Settings(request_timeout_s=600),
            data_dir=":memory:",
        )

    async def fill(self) -> None:
        await self._workload.values.delete("")  # A snapshot needs a command in the log.
        before_bytes = memory_bytes(os.getpid())
        cost = await cost_of(self._grow())
        self._emit(waiters=0, bulk=f"{self._name}: filling", cpu_s=cost.cpu_s, **_worst([cost]))
        self._emit(waiters=0, state_mib=(memory_bytes(os.getpid()) - before_bytes) / MIB)

    async def _grow(self) -> None:
        """The longest step is that of the rare write for which a table must grow."""
        for _ in portions(self._workload.fill()):
            await asyncio.sleep(0)

    @asynccontextmanager
    async def waiters(self, count: int) -> AsyncGenerator[None]:
        self._waiting = [
            asyncio.create_task(self._workload.wait(key)) for key in islice(self._new_keys, count)
        ]
        try:
            await _until_idle()
            yield
            if ended := next((task for task in self._waiting if task.done()), None):
                raise RuntimeError("a waiter ended during the measurement") from ended.exception()
        finally:
            for task in self._waiting:
                task.cancel()
            await asyncio.gather(*self._waiting, return_exceptions=True)
            self._waiting = []
        await _until_idle()

    async def measure_round(self) -> None:
        for operation in self._workload.operations():
            self._costs[operation.name, len(self._waiting)].append(await self._cost(operation, self._calls))

    def emit_rounds(self) -> None:
        for (name, waiters), costs in self._costs.items():
            cpu_us = [round(cost.cpu_s / self._calls * 1e6, 1) for cost in costs]
            self._emit(waiters=waiters, operation=name, cpu_us=cpu_us, **_worst(costs))

    async def measure_snapshot(self) -> None:
        await self._once(Operation(f"{self._name}: snapshot", lambda _: self.node.snapshot()))
        # A running node also restores in another thread.
        copy = Objects(WORKLOADS[self._name](0).objects)
        parts = iter(list(self._objects.snapshot()))
        await self._once(
            Operation(f"{self._name}: restore", lambda _: asyncio.to_thread(copy.restore, parts))
        )

    async def measure_bulk(self) -> None:
        for operation in self._workload.bulk_operations():
            await self._once(operation)

    async def _once(self, operation: Operation) -> None:
        with reporting_failure(operation.name):
            cost = await self._cost(operation, 1)
            self._emit(waiters=len(self._waiting), bulk=operation.name, cpu_s=cost.cpu_s, **_worst([cost]))

    async def _cost(self, operation: Operation, calls: int) -> Cost:
        arguments = [await operation.prepare(key) for key in islice(self._new_keys, calls)]

        async def call_all() -> None:
            for argument in arguments:
                await operation.run(argument)

        return await cost_of(call_all())

    def _emit(self, **fields: object) -> None:
        emit(object=self._name, items=self._workload.items, **fields)


def _worst(costs: list[Cost]) -> dict[str, float]:
    return {
        "step_ms": max(cost.step_s for cost in costs) * 1e3,
        "grown_mib": max(cost.grown_bytes for cost in costs) / MIB,
    }


async def _until_idle() -> None:
    used_s = IDLE_S
    while used_s > IDLE_S / 10:
        began_s = time.thread_time()
        await asyncio.sleep(IDLE_S)
        used_s = time.thread_time() - began_s


def _in_process(name: str, sizes: list[int], waiters: int, calls: int) -> None:
    logging.disable(logging.WARNING)
    gc.disable()
    # A periodic checkpoint would count as the cost of some operation. The snapshot shows what it costs.
    with (
        patch.object(checkpoints, "INTERVAL_NS", TTL_NS),
        asyncio.Runner(loop_factory=new_event_loop) as runner,
    ):
        runner.run(measure(name, sizes, waiters, calls))


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--items", type=numbers, default=[100_000, 1_000_000])
    parser.add_argument("--waiters", type=int, default=1_000)
    parser.add_argument("--calls", type=int, default=30, help="calls of each operation in a round")
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=WORKLOADS)
    options = parser.parse_args()
    for name in options.only:
        arguments = name, options.items, options.waiters, options.calls
        process = multiprocessing.get_context("fork").Process(target=_in_process, args=arguments)
        process.start()
        process.join()
        if process.exitcode:
            emit(error=f"{name}: exit code {process.exitcode}")


if __name__ == "__main__":
    main()
