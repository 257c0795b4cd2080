"""Ends the process although threads of the user still run, so that a service manager can start its node again.

Python waits at exit for the workers of each thread pool, such as that of `asyncio.to_thread`, even if they are daemons.
"""

import atexit
import os
import sys
import threading
from contextlib import suppress
from typing import Final

# `blocked_loop` loads asyncio, which `totora --help` does not need.
lazy from .blocked_loop import print_last_message

THREADS_S: Final = 2.0
"""How long the process waits at exit for other threads. Idle pool workers end within it, even on a busy host."""

_MESSAGE: Final = b"totora: ends without waiting for the threads that still run\n"

is_limited: Final = threading.Event()
"""Whether the process exits after `THREADS_S` even if threads of the user still run; see `note_exit`.

The flag is set if the node has a leader task, which is code of the user that runs while the node leads. The threads of
that task have already had their time to end when the process exits.
"""


def note_exit(code: int) -> None:
    """Start a timer that ends the process with this exit code, if other threads keep it alive for `THREADS_S`.

    The main thread calls this just before it ends. It does nothing unless `is_limited` is set.
    """
    if not is_limited.is_set():
        return

    def leave() -> None:
        print_last_message(_MESSAGE)
        os._exit(code)

    timer = threading.Timer(THREADS_S, leave)
    timer.daemon = True
    timer.start()
    # The timer is cancelled once the threads have ended, so that the user's exit handlers run without a time limit.
    atexit.register(timer.cancel)
    with suppress(OSError):
        sys.stdout.flush()
