"""`LocalValues`: decodes stored values for callers in the node's process (docs/appendix/design/execution.md#slow-calls).

Each value is decoded in a thread. While an object uses `THREADS_MAX` threads, its further values wait.

A job that a worker has taken from a queue is exempt, because giving it back may count as a failed delivery. Instead,
the process stops taking jobs from a queue that has that many abandoned threads.

If earlier deliveries of a job use all threads that one job may have, the next waits for up to the TTL of its lease. The
decoding may take another TTL, even beyond the timeout of `take`. Exceeding either limit counts as a delivery.
"""

import asyncio
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from typing import Any, Final

from ....errors import NodeStopped, Unavailable
from ....raft.api.backend import Backend
from ....raft.api.futures import new_future
from ....state.supervision.naming import Activity
from ....state.supervision.supervisor import SupervisedCall, Supervisor, Terms
from ....types import FAR_NS, LogIndex

THREADS_MAX: Final = 16
"""The maximum number of decoding threads for each object. A shared limit would let one object stop the others.

Abandoned threads count until they end. Those of one job count as one.
"""

JOB_THREADS_MAX: Final = 3
"""The maximum number of threads that decode the same job.

It is above one, because a decoding may hang only once. It is small, because a job that always hangs is delivered again
and again.
"""


@dataclass(slots=True, eq=False)
class _Decoding:
    """The decoding of one stored value in a thread.

    owner: the name of the object.
    limit_ns: the time limit, counted from the start of the decoding.
    job: the ID of the job, or None for any other value. A job begins even if its object has `THREADS_MAX` threads.
    ended: is done when the thread has finished, or the node has stopped.
    outcome: the error, or the value in a tuple, because a value may be an error too. The thread writes it.
    """

    owner: str
    decode: Callable[[], object]
    limit_ns: int
    job: int | None = None
    ended: asyncio.Future[Any] = field(default_factory=new_future)
    future: asyncio.Future[Any] = field(default_factory=new_future)
    outcome: tuple[object] | BaseException | None = None

    @property
    def name(self) -> str:
        return f"the decoding of a value of {self.owner!r}"

    def run_in_thread(self) -> None:
        try:
            self.outcome = (self.decode(),)
        except BaseException as error:  # A `SystemExit` of the user would end the thread.
            self.outcome = error

    def answer(self) -> None:
        """Give a caller that still waits the decoded value or the error, or Unavailable if there is neither yet."""
        outcome = self.outcome
        if self.future.done():
            return
        if isinstance(outcome, tuple):
            self.future.set_result(outcome[0])
        elif isinstance(outcome, Exception):
            self.future.set_exception(outcome)
        else:
            self.future.set_exception(Unavailable(f"{self.name} has not finished"))


def _count_threads(decodings: Iterable[_Decoding]) -> int:
    """Count the threads of these decodings for `THREADS_MAX`, where all threads of one job count as one."""
    return len({each if each.job is None else each.job for each in decodings})


