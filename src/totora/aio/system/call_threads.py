"""`RealCallThreads`: threads for code of the user that may be slow or never end (docs/design/slow-calls.md)."""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from inspect import currentframe
from traceback import walk_stack
from types import FrameType
from typing import Final

from ...ports import CallInterrupted
from ...wire.exceptions import place_in
from .interpreter import SHARING, raise_in_frame
from .native_threads import mark_own_thread, new_lock, start_thread, unpatched
from .safe_points import LogFilter, may_interrupt, required_line

CHECK_S: Final = 0.5
"""The interval of `watch`."""

RETRY_S_MIN: Final = 0.001
RETRY_S_MAX: Final = 0.05
"""A job that cannot be interrupted in its current frame is looked at again, at intervals that grow between these."""

OVERDUE_S: Final = 1.0
"""After this time, a job is interrupted in most libraries too."""


def _place_of(thread: int) -> str:
    frame = sys._current_frames().get(thread)
    return place_in(() if frame is None else walk_stack(frame))


def _this_thread() -> int:
    """With gevent, `threading.get_ident` gives the number of a greenlet."""
    ident: int = unpatched("_thread", "get_ident")()
    return ident


def _taken_lock() -> threading.Lock:
    lock = new_lock()
    lock.acquire()
    return lock


