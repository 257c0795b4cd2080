"""`current_loop`: the event loop of this thread, for code that also runs without one."""

from asyncio import AbstractEventLoop, get_running_loop


def current_loop() -> AbstractEventLoop | None:
    """Return the event loop that runs in this thread, or None if there is none."""
    try:
        return get_running_loop()
    except RuntimeError:
        return None
