"""The event loop for nodes and commands: uvloop if it is installed."""

import asyncio
import signal
import sys
import threading

from .clock import awake_ns
from .native_threads import uses_gevent


def new_event_loop(*, use_uvloop: bool = True) -> asyncio.AbstractEventLoop:
    """Create an event loop, with uvloop if that is wanted and installed.

    uvloop is never used with gevent, because it would block the greenlets. Nor is it used once the main thread has
    returned, because the exit handlers that keep it from crashing the process may have run already.
    """
    if use_uvloop and not uses_gevent() and threading.main_thread().is_alive():
        try:
            import uvloop
        except ImportError, RuntimeError:
            # uvloop is not installed, or its import has failed because the main thread has returned just now.
            pass
        else:
            return uvloop.new_event_loop()
    loop = _standard_loop()
    # Give the loop its own clock, so that its timers also run while a user's test freezes `time.monotonic`.
    if isinstance(loop, asyncio.BaseEventLoop):
        vars(loop)["time"] = lambda: awake_ns() / 1e9
    return loop


def _standard_loop() -> asyncio.AbstractEventLoop:
    if sys.platform == "win32":
        # Ignore the program's default, which may be the selector loop. That loop fails with over 512 sockets, and
        # misses Ctrl-C.
        loop = asyncio.ProactorEventLoop()
        if threading.current_thread() is threading.main_thread():
            # Turn off the traceback that Python prints if a signal finds the loop's wake-up socket full. The loop wakes
            # anyway.
            signal.set_wakeup_fd(signal.set_wakeup_fd(-1), warn_on_full_buffer=False)
        return loop
    return asyncio.new_event_loop()
