"""`SteppedTime`: a clock for real nodes and clients that advances only when a benchmark says so.

Heartbeats and other timers then fire equally often for each operation, however slow or busy the machine is.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from contextvars import Context
from heapq import heappop, heappush
from itertools import count
from typing import Any, Final, cast
from unittest.mock import patch

from totora.raft.system import real
from totora.raft.system.clock import LoopClock
from totora.raft.system.shared_socket import SharedSocket

TICK_NS: Final = 5_000_000
TIMEOUT_FACTOR: Final = 50
"""How much longer than usual a caller waits for an answer on the socket of its client."""
STALL_S: Final = 2.0
"""After this real time without a step, the clock advances by itself, because the operation may wait for a timer."""


class _Timer:
    def __init__(
        self, loop: asyncio.AbstractEventLoop, callback: Callable[[], None], context: Context
    ) -> None:
        self._loop: Final = loop
        self._callback: Callable[[], None] | None = callback
        self._context: Final = context

    def cancel(self) -> None:
        self._callback = None

    def fire(self) -> None:
        """Run the callback on its event loop. Any thread may call this."""
        if self._callback is not None:
            with suppress(RuntimeError):  # The event loop is closed.
                self._loop.call_soon_threadsafe(self._run, context=self._context)

    def _run(self) -> None:
        if self._callback is not None:
            self._callback()


class SteppedTime:
    """The time of all nodes and clients that start within `installed`. Without steps, it runs at about the real rate."""

    def __init__(self) -> None:
        self._now_ns = time.monotonic_ns()
        self._wall_offset_ns: Final = time.time_ns() - self._now_ns
        self._stepped_s = 0.0
        self._lock: Final = threading.Lock()
        self._timers: Final[list[tuple[int, int, _Timer]]] = []
        self._numbers: Final = count()

    def now_ns(self) -> int:
        return self._now_ns

    def wall_ns(self) -> int:
        return self._now_ns + self._wall_offset_ns

    def step(self, duration_ns: int) -> None:
        """Let this time pass at once, and then keep the clock still until the next step."""
        self._stepped_s = time.monotonic()
        self._advance(duration_ns)

    def schedule(self, delay_ns: int, timer: _Timer) -> None:
        with self._lock:
            heappush(self._timers, (self._now_ns + delay_ns, next(self._numbers), timer))
        self._advance(0)

    def _advance(self, duration_ns: int) -> None:
        with self._lock:
            self._now_ns += duration_ns
            while self._timers and self._timers[0][0] <= self._now_ns:
                heappop(self._timers)[-1].fire()

    @contextmanager
    def installed(self) -> Generator[None]:
        is_over, wait = threading.Event(), SharedSocket.wait

        def tick() -> None:
            while not is_over.wait(TICK_NS / 1e9):
                if time.monotonic() - self._stepped_s > STALL_S:
                    self._advance(TICK_NS)

        ticker = threading.Thread(target=tick)
        ticker.start()
        try:
            with (
                patch.object(real, "LoopClock", lambda loop: _SteppedClock(loop, self)),
                # A caller that reads the client's socket itself waits in real time. It must not give up on a busy machine.
                patch.object(
                    SharedSocket, "wait", lambda socket, timeout_ms: wait(socket, timeout_ms * TIMEOUT_FACTOR)
                ),
            ):
                yield
        finally:
            is_over.set()
            ticker.join()


class _SteppedLoop:
    """The members of an event loop that `LoopClock` uses, with timers that follow a `SteppedTime`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, source: SteppedTime) -> None:
        self._loop: Final = loop
        self._source: Final = source
        self.call_soon: Final = loop.call_soon

    def call_later(
        self, delay_s: float, callback: Callable[..., None], *values: object, context: Context
    ) -> _Timer:
        timer = _Timer(self._loop, lambda: callback(*values), context)
        self._source.schedule(round(delay_s * 1e9), timer)
        return timer


class _SteppedClock(LoopClock):
    def __init__(self, loop: asyncio.AbstractEventLoop, source: SteppedTime) -> None:
        super().__init__(cast(Any, _SteppedLoop(loop, source)))
        self._source: Final = source
        self.now_ns = self.awake_ns = source.now_ns

    def wall_ns(self) -> int:
        return self._source.wall_ns()
