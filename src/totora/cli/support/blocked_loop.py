"""Ends the process after a repeated signal, if code of the user blocks the event loop that should stop it."""

import asyncio
import os
from collections import Counter
from contextlib import suppress
from typing import Final

from ...raft.system.native_threads import new_lock, unpatched

BLOCKED_S: Final = 1.0
"""How long the event loop may be unresponsive after a second signal, before the process ends without its clean-up.

The second signal alone is no reason for that, because a wrapper may forward one that this process has got itself.
"""

PRINT_S: Final = 0.5
"""How long `print_last_message` may delay the exit of the process."""

_MESSAGE: Final = b"totora: ends without clean-up after a second signal, because a call does not return\n"

_heard: Final = Counter[asyncio.AbstractEventLoop]()


def count_signal(loop: asyncio.AbstractEventLoop, number: int) -> None:
    """Count a SIGINT or SIGTERM. From the second one on, the process ends if the event loop is blocked.

    This is called in the signal handler.
    """
    _heard[loop] += 1
    if _heard[loop] == 2:
        # Starting a thread raises RuntimeError if the interpreter is already shutting down.
        with suppress(RuntimeError):
            # `_thread` is used because `threading` takes locks, which the code that this signal has interrupted may
            # hold.
            unpatched("_thread", "start_new_thread")(_leave_if_blocked, (loop, number))


def _leave_if_blocked(loop: asyncio.AbstractEventLoop, number: int) -> None:
    answer = new_lock()
    answer.acquire()
    # `call_soon_threadsafe` raises RuntimeError once the loop is closed, which ends this watch.
    with suppress(RuntimeError):
        while True:
            loop.call_soon_threadsafe(answer.release)
            if not answer.acquire(True, BLOCKED_S) and loop.is_running():
                print_last_message(_MESSAGE)
                os._exit(128 + number)
            unpatched("time", "sleep")(BLOCKED_S / 10)


def print_last_message(message: bytes) -> None:
    """Write a message to stderr just before the exit, and wait at most `PRINT_S` for that.

    Another thread writes it, because the reader of stderr may be stalled, and Windows cannot tell that in advance.
    """
    written = new_lock()
    written.acquire()

    def write() -> None:
        with suppress(OSError):
            os.write(2, message)
        written.release()

    # If no further thread can be started, the message is left out.
    with suppress(RuntimeError):
        unpatched("_thread", "start_new_thread")(write, ())
        written.acquire(True, PRINT_S)
