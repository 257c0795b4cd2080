"""An interruption ends the job of a thread, whenever it arrives, and never reaches a later job."""

import asyncio
import gc
import importlib
import logging
import os
import pathlib
import queue
import random
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

from support.waiting import HANG_S, eventually, run
from tests.levels import by_level
from totora.aio.system.call_threads import RealCallThreads
from totora.aio.system.interpreter import SHARING, raise_in_frame
from totora.aio.system.safe_points import required_line
from totora.ports import CallInterrupted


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


def test_interruptions_of_jobs_that_log_leave_no_lock_taken():
    logger = logging.Logger("jobs")  # noqa: LOG001

    def log_for_ever():
        while True:
            logger.info("row")

    async def scenario():
        threads = RealCallThreads(asyncio.get_running_loop())
        try:
            for _ in range(by_level(quick=10, ci=100)):
                pair = [(threads.new(), asyncio.Event()) for _ in range(2)]
                for thread, over in pair:
                    thread.run(log_for_ever, 1_000_000, over.set)
                for thread, over in pair:
                    thread.interrupt()
                    await over.wait()
                assert handler.lock.acquire(blocking=False)
                handler.lock.release()
            await eventually("the removal of the filter", lambda: not logger.filters)
        finally:
            threads.close()

    with pathlib.Path(os.devnull).open("w") as file:
        logger.addHandler(handler := logging.StreamHandler(file))
        run(scenario())


@pytest.mark.parametrize("place", ["threading", "import", "library"])
def test_overdue_job_is_interrupted_in_a_library_unless_that_holds_locks(place, tmp_path, monkeypatch):
    go, looks, raised_in = threading.Event(), [], []
    (tmp_path / "slow_module.py").write_text("import sys, time\nwhile not sys.go.is_set(): time.sleep(0.001)")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "go", go, raising=False)
    monkeypatch.setattr("totora.aio.system.call_threads.OVERDUE_S", 0.02)
    library = {"time": time}
    exec(compile("def spin():\n while True: time.sleep(0.001)", "/site-packages/spin.py", "exec"), library)  # noqa: S102
    enter = {"threading": go.wait, "import": partial(importlib.import_module, "slow_module")}.get(
        place, library["spin"]
    )

    def job():
        try:
            looks.append(None)
            enter()
            while True:
                pass
        except CallInterrupted as error:
            raised_in.append("job" if error.__traceback__.tb_next is None else place)

    async def scenario():
        threads, over = RealCallThreads(asyncio.get_running_loop()), asyncio.Event()
        try:
            (thread := threads.new()).run(job, 50_000_000, over.set)
            await eventually("the job", lambda: looks)
            thread.interrupt()
            await asyncio.wait([ended := asyncio.ensure_future(over.wait())], timeout=0.1)
            go.set()
            await ended
        finally:
            threads.close()
            sys.modules.pop("slow_module", None)

    run(scenario())
    assert raised_in == ["library" if place == "library" else "job"]


LOOPS = {
    "event": "while not event.wait(0.002): pass",
    "future": "while True: pool.submit(time.sleep, 0.002).result(60)",
    "queue": "while True:\n  with suppress(queue.Empty): items.get(timeout=0.002)",
    "block in loop": "while True:\n  with held: held.wait(0.002)",
    "loop in block": "with held:\n  while not held.wait(0.002): pass",
    "try in block": "with held:\n  while not event.is_set():\n   try: items.get(timeout=0.002)\n   except queue.Empty: pass",
    "endless try in block": "with held:\n  while True:\n   try: event.wait(0.002)\n   except OSError: pass",
    "for in block": "with held:\n  for _ in iter(int, 1):\n   if not event.wait(0.002): continue",
    "handler in block": "while True:\n  with held:\n   try: items.get(timeout=0.002)\n   except queue.Empty: pass",
    "wait in handler": "while True:\n  with held:\n   try: items.get_nowait()\n   except queue.Empty: event.wait(0.002)",
    "return in try": "with held:\n  while True:\n   try: return items.get(timeout=0.002)\n   except queue.Empty: pass",
    "inner loop": "while True:\n  with held:\n   for _ in range(2): event.wait(0.002)",
    "finally": "while True:\n  held.acquire()\n  try: event.wait(0.002)\n  finally: held.release()",
    "long jump": "while True:\n  event.wait(0.002)" + "\n  a = id(0)" * 50,
    "generator": "any(event.wait(0.002) for _ in iter(int, 1))",
    "loop in C": "any(map(lambda _: event.wait(0.002), iter(int, 1)))",
}


@pytest.mark.parametrize("file", ["/program.py", "/site-packages/library.py"])
@pytest.mark.parametrize("loop", LOOPS)
def test_loop_around_a_short_wait_is_interrupted_and_releases_its_locks(loop, file, monkeypatch):
    monkeypatch.setattr("totora.aio.system.call_threads.OVERDUE_S", 0.01)
    held = threading.Condition(threading.Lock())
    names = {"time": time, "queue": queue, "suppress": suppress}
    names |= {"event": threading.Event(), "items": queue.Queue(), "held": held}
    exec(compile(f"def job():\n begun.set()\n {LOOPS[loop]}", file, "exec"), names)  # noqa: S102

    async def scenario():
        threads = RealCallThreads(asyncio.get_running_loop())
        try:
            thread = threads.new()
            for _ in range(2):
                names["begun"], over = threading.Event(), asyncio.Event()
                assert not thread.run(names["job"], 1_000_000, over.set)
                assert names["begun"].wait(HANG_S)
                thread.interrupt()
                await over.wait()
                assert held.acquire(blocking=False)
                held.release()
        finally:
            threads.close()

    with ThreadPoolExecutor(1) as names["pool"]:
        run(scenario())


def test_no_exception_is_raised_in_a_thread_that_has_left_the_frame():
    assert not raise_in_frame(threading.get_ident(), sys._getframe(1), None, CallInterrupted)


def test_no_exception_is_raised_in_a_thread_that_is_at_another_line():
    release = threading.Event()
    thread = threading.Thread(target=release.wait, args=(HANG_S,))
    thread.start()
    try:
        while required_line(frame := sys._current_frames()[thread.ident]) != frame.f_lineno:
            release.wait(0.001)
        assert not raise_in_frame(thread.ident, frame, frame.f_lineno + 1, CallInterrupted)
    finally:
        release.set()
        thread.join()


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
