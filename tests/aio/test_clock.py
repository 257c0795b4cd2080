"""Tests of the real clock."""

import asyncio
import time

from support.waiting import run
from totora.aio.system import clock


def test_time_passes_while_the_host_sleeps(monkeypatch):
    hour_ns, slept_ns, real = 3_600 * 10**9, [], time.clock_gettime_ns
    counts_sleep = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC_RAW)
    monkeypatch.setattr(time, "clock_gettime_ns", lambda id: real(id) + sum(slept_ns) * (id == counts_sleep))
    monkeypatch.setattr(clock, "SLEEP_CHECK_NS", 1_000_000)

    async def scenario():
        own = clock.LoopClock(asyncio.get_running_loop())
        due, wrong, began_ns = asyncio.Event(), asyncio.Event(), own.now_ns()
        own.call_at(began_ns + hour_ns // 2, wrong.set).cancel()
        own.call_at(began_ns + 2 * hour_ns, wrong.set)
        own.call_at(began_ns + hour_ns, due.set)
        slept_ns.append(hour_ns)
        assert own.now_ns() >= began_ns + hour_ns
        await due.wait()
        assert not wrong.is_set()

    run(scenario())
