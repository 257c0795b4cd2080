"""`Owner`: the thread or task that takes a lease.

An owner does not refer to its thread or task. A task that has failed refers to its local variables, and would keep the handle
of the lease from being collected.
"""

import asyncio
import sys
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from ..system.native_threads import uses_gevent
from ..system.running_loop import current_loop


class Owner:
    """The thread, greenlet or task that takes a lease. Any thread may ask whether it has ended.

    thread_has_ended: returns whether the thread or greenlet has ended.
    origin: the owner on whose behalf a task runs on the event loop of a node or client.
    """

    __slots__ = ("_has_failed", "_has_returned", "_origin", "_thread_has_ended")

    def __init__(self, thread_has_ended: Callable[[], bool], origin: Owner | None = None) -> None:
        self._thread_has_ended, self._origin = thread_has_ended, origin
        self._has_failed = self._has_returned = False

    def has_ended(self, caller: Owner | None = None) -> bool:
        """Whether the thread that took the lease has ended, or the task that took it has failed or was cancelled.

        A task that returns normally may have passed the lease on as its result. So it counts as ended only when the
        thread or task on whose behalf it ran has ended.

        caller: the owner that made the call which this task ran, as with `asyncio.create_task(lock.acquire())`.
        """
        if self._has_failed or self._thread_has_ended():
            return True
        receiver = self._origin if caller is None or caller is self else caller
        return self._has_returned and receiver is not None and receiver.has_ended()

    def _task_ended(self, task: asyncio.Task[Any]) -> None:
        # A finished task has a stack only if it has failed. `task.exception()` is avoided, because asyncio would then
        # no longer log an error that nobody reads.
        self._has_failed = task.cancelled() or bool(task.get_stack(limit=1))
        self._has_returned = not self._has_failed
        # Remove the task now. Otherwise a weakref callback would, in any thread, and Python would ignore an exception
        # that a signal handler raises there.
        _tasks.pop(task, None)


class _Thread:
    """A marker that is freed when its thread ends, because only the local data of that thread refers to it.

    `Thread.is_alive` would not do. It is always true for a thread of a C library, and false for the main thread while
    the process waits for its other threads.
    """

    def __init__(self) -> None:
        reference = weakref.ref(self)
        self.owner: Final = Owner(lambda: reference() is None)


ORIGIN: Final[ContextVar[Owner | None]] = ContextVar("totora_origin", default=None)
"""The thread or task (`Owner`) whose call from another thread now runs on the event loop of a node or client."""

_local: Final = threading.local()
_tasks: Final = weakref.WeakKeyDictionary[asyncio.Task[Any], Owner]()


def current_owner() -> Owner:
    """Return the `Owner` for the running task, or else for the calling thread."""
    if (loop := current_loop()) is None:
        return _current_thread()
    if (task := asyncio.current_task(loop)) is None:
        return ORIGIN.get() or _current_thread()
    if (owner := _tasks.get(task)) is None:
        owner = Owner(_current_thread()._thread_has_ended, ORIGIN.get())
        task.add_done_callback(owner._task_ended)
        _tasks[task] = owner
    return owner


def _current_thread() -> Owner:
    if uses_gevent():
        greenlet = weakref.ref(sys.modules["gevent"].getcurrent())
        return Owner(lambda: getattr(greenlet(), "dead", True))
    thread: _Thread | None = getattr(_local, "thread", None)
    if thread is None:
        thread = _local.thread = _Thread()
    return thread.owner
