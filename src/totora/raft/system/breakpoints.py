"""`Breakpoints`: a time that stands still while a debugger waits, for `Service.testing` and `totora run --dev`.

Timeouts, time limits and leases all follow the `Clock` port, so none of them needs to know about debuggers.
"""

import asyncio
import mmap
import os
import sys
import threading
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from types import FrameType
from typing import Final

from ...environment import DEV_CLOCK
from ...ports import Ports, Timer
from .clock import LoopClock, awake_ns
from .interpreter import any_thread
from .native_threads import new_lock, start_thread
from .process_identity import this_process

SHARED_BYTES: Final = 16

CHECK_NS: Final = 50_000_000
PAUSE_NS: Final = 250_000_000
"""How long the time stands still after each check that finds a waiting debugger.

The pause ends by itself, so that the time also continues if the process with the debugger is killed.
"""

_PROMPTS: Final = {"interaction": "pdb.py", "do_wait_suspend": "pydevd.py"}
"""The functions in which a thread waits for the developer, and their files. debugpy contains pydevd."""


def _is_at_prompt(frame: FrameType | None) -> bool:
    """Whether the thread with this innermost frame waits at the prompt of a debugger.

    A call of totora that the developer makes at the prompt does not count, because it needs the time to pass.
    """
    while frame is not None and not str(frame.f_globals.get("__name__")).startswith("totora."):
        if frame.f_code.co_filename.endswith(_PROMPTS.get(frame.f_code.co_name, ())):
            return True
        frame = frame.f_back
    return False


class Breakpoints:
    """A source of time that stands still while a thread waits in a debugger. It watches the threads until `close`.

    memory: has the time of the last pause and the sum of all pauses, for all processes that share it.
    """

    def __init__(self, memory: mmap.mmap | None = None) -> None:
        self._shared: Final = memoryview(memory or bytearray(SHARED_BYTES)).cast("q")
        self._latest_ns = 0
        self._closing: Final = new_lock()
        self._closing.acquire()
        self._join: Final = start_thread(self._watch, "totora-breakpoints")

    def now_ns(self) -> int:
        self._latest_ns = now_ns = max(awake_ns() - self._shared[1], self._shared[0], self._latest_ns)
        return now_ns

    @property
    def is_paused(self) -> bool:
        return awake_ns() - self._shared[1] < self._shared[0]

    def _watch(self) -> None:
        # These attributes keep this thread running while the debugger debugpy suspends all others.
        vars(threading.current_thread()).update(pydev_do_not_trace=True, is_pydev_daemon_thread=True)
        while not self._closing.acquire(True, CHECK_NS / 1e9):
            if ("bdb" in sys.modules or "pydevd" in sys.modules) and any_thread(_is_at_prompt):
                self._shared[0] = now_ns = self.now_ns()
                self._shared[1] = awake_ns() + PAUSE_NS - now_ns

    def close(self) -> None:
        self._closing.release()
        self._join()

    def ports(self, real: Callable[[], Ports]) -> Ports:
        return replace(real(), clock=PausingClock(self))


def dev_ports(real: Callable[[], Ports]) -> Ports:
    """Return the ports from `real`, with a clock that stops at breakpoints if this process belongs to `totora run
    --dev`.
    """
    try:
        breakpoints = _shared_in(os.environ.get(DEV_CLOCK, ""), this_process())
    except OSError, ValueError:
        return real()
    return breakpoints.ports(real)


@cache
def _shared_in(path: str, process: int) -> Breakpoints:
    with open(path, "r+b") as file:
        if os.path.getsize(path) != SHARED_BYTES:
            raise ValueError("this is another file")
        return Breakpoints(mmap.mmap(file.fileno(), SHARED_BYTES))


class PausingClock(LoopClock):
    """A `ports.Clock` on the running event loop that stands still while a debugger waits.

    Its wall clock keeps running.
    """

    def __init__(self, breakpoints: Breakpoints) -> None:
        super().__init__(asyncio.get_running_loop())
        self._breakpoints: Final = breakpoints
        self.now_ns = self.awake_ns = breakpoints.now_ns

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> Timer:
        call_at = super().call_at

        def due() -> None:
            if (now_ns := self.now_ns()) >= when_ns:
                callback()
            else:
                timer.current = call_at(max(when_ns, now_ns + CHECK_NS * self._breakpoints.is_paused), due)

        timer = _Repeated(call_at(when_ns, due))
        return timer


class _Repeated:
    """The handle of a `PausingClock` timer, which is set again after each pause in a debugger."""

    def __init__(self, current: Timer) -> None:
        self.current = current

    def cancel(self) -> None:
        self.current.cancel()
