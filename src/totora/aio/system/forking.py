"""Keeps locks, ports and connections out of forked children.

A forked child, such as a worker of a process pool or of a web server, inherits every open descriptor. It would keep the lock of a
data directory and the port of a node after the node's process has ended, and connections open that should break.
"""

from __future__ import annotations

import os
from typing import Final

_kept: Final[dict[int, tuple[int, int]]] = {}
"""By descriptor, which file or socket it was: the number may belong to something else by the time of a fork."""


def keep_from_children(descriptor: int) -> None:
    """Close this descriptor in every child that is forked from now on."""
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


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited)
