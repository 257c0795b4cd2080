"""Threads of the operating system, also after gevent has replaced those of `threading` with greenlets.

An event loop needs one: asyncio allows one running loop in each thread, and all its greenlets would see it.
"""

import atexit
import queue
import sys
import threading
import weakref
from _thread import RLock
from collections.abc import Callable
from contextlib import closing
from importlib import import_module
from typing import Any, Final, Protocol

lazy import gevent.event

SIGNAL_CHECK_S: Final = 0.5
"""How often a waiting thread wakes up. Python runs signal handlers only in the main thread, and does not wake it if the
system has given the signal to another thread, such as that of a client."""

HUB_WAIT_S: Final = 2.0
"""How long the exit waits for a thread that destroys its hub of gevent. After a fork, that thread may not exist."""

START_CHECK_S: Final = 0.05
"""How often a thread that waits for the start of another checks whether that has died."""

_local: Final = threading.local()
_ending: Final[set[threading.Lock]] = set()
"""A lock for each ending thread that has a gevent hub. The thread releases it when it has destroyed the hub."""
_is_exiting = False


def mark_own_thread() -> None:
    """Record that a node or client has started the current thread."""
    _local.is_own = True


def is_own_thread() -> bool:
    return hasattr(_local, "is_own")


def uses_gevent() -> bool:
    """Whether gevent has patched this process."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and any(map(monkey.is_module_patched, ("threading", "socket")))


def unpatched(module: str, name: str) -> Any:
    """Return a function or class of the standard library, as it was before the patches of gevent."""
    monkey = sys.modules.get("gevent.monkey")
    return getattr(import_module(module), name) if monkey is None else monkey.get_original(module, name)


def new_queue() -> queue.SimpleQueue[Any]:
    """Create a queue whose `get` blocks the native thread even with gevent, and which any thread may fill."""
    made: queue.SimpleQueue[Any] = unpatched("queue", "SimpleQueue")()
    return made


def new_lock() -> threading.Lock:
    """Create a lock that blocks the native thread even with gevent. Its holder must not wait for a greenlet."""
    made: threading.Lock = unpatched("threading", "Lock")()
    return made


def new_reentrant_lock() -> RLock:
    """Return a reentrant lock that blocks the native thread, also with gevent.

    `unpatched` would not do, because gevent changes what even the original `threading.RLock` returns.
    """
    return RLock()


class Signal(Protocol):
    """Wakes the thread or greenlet that created it. Any thread may call `set`, once."""

    def set(self) -> None: ...

    def wait(self) -> None: ...

    def wait_at_most(self, timeout_s: float) -> None: ...


class _ThreadSignal:
    def __init__(self) -> None:
        self._lock: Final = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        self._lock.release()

    def wait(self) -> None:
        while not self._lock.acquire(True, SIGNAL_CHECK_S):
            pass

    def wait_at_most(self, timeout_s: float) -> None:
        self._lock.acquire(True, timeout_s)


class _GreenletSignal:
    def __init__(self) -> None:
        self._loop: Final = gevent.get_hub().loop
        self._event: Final = gevent.event.Event()

    def set(self) -> None:
        self._loop.run_callback_threadsafe(self._event.set)

    def wait(self) -> None:
        # Without an active watcher, gevent takes the wait for a deadlock and raises LoopExit.
        with closing(self._loop.async_()) as watcher:
            watcher.start(lambda: None)
            self._event.wait()

    def wait_at_most(self, timeout_s: float) -> None:
        self._event.wait(timeout_s)


def new_signal() -> Signal:
    return _GreenletSignal() if uses_gevent() else _ThreadSignal()


class _WhenSuspending:
    """A value of `pydev_do_not_trace` that is true only while debugpy or PyCharm suspends all other threads.

    `True` would also disable the breakpoints in the user's commands and queries, which run in these threads.
    """

    def __bool__(self) -> bool:
        return sys._getframe(1).f_code.co_name.startswith("suspend_all_")


class _Started(threading.Event):
    """Replaces the event for which `Thread.start` waits, and raises RuntimeError if the new thread has died.

    A thread that gets no memory for its first frame never sets that event. A timeout could not tell this from a slow
    host. But the interpreter releases a thread's function when the thread ends, which a weak reference shows.
    """

    thread: threading.Thread

    def wait(self, timeout: float | None = None) -> bool:
        thread = vars(self).pop("thread")  # A cycle would keep the thread's object after its end.
        function = weakref.ref(vars(thread).pop("_bootstrap"))
        while not super().wait(START_CHECK_S):
            if function() is None and not self.is_set():
                vars(threading)["_limbo"].pop(thread, None)  # `threading.enumerate` would list it for ever.
                raise RuntimeError("can't start new thread: it has died, probably for lack of memory")
        return True


def new_thread(run: Callable[[], None], name: str) -> threading.Thread:
    """Create a daemon thread that keeps running while debugpy or PyCharm has stopped another thread, as it would with
    pdb.

    A query that the developer makes at the breakpoint needs this thread.

    Its `start` raises RuntimeError if the system refuses the thread, and also if the thread dies as it starts.
    """
    thread = threading.Thread(target=run, name=name, daemon=True)
    vars(thread).update(pydev_do_not_trace=_WhenSuspending())
    # Nothing public ends the wait in `start`. With gevent, this is a greenlet, which waits for another kind of event.
    if not uses_gevent() and (bootstrap := getattr(thread, "_bootstrap", None)):
        started = _Started()
        started.thread = thread
        vars(thread).update(_started=started, _bootstrap=bootstrap)
    return thread


def start_thread(run: Callable[[], None], name: str) -> Callable[[], object]:
    """Start a thread that does not keep the process alive. Returns a function that waits for its end."""
    if not uses_gevent():
        thread = new_thread(run, name)
        thread.start()
        return thread.join
    running = new_lock()
    running.acquire()

    def run_with_hub() -> None:
        try:
            threading.current_thread().name = name
            run()
            # Register this thread before reading `_is_exiting`, so that `_wait_for_hubs` cannot miss it.
            _ending.add(running)
            if not _is_exiting:
                gevent.idle()  # The threads that `run` has started are greenlets of this one. Let them end.
                gevent.get_hub().destroy(destroy_loop=True)
        finally:
            running.release()
            _ending.discard(running)

    def join() -> None:
        with running:
            pass

    unpatched("_thread", "start_new_thread")(run_with_hub, ())
    return lambda: gevent.get_hub().threadpool.apply(join)


def start_plain_thread(run: Callable[[], None], name: str) -> Callable[[], object]:
    """Start a thread without a gevent hub, and return a function that waits for its end.

    This is for frequent work that needs no greenlets, because gevent never frees the hub of a thread.

    Waiting for its end blocks the whole thread of the caller.
    """
    if not uses_gevent():
        return start_thread(run, name)
    running = new_lock()
    running.acquire()

    def run_without_hub() -> None:
        try:
            run()
        finally:
            running.release()

    def join() -> None:
        with running:
            pass

    unpatched("_thread", "start_new_thread")(run_without_hub, ())
    return join


@atexit.register
def _wait_for_hubs() -> None:
    """Wait at exit for the threads that are destroying their gevent hubs.

    The process aborts if Python's exit ends a thread while the greenlet of its hub runs.
    """
    global _is_exiting
    _is_exiting = True
    for running in list(_ending):
        if running.acquire(timeout=HUB_WAIT_S):
            running.release()
