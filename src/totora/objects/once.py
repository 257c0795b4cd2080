"""`Once`: runs a job once per period among all hosts.

    take the lock -> is the period recorded? -> run the job -> record the period -> release the lock

Each host names the period by its own clock, when it starts. cron uses the same clock, so hosts that it starts for the
same time agree on the period however their clocks differ. They would not by the cluster's clock.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from inspect import isawaitable, iscoroutine
from typing import Final

from ..errors import ConfigurationError, InvalidRequest, LeaseLost, NotAppended, NotYet, RaftError
from ..raft.api.pending import must_be_awaited
from ..raft.api.portal import Abandonable
from ..raft.deferred import require_finished
from ..raft.session.requests import timeout_ns_of
from .collections import Dict
from .holding import OUTAGE_S, PAUSE_NS, TTL_S, Held, pause
from .interruptions import Handover
from .locks import Locks
from .requests import on_loop, wait_for

PREFIX: Final = "once/"

PERIOD_MAX_S: Final = 366 * 86_400

MONDAY_S: Final = 4 * 86_400
"""Periods count from 5 January 1970, so that weeks begin on Monday."""

EARLY_S: Final = 30.0
"""A job that starts up to this long before a period belongs to it, because some schedulers are a little early.

The tolerance is at most a tenth of the period.
"""

KEPT_S: Final = 3_600
"""How much longer than two periods the record of a success is kept, to allow for clocks that are behind.

