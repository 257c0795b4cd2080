"""`LoopClock`: monotonic time that includes the sleep of the host, and callbacks of one event loop."""

import asyncio
import sys
import time
from collections.abc import Callable
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final, Protocol, cast

from ...ports import Timer

SLEEP_CHECK_NS: Final = 1_000_000_000
"""How often `LoopClock` checks whether the host has slept.

The timers of an event loop stand still during sleep. With this check, they are at most this late afterwards.
"""

SLEEP_MIN_NS: Final = 100_000_000


def _time_source() -> Callable[[], int]:
    """Return a monotonic clock that runs while the host sleeps, which `time.monotonic` does not on Linux and macOS."""
    if sys.platform == "linux":
        # 7 is the value of CLOCK_BOOTTIME. Python lacks that name if it was built with old headers, as some builds of
        # conda-forge are.
        return partial(time.clock_gettime_ns, getattr(time, "CLOCK_BOOTTIME", 7))
    elif sys.platform == "darwin":
        return partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC_RAW)
    else:
        return awake_ns


def _awake_source() -> Callable[[], int]:
    """Return an equivalent of `time.monotonic_ns` that freezegun does not replace in users' tests."""
    if sys.platform == "linux":
        return partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC)
    elif sys.platform == "darwin":
        return partial(time.clock_gettime_ns, time.CLOCK_UPTIME_RAW)
    else:
        return partial(time.monotonic_ns)


awake_ns: Final = _awake_source()
now_ns: Final = _time_source()


class _CallSoon(Protocol):
    def __call__(self, callback: Callable[[], None]) -> None: ...


class LoopClock:
    """Implements `ports.Clock` on an event loop.

    A timer runs one iteration after it is due, so that all data that has arrived by then is handled first. Otherwise a
    timeout could fire while the awaited message is already in the socket.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._context = copy_context()
        """The context variables at the creation of the clock, with which all timers run.

        Timers set further timers, so with a caller's context they would keep its variables alive.
        """
        # These functions are attributes instead of methods, which saves a call at each step of a commit.
        self.now_ns: Callable[[], int] = _time_source()
        self.awake_ns: Callable[[], int] = awake_ns
        self.call_soon: _CallSoon = cast(Any, loop.call_soon)
        self._distant: dict[_Timer, int] = {}
        """The times of the timers that may be due after the next check of whether the host has slept."""
        self._is_checking = False

    def wall_ns(self) -> int:
        return time.time_ns()

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> Timer:
        timer = _Timer(self._loop, callback, self._distant, self._context.copy())
        delay_ns = when_ns - self.now_ns()
        timer.start(delay_ns)
        if delay_ns > SLEEP_CHECK_NS:
            self._distant[timer] = when_ns
            if not self._is_checking:
                self._check_sleep(self._slept_ns())
        return timer

    def _slept_ns(self) -> int:
        return self.now_ns() - self.awake_ns()

    def _check_sleep(self, before_ns: int) -> None:
        """Set the long timers again if the host has slept, and repeat this check while there are any."""
        if (slept_ns := self._slept_ns()) - before_ns > SLEEP_MIN_NS:
            before_ns = slept_ns
            for timer, when_ns in self._distant.items():
                timer.handle.cancel()
                timer.start(when_ns - self.now_ns())
        self._is_checking = bool(self._distant)
        if self._is_checking:
            self._loop.call_later(
                SLEEP_CHECK_NS / 1e9, self._check_sleep, before_ns, context=self._context.copy()
            )


class _Timer:
    __slots__ = ("_callback", "_context", "_distant", "_loop", "handle")

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        callback: Callable[[], None],
        distant: dict[_Timer, int],
        context: Context,
    ) -> None:
        self._loop = loop
        self._callback = callback
        self._context = context
        self._distant = distant
        self.handle: asyncio.Handle

    def start(self, delay_ns: int) -> None:
        # Round the delay up, because uvloop rounds to milliseconds. A timer that fired early would be set again at
        # once, which would keep the event loop spinning.
        delay_ms = max(0, -(-delay_ns // 1_000_000))
        self.handle = self._loop.call_later(delay_ms / 1e3, self._due, context=self._context)

    def _due(self) -> None:
        self._distant.pop(self, None)
        # Defer the callback, so that sockets that became ready in the same event-loop iteration are read first.
        self.handle = self._loop.call_soon(self._callback)

    def cancel(self) -> None:
        self._distant.pop(self, None)
        self.handle.cancel()
