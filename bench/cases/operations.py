"""Measure every operation of the ready-made objects and of etcd's store, with large states and waiters.

    python -m bench.operations [--items 100000,1000000] [--waiters 1000] [--only Dict]

Each object and size has a new process, with one node that keeps its log in memory. The garbage
collector is off. Prints one JSON line for each operation, size and number of waiters: the processor
time of a call in each round, the longest step of the event loop, and the growth of the memory.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import multiprocessing
import os
import time
from collections.abc import Callable
from itertools import count, islice
from typing import Any, Final

from bench.harness.options import argument_parser, numbers
from bench.harness.output import emit, reporting_failure
from bench.harness.steps import Cost, cost_of
from bench.harness.usage import memory_bytes
from bench.workloads.collections import DictWorkload, SetWorkload
from bench.workloads.etcd import EtcdWorkload
from bench.workloads.leased import BarriersWorkload, LocksWorkload, QueueWorkload
from bench.workloads.workload import Operation, Workload
from support.ports import free_addresses
from totora import Node, Settings
from totora.aio.system.loops import new_event_loop

__all__ = ["WORKLOADS", "Benchmark", "main"]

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


class Benchmark:
    """The measurements of one object with one size. calls: of each operation in a round."""

    def __init__(self, name: str, items: int, waiters: int, calls: int) -> None:
        self._name, self._waiters, self._calls = name, waiters, calls
        self._workload = workload = WORKLOADS[name](items)
        self._new_keys = (f"{workload.key(number)}+{number}" for number in count())
        self._waiting: list[asyncio.Task[None]] = []

    async def run(self) -> None:
        settings = Settings(request_timeout_s=600)
        async with Node(1, free_addresses(1), objects=self._workload.objects, settings=settings) as node:
            await self._measure(node)

    async def _measure(self, node: Node[Any, Any, Any, Any]) -> None:
        workload = self._workload
        await workload.values.delete("")
        before_bytes = memory_bytes(os.getpid())
        workload.fill()
        self._emit(state_mib=(memory_bytes(os.getpid()) - before_bytes) / MIB)
        await self._once(Operation(f"{self._name}: snapshot", lambda _: node.snapshot()))
        await self._rounds()
        self._waiting = [asyncio.create_task(workload.wait(number)) for number in range(self._waiters)]
        try:
            await self._rounds()
            if any(task.done() for task in self._waiting):
                raise RuntimeError("a waiter has ended, so the operations had fewer than reported")
            for operation in workload.bulk_operations():
                await self._once(operation)
        finally:
            for task in self._waiting:
                task.cancel()
            await asyncio.gather(*self._waiting, return_exceptions=True)

    async def _rounds(self) -> None:
        await _until_idle()
        operations = self._workload.operations()
        rounds = [[await self._cost(each, self._calls) for each in operations] for _ in range(ROUNDS)]
        for operation, *costs in zip(operations, *rounds, strict=True):
            cpu_us = [round(cost.cpu_s / self._calls * 1e6, 1) for cost in costs]
            self._emit(operation=operation.name, cpu_us=cpu_us, **_worst(costs))

    async def _once(self, operation: Operation) -> None:
        with reporting_failure(operation.name):
            cost = await self._cost(operation, 1)
            self._emit(bulk=operation.name, cpu_s=cost.cpu_s, **_worst([cost]))

    async def _cost(self, operation: Operation, calls: int) -> Cost:
        arguments = [await operation.prepare(key) for key in islice(self._new_keys, calls)]

        async def call_all() -> None:
            for argument in arguments:
                await operation.run(argument)

        return await cost_of(call_all())

    def _emit(self, **fields: object) -> None:
        emit(object=self._name, items=self._workload.items, waiters=len(self._waiting), **fields)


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


def _in_process(name: str, items: int, waiters: int, calls: int) -> None:
    logging.disable(logging.WARNING)
    gc.disable()
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(Benchmark(name, items, waiters, calls).run())


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--items", type=numbers, default=[100_000, 1_000_000])
    parser.add_argument("--waiters", type=int, default=1_000)
    parser.add_argument("--calls", type=int, default=50, help="calls of each operation in a round")
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=WORKLOADS)
    options = parser.parse_args()
    for name in options.only:
        for items in options.items:
            process = multiprocessing.get_context("fork").Process(
                target=_in_process, args=(name, items, options.waiters, options.calls)
            )
            process.start()
            process.join()
            if process.exitcode:
                emit(error=f"{name} with {items:,} items: exit code {process.exitcode}")


if __name__ == "__main__":
    main()
