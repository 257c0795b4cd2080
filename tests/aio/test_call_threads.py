"""An interruption ends the job of a thread, whenever it arrives, and never reaches a later job."""

import asyncio
import gc
import random
import sys
from functools import partial

from support.waiting import HANG_S, run
from tests.levels import by_level
from totora.aio.system.call_threads import RealCallThreads
from totora.aio.system.interpreter import SHARING


def count(number, ended):
    for _ in range(number):
        pass
    ended.append(number)


def test_interruptions_at_any_moment_leave_the_thread_usable():
    async def scenario():
        threads, chance = RealCallThreads(asyncio.get_running_loop()), random.Random(1)
        thread, over = threads.new(), asyncio.Event()
        try:
            for _ in range(by_level(quick=100, ci=3_000)):
                over.clear()
                if not thread.run(partial(count, chance.choice([10, 10**4, 10**12]), []), 20_000, over.set):
                    for _ in range(chance.randint(1, 3)):
                        thread.interrupt()
                        await asyncio.sleep(0)
                    await over.wait()
                ended = []
                assert thread.run(partial(count, 100, ended), round(HANG_S * 1e9), over.set)
                assert ended == [100]
        finally:
            threads.close()

    before = sys.getswitchinterval(), gc.get_threshold()
    run(scenario())
    assert (sys.getswitchinterval(), gc.get_threshold()) == before


def test_call_that_never_ends_does_not_postpone_collections_for_ever(monkeypatch):
    before = gc.get_threshold()
    SHARING.add(call := object())
    try:
        SHARING.review()
        assert gc.get_threshold() != before
        monkeypatch.setattr("totora.aio.system.interpreter.POSTPONED_S_MAX", -1)
        SHARING.review()
        assert gc.get_threshold() == before
    finally:
        SHARING.remove(call)