class RealCallThreads:
    """`ports.CallThreads` for a node on this event loop. Jobs have the context variables of its start."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop: Final = loop
        self._context: Final = copy_context()
        self._open: Final[dict[_CallThread | _Watch, None]] = {}

    def new(self) -> _CallThread:
        thread = _CallThread(self._loop, self._context, self._open.pop)
        self._open[thread] = None
        return thread

    def run_here(self, job: Callable[[], None]) -> None:
        self._context.copy().run(job)

    def watch(self, check: Callable[[Callable[[], str]], None]) -> _Watch:
        watch = _Watch(partial(check, partial(_place_of, _this_thread())), self._open.pop)
        self._open[watch] = None
        return watch

    def close(self) -> None:
        for each in list(self._open):
            each.close()


class _Watch:
    def __init__(self, check: Callable[[], None], on_close: Callable[[_Watch], object]) -> None:
        self._check, self._on_close = check, on_close
        self._closing: Final = _taken_lock()
        self._is_closed = False
        with suppress(RuntimeError):  # The process ends, or has too many threads. The node works without it.
            start_thread(self._run, "totora-watch")

    def _run(self) -> None:
        mark_own_thread()
        while not self._closing.acquire(True, CHECK_S):
            SHARING.review()
            self._check()

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._closing.release()
            self._on_close(self)


class _CallThread:
    """`ports.CallThread`. The thread starts with the first job.

    An interruption must reach the job, and never the code around it. So it is sent only while `_base` is set, and
    the thread lets one that is on its way arrive before it goes on.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, context: Context, on_close: Callable[[_CallThread], object]
    ) -> None:
        self._loop, self._context, self._on_close = loop, context, on_close
        self._begin: Final = _taken_lock()
        self._end: Final = _taken_lock()
        """Released for the caller that waits. Whoever does that sets `_is_awaited` to False."""
        self._state: Final = new_lock()
        self._job: Callable[[], None] | None = None
        self._on_end: Callable[[], None] | None = None
        self._ident = 0
        self._is_started = self._is_awaited = self._is_closed = False
        self._is_interrupted = self._is_retrying = False
        self._base: FrameType | None = None
        """The frame that calls the job, while that runs."""
        self._wanted_since_s: float | None = None
        """When an interruption was asked for that could not be sent yet."""

    def run(self, job: Callable[[], None], wait_ns: int, on_end: Callable[[], None]) -> bool:
        if not self._start(job) or self._end.acquire(True, wait_ns / 1e9):
            return True
        with self._state:
            if self._is_awaited:
                self._is_awaited, self._on_end = False, on_end
                SHARING.add(self)
                return False
        return self._end.acquire()

    def call(self, job: Callable[[], None]) -> None:
        if self._start(job):
            self._end.acquire()

    def _start(self, job: Callable[[], None]) -> bool:
        """Returns whether the thread has got the job."""
        if not self._is_started and not self._is_closed:
            try:
                start_thread(self._serve, "totora-call")
            except RuntimeError:  # The process ends, or has too many threads.
                self._context.copy().run(job)
                return False
            self._is_started = True
        with self._state:
            if self._is_closed:
                return False
            self._job, self._is_awaited, self._is_interrupted = job, True, False
            self._wanted_since_s = None
            self._begin.release()
        return True

    def _serve(self) -> None:
        mark_own_thread()
        self._ident = _this_thread()
        while self._begin.acquire() and self._job is not None:
            try:
                self._execute(self._job)
            finally:
                is_last = self._finish()
            if is_last:
                return

    def _execute(self, job: Callable[[], None]) -> None:
        # No `suppress` here: Python raises an interruption at the start of a function, also of an `__exit__`.
        try:
            try:
                self._base = currentframe()
                if not self._is_interrupted:
                    self._context.copy().run(job)
            except CallInterrupted:
                pass
            finally:
                self._base = None
            if self._is_interrupted:
                with self._state:
                    _let_interruption_arrive()
        except CallInterrupted:
            pass

    def _finish(self) -> bool:
        """Tell the caller that the job has ended. Returns whether the thread is closed."""
        with self._state:
            self._job, on_end, self._on_end = None, self._on_end, None
            if on_end is not None:
                SHARING.remove(self)
                with suppress(RuntimeError):  # The event loop is closed.
                    self._loop.call_soon_threadsafe(on_end, context=self._context.copy())
            self._release_caller()
            return self._is_closed

    def _release_caller(self) -> None:
        if self._is_awaited:
            self._is_awaited = False
            self._end.release()

    def interrupt(self) -> None:
        with self._state:
            self._is_interrupted = True
            if self._wanted_since_s is None:
                self._wanted_since_s = time.monotonic()
            if not self._try_interruption() and not self._is_retrying:
                with suppress(
                    RuntimeError
                ):  # The process ends, or has too many threads. The caller tries again.
                    start_thread(self._retry, "totora-interrupt")
                    self._is_retrying = True

    def _try_interruption(self) -> bool:
        """Call it with `_state`. Returns whether nothing is left to do."""
        base, since_s = self._base, self._wanted_since_s
        if base is not None and since_s is not None:
            frame, is_overdue = (
                sys._current_frames().get(self._ident),
                time.monotonic() - since_s >= OVERDUE_S,
            )
            if frame is not None and not (
                may_interrupt(frame, base, is_overdue=is_overdue)
                and raise_in_frame(self._ident, frame, required_line(frame), CallInterrupted)
            ):
                return False
        self._wanted_since_s = None
        return True

    def _retry(self) -> None:
        """It has its own thread, because the job may outlive the event loop."""
        mark_own_thread()
        pause, pause_s, log_filter = _taken_lock(), RETRY_S_MIN, LogFilter(self._take_interruption)
        while not pause.acquire(True, pause_s):
            with self._state:
                if self._try_interruption():
                    log_filter.remove()
                    self._is_retrying = False
                    return
                log_filter.follow(sys._current_frames().get(self._ident))
            pause_s = min(pause_s * 1.05, RETRY_S_MAX)

    def _take_interruption(self) -> bool:
        """Whether the calling thread executes the job, and must now raise its interruption itself."""
        if _this_thread() != self._ident or self._base is None or self._wanted_since_s is None:
            return False
        self._wanted_since_s = None
        return True

    def place(self) -> str:
        return _place_of(self._ident)

    def close(self) -> None:
        if self._is_closed:
            return
        self.interrupt()
        with self._state:
            self._is_closed, self._on_end = True, None
            SHARING.remove(self)
            self._release_caller()
            if self._job is None:
                self._begin.release()
        self._on_close(self)


def _let_interruption_arrive() -> None:
    """Python raises a pending interruption when a function begins."""
