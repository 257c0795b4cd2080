"""The event loop for nodes and commands: uvloop if it is installed."""

from __future__ import annotations

import asyncio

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
    return asyncio.new_event_loop()
