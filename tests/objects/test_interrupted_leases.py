"""One exception at any step of acquiring or releasing leaves nothing renewed, and does not affect other leases."""

import asyncio
import gc
from contextlib import contextmanager, nullcontext
from itertools import count

import pytest

from support.ports import free_addresses
from support.source import source_path
from support.waiting import HANG_S, eventually_in_thread
from tests.machinery.interrupts import AlarmError, Injector, ReturnInjector
from tests.machinery.marks import LEAVES_COROUTINES
from totora import Node, Settings
from totora.objects import Barriers, Dict, Locks, Once, Queue

pytestmark = pytest.mark.slow

TTL_S = 3_600
TRACED = tuple(
    str(source_path(part)) for part in ("objects", "raft/api/portal.py", "state/methods/wrapper.py")
)
ON_THE_LOOP = (str(source_path("objects")), str(source_path("raft/session/deadlines.py")))


class Program:
    """Each public method is a way to use a lease."""

    def __init__(self):
        self.locks, self.jobs, self.barriers = Locks(), Queue(str, ttl_s=TTL_S), Barriers()
        self.records = Dict(str)
        self._names = map(str, count())

    def _lock(self):
        return self.locks.lock(next(self._names), ttl_s=TTL_S)

    def _once(self):
        return Once(next(self._names), per_s=60, locks=self.locks, records=self.records, ttl_s=TTL_S)

    def _prepare(self, name):
        """The function to call with an injector."""
        if "job" in name:
            self.jobs.put.wait("job")
        return getattr(self, name)

    def lock_block(self, injector):
        lock = self._lock()
        injector.start()
        with lock:
            pass

    def lock_acquire(self, injector):
        lock = self._lock()
        injector.start()
        return lock.acquire.wait()

    def lock_release(self, injector):
        release = self._lock().acquire.wait().release
        injector.start(after=1)
        release.wait()

    def job_take(self, injector):
        jobs = iter(self.jobs)
        injector.start()
        return next(jobs).held

    def job_block(self, injector):
        with self.jobs.take.wait():
            injector.start()

    def job_give_back(self, injector):
        give_back = self.jobs.take.wait().give_back
        injector.start(after=1)
        give_back.wait()

    def once(self, injector):
        once = self._once()
        injector.start()
        once.wait(lambda _: None)

    async def async_lock_block(self, injector):
        lock = self._lock()
        injector.start()
        async with lock:
            pass

    async def async_lock_try_acquire(self, injector):
        lock = self._lock()
        injector.start()
        return await lock.try_acquire()

    async def async_lock_release(self, injector):
        release = (await self._lock().acquire()).release
        injector.start(after=1)
        await release()

    async def async_job_take(self, injector):
        injector.start()
        return (await self.jobs.take()).held

    async def async_job_block(self, injector):
        async with await self.jobs.take():
            injector.start()

    async def async_job_done(self, injector):
        done = (await self.jobs.take()).done
        injector.start(after=1)
        await done()

    async def async_once(self, injector):
        once = self._once()
        injector.start()
        await once.run(lambda _: asyncio.sleep(0))

    async def async_barrier(self, injector):
        injector.start()
        await self.barriers.wait(next(self._names), 1, ttl_s=TTL_S)


WAYS = [name for name in vars(Program) if not name.startswith("_")]
CASES = [
    (way, loop, kind)
    for way in WAYS
    for loop in (("node", "other") if way.startswith("async") else ("none",))
    for kind in (KeyboardInterrupt, AlarmError)
    if (loop, kind) not in {("other", AlarmError), ("none", AlarmError)}  # They take the same paths.
]


@contextmanager
def stopping(injector):
    try:
        yield
    except BaseException as error:
        if error is not injector.error:
            raise
    finally:
        injector.stop()


@LEAVES_COROUTINES
@pytest.mark.parametrize(("way", "loop", "kind"), CASES)
def test_exception_at_any_line_leaves_nothing_renewed(way, loop, kind):
    check_all_steps(way, loop, kind, Injector)
    gc.collect()  # An interrupted call may leave a coroutine, which must not warn in a later test.


@LEAVES_COROUTINES
@pytest.mark.parametrize(("way", "loop", "kind"), CASES)
def test_exception_after_any_call_leaves_nothing_renewed(way, loop, kind):
    check_all_steps(way, loop, kind, ReturnInjector)
    gc.collect()


def check_all_steps(way, loop, kind, injector_type):
    program = Program()
    objects = [program.locks, program.jobs, program.barriers]

    def renewed():
        for _ in range(2):  # Commands keep their order, so these follow the interrupted call.
            program.locks.machine.leases.keep.wait([])
        return {
            number
            for each in objects
            for number, lease in each._keeper._held.copy().items()
            if not lease.is_left
        }

    async def run(use, injector):
        with stopping(injector):
            return await use(injector)

    settings = Settings(request_timeout_s=HANG_S)
    node = Node(
        1, free_addresses(1), objects=[*objects, program.records], settings=settings, data_dir=":memory:"
    )
    with node, asyncio.Runner() if loop == "other" else nullcontext() as runner:
        other = program.locks.lock("other", ttl_s=TTL_S).acquire.wait()
        for number in count():
            use, held = program._prepare(way), None
            injector = injector_type(number, kind, ON_THE_LOOP if loop == "node" else TRACED)
            if loop == "none":
                with stopping(injector):
                    held = use(injector)
            else:
                held = runner.run(run(use, injector)) if runner else node.wait(run, use, injector)
            if injector.error is None:
                break
            eventually_in_thread(
                f"nothing is renewed after {injector.place}", lambda: renewed() == {other.token}
            )
        assert number > 10, "the steps were traced"
        assert renewed() == {other.token, *([held.token] if held else [])}
        assert not program.locks._keeper._task.done()
