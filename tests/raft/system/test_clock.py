"""Tests of the real clock."""

import asyncio
import sys
import time

import pytest

from support.waiting import run
from totora.raft.system import clock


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


@pytest.mark.parametrize("delay_ns", [100_000, 400_000, 1_400_000])
def test_waiting_for_a_deadline_does_not_spin(delay_ns):
    """Each timer takes at least one tick of the event loop's clock, which has milliseconds."""
    uvloop = pytest.importorskip("uvloop")

    async def count_timers():
        own, count = clock.LoopClock(asyncio.get_running_loop()), 0
        when_ns = own.now_ns() + delay_ns
        while own.now_ns() < when_ns:
            fired = asyncio.Event()
            own.call_at(when_ns, fired.set)
            await fired.wait()
            count += 1
        return count

    assert max(uvloop.run(count_timers()) for _ in range(5)) <= 4
