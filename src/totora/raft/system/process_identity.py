"""Tells a process from those that it was forked from. Its ID is not enough, because it may be that of an ended ancestor."""

from __future__ import annotations

import os

_forks = 0


def this_process() -> int:
    """Return a number that distinguishes this process from all the processes that it was forked from."""
    return _forks << 32 | os.getpid()


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)
