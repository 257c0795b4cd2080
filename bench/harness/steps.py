"""Measures what work in this process costs, and how long it keeps the event loop busy."""

import asyncio
import os
import time
from collections.abc import Awaitable
from typing import Final, NamedTuple

from bench.harness.usage import memory_bytes, peak_memory_bytes, reset_peaks

__all__ = ["Cost", "cost_of"]

TICK_S: Final = 0.001


class Cost(NamedTuple):
    """The cost of some work.

    cpu_s: the processor time of all threads.
    step_s: the most processor time between two runs of a timer, which is due every TICK_S. Other threads
        count, because one that holds the interpreter lock stops the event loop.
    grown_bytes: how far the memory of the process rose.
    """

    cpu_s: float
    step_s: float
    grown_bytes: int


async def cost_of(work: Awaitable[object]) -> Cost:
    loop, pid = asyncio.get_running_loop(), os.getpid()
    reset_peaks([pid])
    before_bytes = memory_bytes(pid)
    longest_s = 0.0
    last_s = began_s = time.process_time()
    timer: asyncio.TimerHandle

    def tick() -> None:
        nonlocal longest_s, last_s, timer
        now_s = time.process_time()
        longest_s, last_s = max(longest_s, now_s - last_s), now_s
        timer = loop.call_later(TICK_S, tick)

    timer = loop.call_later(TICK_S, tick)
    try:
        await work
    finally:
        timer.cancel()
    cpu_s, step_s = time.process_time() - began_s, max(longest_s, time.process_time() - last_s)
    return Cost(cpu_s, step_s, max(0, peak_memory_bytes(pid) - before_bytes))
