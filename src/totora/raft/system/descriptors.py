"""Reserves file descriptors for the nodes of a process.

A process may have only so many open files and connections (`ulimit -n`). If clients, or other code in the process, use all of
them, the node still needs some: for the next file of its log, for snapshots, and for peers that reconnect. So it keeps a few open
on /dev/null while it listens, and closes one when it finds none left.
"""

import errno
import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final
lazy import resource

KEPT: Final = 32
FOR_FILES: Final = 8
"""The number of reserved descriptors that connections must not use, because the log and snapshots need them."""

SPARE: Final = 8
"""The number of descriptors that must be free, beside the reserved ones, for a node to accept another client.

They are left to its other ports.
"""

LIMITS: Final = (65_536, 10_240)
"""The limits for open files to request. macOS refuses more than the second one, although it reports no limit."""

WINDOWS_FILES_MAX: Final = 8_192
"""The fixed limit of open files in the C library of Windows. Sockets do not count there."""

_NONE_LEFT: Final = (errno.EMFILE, errno.ENFILE)


_lock = threading.Lock()
_held: Final[list[int]] = []
_nodes = 0


def open_files_max() -> int:
    """Return the number of descriptors that this process may have, or a negative number if there is no limit."""
    if sys.platform == "win32":
        return WINDOWS_FILES_MAX
    return os.sysconf("SC_OPEN_MAX")


def hold() -> None:
    """Reserve descriptors for a node that begins to listen, until it calls `release`."""
    global _nodes
    with _lock:
        _nodes += 1
    refill()


def release() -> None:
    """End the reservation of a node that has stopped listening. The last such call closes the reserved descriptors."""
    global _nodes
    with _lock:
        _nodes -= 1
        while not _nodes and _held:
            close_now(_held.pop())


def refill() -> bool:
    """Reserve the full number of descriptors again.

    Returns False if there are not enough, so no further client can be accepted.
    """
    with _lock:
        try:
            while _nodes and len(_held) < KEPT:
                _held.append(_open_null())
        except OSError:
            return False
    return True


def has_spare(count: int = SPARE) -> bool:
    """Whether all file descriptors that nodes keep in reserve are open, and about `count` more are free."""
    if not refill():
        return False
    try:
        # The system assigns the lowest free descriptor number, which shows roughly how many are in use.
        lowest = _open_null()
    except OSError:
        return False
    close_now(lowest)
    limit = open_files_max()
    return limit < 0 or lowest + count < limit


def is_half_free() -> bool:
    """Whether about half of the descriptors are free."""
    return has_spare(open_files_max() // 2)


def opened[T](open_it: Callable[[], T], *, leave: int = 0) -> T:
    """Call a function that opens a file or a connection. If there is no descriptor, use reserved ones, except for the last
    `leave`.
    """
    while True:
        try:
            return open_it()
        except OSError as error:
            if error.errno not in _NONE_LEFT:
                raise
            with _lock:
                if len(_held) <= leave:
                    raise
                close_now(_held.pop())


def make_room() -> None:
    """Make sure that the event loop can open a connection now. Raises OSError if it cannot."""
    close_now(opened(_open_null, leave=FOR_FILES))


def close_now(descriptor: int) -> None:
    """Close a directory or a device that no event loop watches. Errors are ignored.

    gevent's `os.close` defers this, so no descriptor becomes free. It also raises EBADF for a number that another thread has
    just closed and this one has got again.
    """
    os.closerange(descriptor, descriptor + 1)


def _open_null() -> int:
    return os.open(os.devnull, os.O_RDONLY | getattr(os, "O_CLOEXEC", 0))


def raise_limit() -> None:
    """Raise the limit of open files for this process as far as possible, for programs that only run a node.

    On many systems it is 1,024 by default, and a node serves as many clients.
    """
    if sys.platform == "win32":
        return
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in LIMITS:
        limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        if soft == resource.RLIM_INFINITY or limit <= soft:
            return
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return


def _forget() -> None:
    """Close the reserved descriptors in a forked child, which runs no node."""
    global _lock, _nodes
    _lock, _nodes = threading.Lock(), 0
    while _held:
        close_now(_held.pop())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget)