Two periods are needed because a host may start at the end of one, and then wait for the lock for another.
"""


@dataclass(frozen=True, slots=True)
class Run(Abandonable):
    """The argument of a job of `Once`.

    period: the start of the period, in UTC. It is the same if the job runs again, so it can identify the job's results.
    held: the lock. A job in a thread calls `held.check()` before each step.
    """

    period: datetime
    held: Held

    def _abandon(self) -> None:
        self.held._abandon()


class Once:
    """Runs a job once per period, although every host starts it. It schedules nothing::

        async def report(run):
            print("the report for", run.period.date())

        nightly = Once("report", per_s=86_400, locks=locks, records=notes)
        await nightly.run(report)    # True

    One host runs the job and the others wait. If it fails or its host dies, the next one runs it. So **the job may run
    twice** in a period, in part or completely. Runs with the same name do not overlap, as with `Lock`.

    name: the same on all hosts, as are `per_s` and `offset_s`.
    per_s: the length of a period in whole seconds, at most 366 days. Days begin at midnight in UTC, and weeks on
        Monday.
    locks: the object for the lock `once/NAME`.
    records: a `Dict(str)`. Each success is a key `once/NAME/PERIOD`, which expires after two periods and an hour.
    offset_s: periods begin this many seconds later.
    ttl_s: the time in seconds after which the next host takes over if the first one dies.

    Raises InvalidRequest if `per_s`, `offset_s` or `ttl_s` is invalid, or if `records` cannot store text.
    """

    def __init__(
        self,
        name: str,
        *,
        per_s: float,
        locks: Locks,
        records: Dict[str],
        offset_s: float = 0,
        ttl_s: float = TTL_S,
    ) -> None:
        self.name: Final = name
        self._per_s: Final = _whole_seconds("per_s", per_s, 1, PERIOD_MAX_S)
        self._offset_s: Final = _whole_seconds("offset_s", offset_s, 0, self._per_s - 1)
        self._lock: Final = locks.lock(PREFIX + name, ttl_s=ttl_s)
        self._replica: Final = locks.machine
        self._records: Final = records
        # If `records` cannot store text, fail now and not after the job.
        records._values.encode(socket.gethostname())

    def __repr__(self) -> str:
        return f"<Once {self.name!r} per {self._per_s} s>"

    @must_be_awaited(instead="`once.wait(job)`")
    async def run(self, job: Callable[[Run], Awaitable[object]], *, timeout_s: float | None = None) -> bool:
        """Await the job, unless it has succeeded in this period. Returns whether it ran here.

        job: an `async def` function. One that blocks the event loop can lose the lock without being cancelled: use
            `wait`.
        timeout_s: the maximum time to wait for other hosts and for the cluster. Default: one period. 0: do not wait for
            other hosts, and give the cluster its usual time.

        Raises the errors of the job, and LeaseLost if it was cancelled because the lock was lost. Raises NotYet if a
        run on another host does not end in time, and the errors of `Node.apply` if the cluster does not answer. Raises
        ConfigurationError, and records no success, if the job returns nothing to await, or leaves something to await.
        """
        run = None
        recording: asyncio.Future[None] | None = None
        try:
            run = await on_loop(self._replica, partial(self._begin, timeout_s))
            if run is None:
                return False
            async with run.held:
                await _await_job(job(run))
                # If the job has forked, only the parent process records its success.
                if run.held._lease.is_inherited:
                    return False
                recording = asyncio.ensure_future(self._record(run))
                await asyncio.shield(recording)
        except LeaseLost:
            if recording is None:
                raise
            # Although the lock is lost, the record of the success may still be in time to prevent a second run.
            await recording
        except BaseException as error:
            if run is not None:
                run.held._interrupted(error)
            raise
        return True

    def wait(self, job: Callable[[Run], object], *, timeout_s: float | None = None) -> bool:
        """Run the job from a thread, unless it has succeeded in this period. Returns whether it ran here.

        This is the blocking form of `run`. The job runs in the calling thread, and is not cancelled if the lock is
        lost.

        Example::

            nightly = Once("report", per_s=86_400, locks=locks, records=notes)
            await asyncio.to_thread(nightly.wait, lambda run: print(run.period))
        """
        handover, run, is_recorded = Handover(self._replica), None, False
        try:
            run = handover.wait("once", partial(self._begin, timeout_s))
            if run is None:
                return False
            with run.held:
                _require_finished(
                    job(run), "the job is asynchronous: use `await once.run(job)` instead of `wait`"
                )
                # If the job has forked, only the parent process records its success.
                if run.held._lease.is_inherited:
                    return False
                wait_for(self._replica, "once", partial(self._record, run))
                is_recorded = True
        except LeaseLost:
            if not is_recorded:
                raise
        except BaseException as error:
            if run is None:
                handover.give_back()
            else:
                run.held._interrupted(error)
            raise
        return True

    def _period(self, now_s: float) -> datetime:
        late_s = int(now_s + min(EARLY_S, self._per_s / 10))
        return datetime.fromtimestamp(late_s - (late_s - MONDAY_S - self._offset_s) % self._per_s, UTC)

    def _key(self, period: datetime) -> str:
        return f"{PREFIX}{self.name}/{format_period(period)}"

    async def _begin(self, timeout_s: float | None) -> Run | None:
        """Wait for the lock. Returns a `Run` that holds it, or None if the job has already succeeded in this period."""
        clock = self._replica.caller.clock
        period = self._period(clock.wall_ns() / 1e9)
        timeout_ns = self._per_s * 10**9 if timeout_s is None else timeout_ns_of(timeout_s)
        deadline_ns = clock.now_ns() + timeout_ns
        while True:
            held = None
            try:
                held = await self._acquire(max(0, deadline_ns - clock.now_ns()))
                if held is None:
                    raise NotYet(f"{self.name!r} is still running on another host")
                return await self._if_due(Run(period, held))
            except RaftError as error:
                if held is None:
                    raise
                held._abandon()
                is_in_time = deadline_ns - clock.now_ns() > 2 * PAUSE_NS
                if not is_in_time or not isinstance(error, NotAppended | LeaseLost):
                    raise
            except BaseException as error:
                if held is not None:
                    held._interrupted(error)
                raise
            await pause(clock)

    async def _acquire(self, timeout_ns: int) -> Held | None:
        """Wait for the lock. Returns None if another host still has it after the timeout."""
        # With a timeout of 0, `acquire` would give up before the cluster could answer.
        if not timeout_ns:
            return await self._lock.try_acquire()
        # `try` is used because `suppress` would run code after the lock is acquired, where an interrupt could lose its
        # handle.
        try:
            return await self._lock.acquire(timeout_s=timeout_ns / 1e9)
        except NotYet:
            return None

    async def _if_due(self, run: Run) -> Run | None:
        """Return `run` if the job has not yet succeeded in its period. Otherwise release its lock and return None."""
        if await self._records.get(self._key(run.period)) is None:
            run.held.check()
            return run
        await run.held.release()
        return None

    async def _record(self, run: Run) -> None:
        put = self._records.put.using(timeout_s=run.held.ttl_ns / 1e9 + OUTAGE_S)
        try:
            await put(self._key(run.period), socket.gethostname(), ttl_s=2 * self._per_s + KEPT_S)
        except RaftError as error:
            error.add_note(
                f"{self.name!r} has succeeded here, but may run again, because that was not recorded"
            )
            raise


def format_period(start: datetime) -> str:
    return f"{start:%Y-%m-%dT%H:%M:%SZ}"


def _whole_seconds(name: str, value: float, lowest: int, highest: int) -> int:
    with suppress(TypeError):
        if lowest <= value <= highest and value == int(value):
            return int(value)
    raise InvalidRequest(f"{name} is a whole number of seconds from {lowest} to {highest:,}, not {value!r}")


async def _await_job(started: object) -> None:
    """Await what the call of a job has returned.

    Raises ConfigurationError if that is not awaitable, or if its result is unfinished work.
    """
    remedy = "the job returns something that it has not awaited: await it in the job"
    _require_finished(await started if isawaitable(started) else started, remedy)
    if not isawaitable(started):
        raise ConfigurationError(
            "the job is not asynchronous, so it has blocked the event loop: use `async def`, or "
            "`await asyncio.to_thread(once.wait, job)`"
        )


def _require_finished(result: object, remedy: str) -> None:
    """Check that a job has not returned unfinished work, which would count as a success without ever running.

    remedy: the message of the ConfigurationError if the result is awaitable.
    """
    if isawaitable(result):
        if iscoroutine(result):
            result.close()
        raise ConfigurationError(remedy)
    require_finished("the job", result)
