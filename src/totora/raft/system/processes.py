"""How signals reach child processes, or are kept from them."""

import signal
import sys
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any, Final
lazy from multiprocessing import resource_tracker

__all__ = ["WITHOUT_CTRL_C", "sigint_blocked", "stop_when_asked"]

_CREATE_NEW_PROCESS_GROUP: Final = 0x200

WITHOUT_CTRL_C: Final[dict[str, Any]] = (
    {"creationflags": _CREATE_NEW_PROCESS_GROUP} if sys.platform == "win32" else {"start_new_session": True}
)
"""The arguments of `Popen` with which Ctrl-C in the terminal reaches only the parent process."""

if sys.platform == "win32":
    from .windows_processes import stop_when_asked

    @contextmanager
    def sigint_blocked() -> Generator[None]:
        yield

else:

    def stop_when_asked() -> None:
        """Do nothing on POSIX, where a parent process asks its child to stop with SIGTERM."""

    @contextmanager
    def sigint_blocked() -> Generator[None]:
        """Block SIGINT in the processes that `multiprocessing` starts now. Windows cannot block signals."""
        # Start the resource tracker now. Otherwise it would start with the first process, and unblock the signal.
        resource_tracker.ensure_running()
        before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