class LocalValues:
    """Decodes stored values in threads, as a `ValueThread`. Values need no order, so each is a call of its own.

    backend: gives the deadlines of calls.
    applied_index: gives the index for messages.
    """

    def __init__(
        self,
        supervisor: Supervisor,
        backend: Callable[[], Backend],
        applied_index: Callable[[], LogIndex],
    ) -> None:
        self._supervisor: Final = supervisor
        self._clock: Final = supervisor.ports.clock
        self._backend: Final = backend
        self._applied_index: Final = applied_index
        self._waiting: Final = defaultdict[str, OrderedDict[_Decoding, None]](OrderedDict)
        """The decodings that wait for a thread, by object. The objects take turns in this order."""
        self._running: Final = defaultdict[str, dict[_Decoding, SupervisedCall]](dict)
        self._is_pausing = False
        self._has_stopped = False
        supervisor.on_stop.append(self._stop)

    def run[R](self, owner: str, decode: Callable[[], R], timeout_s: float | None) -> asyncio.Future[R]:
        deadline_ns = self._backend().deadline_ns(timeout_s)
        decoding = _Decoding(owner, decode, FAR_NS)
        self._add(decoding)
        if not decoding.future.done():
            timer = self._clock.call_at(deadline_ns, partial(self._supervisor.guard, decoding.answer))
            decoding.future.add_done_callback(lambda _: timer.cancel())
        return decoding.future

    def check_room_for_job(self, owner: str) -> None:
        abandoned = (each for each, call in self._running[owner].items() if call.is_abandoned)
        if _count_threads(abandoned) >= THREADS_MAX:
            raise Unavailable(
                f"{THREADS_MAX} abandoned threads are still decoding values of {owner!r}, so this process takes no "
                "further job: correct the code that decodes them"
            )

    async def run_job[R](self, owner: str, id: int, decode: Callable[[], R], limit_ns: int) -> R:
        """Decode a job in a thread, within `limit_ns`.

        If earlier deliveries of the job use all its threads, this first waits up to `limit_ns` for one of them.
        """
        decoding = _Decoding(owner, decode, limit_ns, id)
        ends = [each.ended for each in self._running[owner] if each.job == id]
        if len(ends) >= JOB_THREADS_MAX:
            ended, _ = await asyncio.wait(ends, timeout=limit_ns / 1e9, return_when=asyncio.FIRST_COMPLETED)
            if not ended:
                raise Unavailable(f"{decoding.name} has not finished")
        if self._has_stopped:
            # A stopped node starts no decoding, because nothing would supervise its thread.
            raise NodeStopped(self._supervisor.stop_cause)
        self._add(decoding)
        value: R = await decoding.future
        return value

    def _add(self, decoding: _Decoding) -> None:
        self._waiting[decoding.owner][decoding] = None
        self._advance()
        if not decoding.future.done():
            decoding.future.add_done_callback(lambda _: self._give_up(decoding))

    def _give_up(self, decoding: _Decoding) -> None:
        """Drop or abandon a decoding whose caller has an answer, or was cancelled."""
        self._waiting[decoding.owner].pop(decoding, None)
        if (call := self._running[decoding.owner].get(decoding)) is not None:
            call.abandon()

    def _advance(self) -> None:
        """Begin the next decoding. The event loop waits a moment for each, so only one begins in each iteration."""
        if self._is_pausing or (decoding := self._take_next()) is None:
            return
        self._is_pausing = True
        self._clock.call_soon(partial(self._supervisor.guard, self._resume))
        if not decoding.future.done():
            self._begin(decoding)

    def _resume(self) -> None:
        self._is_pausing = False
        self._advance()

    def _take_next(self) -> _Decoding | None:
        for owner, waiting in self._waiting.items():
            first = next(iter(waiting), None)
            if first is not None and (
                first.job is not None or _count_threads(self._running[owner]) < THREADS_MAX
            ):
                del waiting[first]
                # Move this object to the end, so that the decodings of other objects come first next time.
                self._waiting[owner] = self._waiting.pop(owner)
                return first
        return None

    def _begin(self, decoding: _Decoding) -> None:
        call = SupervisedCall(self._supervisor)
        if call.run(decoding.run_in_thread):
            decoding.answer()
            return
        self._running[decoding.owner][decoding] = call
        activity = Activity("value", decoding.name, self._applied_index())
        ended = partial(self._end, decoding)
        call.watch(Terms(lambda: activity, decoding.limit_ns, lambda _: decoding.answer(), ended))

    def _end(self, decoding: _Decoding) -> None:
        """Answer the caller of a decoding whose thread has finished, and begin the next one."""
        del self._running[decoding.owner][decoding]
        decoding.answer()
        decoding.ended.set_result(None)
        self._advance()

    def _stop(self) -> None:
        self._has_stopped = True
        for decoding in chain(*self._waiting.values(), *self._running.values()):
            decoding.answer()
            decoding.ended.set_result(None)
        self._waiting.clear()
        self._running.clear()
