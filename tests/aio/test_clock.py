"""Tests of the real clock."""

import asyncio
import sys
import time

import pytest

from support.waiting import run
from totora.aio.system import clock


@pytest.mark.parametrize("has_name", [True, False])
def test_time_passes_while_the_host_sleeps(monkeypatch, has_name):
    hour_ns, slept_ns, real = 3_600 * 10**9, [], time.clock_gettime_ns
    counts_sleep = getattr(time, "CLOCK_BOOTTIME", 7) if sys.platform == "linux" else time.CLOCK_MONOTONIC_RAW
    if not has_name:
        monkeypatch.delattr(time, "CLOCK_BOOTTIME", raising=False)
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
