"""`RealCallThreads`: threads for code of the user that may be slow or never end
(docs/appendix/design/execution.md#slow-calls).
"""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from traceback import walk_stack
from typing import Final

from ...ports import CallInterrupted
from ..wire.exceptions import place_in
from .interpreter import SHARING, frame_of
from .native_threads import mark_own_thread, new_lock, start_thread, unpatched

CHECK_S: Final = 0.5
"""The interval at which `RealCallThreads.watch` calls its check."""


def place_of(thread: int) -> str:
    frame = frame_of(thread)
    return place_in(() if frame is None else walk_stack(frame))


def this_thread() -> int:
    """Return the ID of the native thread. With gevent, `threading.get_ident` would give that of a greenlet."""
    ident: int = unpatched("_thread", "get_ident")()
    return ident


def _taken_lock() -> threading.Lock:
    lock = new_lock()
    lock.acquire()
    return lock


class RealCallThreads:
    """Implements `ports.CallThreads` with real threads. Jobs run with the context variables of the node's start."""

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
        watch = _Watch(partial(check, partial(place_of, this_thread())), self._open.pop)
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
        # No thread can start if the process is exiting or has too many. The node also works without this one.
        with suppress(RuntimeError):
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
    """Implements `ports.CallThread` with a real thread, which starts with the first job."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, context: Context, on_close: Callable[[_CallThread], object]
    ) -> None:
        self._loop, self._context, self._on_close = loop, context, on_close
        self._begin: Final = _taken_lock()
        self._end: Final = _taken_lock()
        """The lock on which a caller waits for the end of its job. Whoever releases it sets `_is_awaited` to False."""
        self._state: Final = new_lock()
        self._job: Callable[[], None] | None = None
        self._on_end: Callable[[], None] | None = None
        self._ident = 0
        self._is_started = self._is_awaited = self._is_closed = False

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
        """Pass a job to the thread, starting that if needed, and return whether the thread has got it.

        If no thread can be started, the job runs here instead. After `close`, it does not run.
        """
        if not self._is_started and not self._is_closed:
            try:
                start_thread(self._serve, "totora-call")
            except RuntimeError:
                # No thread can start, because the process is exiting or has too many threads.
                self._context.copy().run(job)
                return False
            self._is_started = True
        with self._state:
            if self._is_closed:
                return False
            self._job, self._is_awaited = job, True
            self._begin.release()
        return True

    def _serve(self) -> None:
        mark_own_thread()
        self._ident = this_thread()
        while self._begin.acquire() and self._job is not None:
            try:
                self._context.copy().run(self._job)
            except CallInterrupted:
                pass
            finally:
                is_last = self._finish()
            if is_last:
                return

    def _finish(self) -> bool:
        """Tell the caller that the job has ended. Returns whether the thread is closed."""
        with self._state:
            self._job, on_end, self._on_end = None, self._on_end, None
            if on_end is not None:
                SHARING.remove(self)
                # A closed event loop raises RuntimeError. Nobody waits for the end of the job then.
                with suppress(RuntimeError):
                    self._loop.call_soon_threadsafe(on_end, context=self._context.copy())
            self._release_caller()
            return self._is_closed

    def _release_caller(self) -> None:
        if self._is_awaited:
            self._is_awaited = False
            self._end.release()

    def interrupt(self) -> None:
        """Do nothing, because a job in a real thread notices by itself that it was interrupted."""

    def place(self) -> str:
        return place_of(self._ident)

    def close(self) -> None:
        if self._is_closed:
            return
        with self._state:
            self._is_closed, self._on_end = True, None
            SHARING.remove(self)
            self._release_caller()
            if self._job is None:
                self._begin.release()
        self._on_close(self)
