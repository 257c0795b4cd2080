"""Keeps locks, ports, connections and signal handlers out of forked children.

A forked child, such as a worker of a process pool or of a web server, inherits every open descriptor. It would keep the lock of a
data directory and the port of a node after the node's process has ended, and connections open that should break.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from typing import Final

_kept: Final[dict[int, tuple[int, int]]] = {}
"""By descriptor, which file or socket it was: the number may belong to something else by the time of a fork."""


def keep_from_children(descriptor: int) -> None:
    """Close this descriptor in every child that is forked from now on."""
    if sys.platform != "win32":  # It does not fork, and its sockets are no files.
        _kept[descriptor] = _identity(descriptor)


def _identity(descriptor: int) -> tuple[int, int]:
    status = os.fstat(descriptor)
    return status.st_dev, status.st_ino


def _close_inherited() -> None:
    """Runs in the child. /dev/null takes the place of each descriptor, because objects of the parent may still close it."""
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor, identity in _kept.items():
        try:
            if _identity(descriptor) == identity:
                os.dup2(null, descriptor, inheritable=False)
        except OSError:
            pass  # It was closed before the fork.
    os.close(null)
    _kept.clear()


if sys.platform != "win32":

    class _Fork(threading.local):
        """A child with totora's handlers would survive `terminate()`, for which a pool of processes then waits for ever.

        The forking thread blocks these signals meanwhile, so that the child loses none that arrives before the reset.
        """

        def before(self) -> None:
            modules = {
                each: getattr(signal.getsignal(each), "__module__", None) for each in signal.valid_signals()
            }
            self._handled = {each for each, module in modules.items() if str(module).startswith("totora.")}
            self._blocked = self._handled - signal.pthread_sigmask(signal.SIG_BLOCK, self._handled)

        def unblock(self) -> None:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, self._blocked)

        def reset(self) -> None:
            for each in self._handled:
                signal.signal(each, signal.default_int_handler if each == signal.SIGINT else signal.SIG_DFL)
            self.unblock()

    _fork = _Fork()
    os.register_at_fork(after_in_child=_close_inherited)
    os.register_at_fork(before=_fork.before, after_in_parent=_fork.unblock, after_in_child=_fork.reset)
