"""What a node asks of the interpreter while code of the user runs beside its event loop (docs/design/slow-calls.md)."""

from __future__ import annotations

import gc
import os
import sys
import time
from itertools import compress, starmap
from operator import attrgetter, eq, is_, methodcaller
from types import FrameType
from typing import Final

from .native_threads import new_lock

SWITCH_S: Final = 0.0001
"""After each system call, the event loop waits this long for a thread that computes. The default is 5 ms, and a write
makes more than ten such calls."""

POSTPONED_S_MAX: Final = 60.0
"""Full collections are postponed for at most this time, also if a call never ends, or calls overlap without a pause."""

_NEVER: Final = 1 << 30


def raise_in_frame(thread: int, frame: FrameType, line: int | None, kind: type[BaseException]) -> bool:
    """Raise an exception in another thread, if this is still its innermost frame. False: it has moved on.

    line: the one that the frame must be at; None: any.

    A suspended thread raises the exception in the frame where it continues. The iterators are all written in C, so this
    thread keeps the interpreter's lock from the comparison until the exception is set.
    """
    try:
        import ctypes  # Imported here because it takes long to load.
    except ImportError:  # This Python was built without it. Its calls end only by themselves.
        return True
    innermost = map(methodcaller("get", thread), starmap(sys._current_frames, [()]))
    threads = compress([ctypes.c_ulong(thread)], map(is_, innermost, [frame]))
    if line is not None:
        threads = compress(threads, map(eq, map(attrgetter("f_lineno"), [frame]), [line]))
    return any(map(ctypes.pythonapi.PyThreadState_SetAsyncExc, threads, [ctypes.py_object(kind)]))


class _Sharing:
    """Keeps the event loops of this process responsive while calls run beside them.

    Threads take turns more often. And the oldest generation is not collected: a call that keeps a million records would
    cause several such collections, each of which stops all threads. Afterwards both settings are as before, unless the
    program has changed them meanwhile.
    """

    def __init__(self) -> None:
        self._lock = new_lock()
        self._calls: Final[set[object]] = set()
        self._switch_s = self._own_switch_s = self._since_s = 0.0
        self._threshold = 0

    def add(self, call: object) -> None:
        with self._lock:
            if not self._calls:
                self._switch_s, self._since_s = sys.getswitchinterval(), time.monotonic()
                sys.setswitchinterval(min(self._switch_s, SWITCH_S))
                self._own_switch_s = sys.getswitchinterval()
                young, middle, self._threshold = gc.get_threshold()
                gc.set_threshold(young, middle, _NEVER)
            self._calls.add(call)

    def remove(self, call: object) -> None:
        with self._lock:
            if call not in self._calls:
                return
            self._calls.remove(call)
            if not self._calls:
                self._allow_collections()
            if not self._calls and sys.getswitchinterval() == self._own_switch_s:
                # The interpreter cuts the value to whole microseconds.
                sys.setswitchinterval(self._switch_s + 1e-9)

    def review(self) -> None:
        """Call this regularly."""
        with self._lock:
            if self._calls and time.monotonic() - self._since_s > POSTPONED_S_MAX:
                self._allow_collections()

    def _allow_collections(self) -> None:
        young, middle, old = gc.get_threshold()
        if old == _NEVER:
            gc.set_threshold(young, middle, self._threshold)

    def after_fork(self) -> None:
        """The child has none of the threads."""
        self._lock = new_lock()
        for call in list(self._calls):
            self.remove(call)


SHARING: Final = _Sharing()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=SHARING.after_fork)
