"""Tells a process from those that it was forked from. Its ID is not enough, because it may be that of an ended ancestor."""

import mmap
import os
import sys
from contextlib import suppress
from typing import Final

_MADV_WIPEONFORK: Final = 18
"""The advice with which Linux gives a forked child zeros in place of a page. Python has no name for it."""

_forks = 0


def this_process() -> int:
    """Return a number that distinguishes this process from all the processes that it was forked from."""
    return _forks << 32 | os.getpid()


def process_mark() -> mmap.mmap | bytes:
    """Return memory whose first byte is 0 in every forked child, also if the fork runs none of Python's hooks.

    A 1 there proves that this is still the same process, without the system call for its ID. A 0 proves nothing,
    because systems without such memory always have it. So the caller must then compare IDs.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            page = mmap.mmap(-1, 1, flags=mmap.MAP_PRIVATE)
            try:
                # An emulator such as QEMU may accept any advice and ignore it. Trust only a system that refuses nonsense.
                page.madvise(-1)
            except OSError:
                page.madvise(_MADV_WIPEONFORK)
                page[0] = 1
                return page
    return bytes(1)


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)
