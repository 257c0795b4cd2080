"""Keeps locks, ports, connections and signal handlers out of forked children.

A forked child, such as a worker of a process pool or of a web server, inherits every open descriptor. It would keep the lock of a
data directory and the port of a node after the node's process has ended, and connections open that should break.
"""

import os
import signal
import socket
import stat
import sys
import threading
import weakref
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

_kept: Final[dict[int, object]] = {}
"""The identity of each file or connection that forked children must close, by its descriptor.

The number alone is not enough, because it may belong to something else by the time of a fork.
"""

_sockets: Final = weakref.WeakSet[socket.socket]()


def keep_from_children(descriptor: int) -> None:
    """Close this file or connected socket in every child that is forked from now on."""
    if sys.platform != "win32":  # Windows does not fork, and its sockets are no files.
        _kept[descriptor] = _identity(descriptor)


def keep_socket_from_children(sock: socket.socket) -> None:
    """Close this unconnected socket in every child that is forked from now on.

    On macOS, its descriptor would not identify it. So its object is remembered, which knows whether it is open.
    """
    _sockets.add(sock)


def _identity(descriptor: int) -> object:
    """Return a value that tells this file or connection from all others, or None if there is no such value."""
    status = os.fstat(descriptor)
    if sys.platform == "win32" or status.st_ino or not stat.S_ISSOCK(status.st_mode):
        return status.st_dev, status.st_ino
    # On macOS, all TCP and UDP sockets have the inode 0, so a socket is identified by its addresses instead.
    was_blocking = os.get_blocking(descriptor)
    # `SocketType` is used because gevent replaces `socket.socket`, but not this class.
    sock = socket.SocketType(fileno=descriptor)
    try:
        return sock.type, sock.getsockname(), sock.getpeername()
    except OSError:
        return None
    finally:
        sock.detach()
        # Restore the blocking mode, which creating a socket object changes if the program has set a default timeout.
        os.set_blocking(descriptor, was_blocking)


def _inherited() -> Iterator[int]:
    """Yield the descriptors that a forked child must close: those that still refer to totora's files and sockets."""
    yield from (sock.fileno() for sock in _sockets if sock.fileno() >= 0)
    for descriptor, identity in _kept.items():
        # OSError means that the descriptor was closed before the fork.
        with suppress(OSError):
            if identity is not None and _identity(descriptor) == identity:
                yield descriptor


def _close_inherited() -> None:
    """Close the files and sockets of totora in a forked child.

    /dev/null takes the place of each descriptor. Objects that were inherited from the parent may still close that
    number, and would otherwise close an unrelated file.
    """
    inherited = list(_inherited())
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in inherited:
        os.dup2(null, descriptor, inheritable=False)
    os.close(null)
    _kept.clear()
    _sockets.clear()


if sys.platform != "win32":

    class _Fork(threading.local):
        """Resets the signal handlers of totora in a forked child.

        A child with totora's handlers would survive `terminate()`, for which a pool of processes then waits for ever.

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
