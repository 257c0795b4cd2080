"""The event loop for nodes and commands: uvloop if it is installed."""

from __future__ import annotations

import asyncio

from .clock import awake_ns
from .native_threads import uses_gevent


def new_event_loop(*, use_uvloop: bool = True) -> asyncio.AbstractEventLoop:
    """A new event loop; that of uvloop if it is wanted and installed. It would block the greenlets of gevent."""
    if use_uvloop and not uses_gevent():
        try:
            import uvloop
        except (ImportError, RuntimeError):  # It cannot be imported after the main thread has returned.
            pass
        else:
            return uvloop.new_event_loop()
    loop = asyncio.new_event_loop()
    if isinstance(
        loop, asyncio.BaseEventLoop
    ):  # Its timers must also run while a test freezes `time.monotonic`.
        vars(loop)["time"] = lambda: awake_ns() / 1e9
    return loop
