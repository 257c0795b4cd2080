"""Helpers that run a sequence of writes and crash before a chosen disk operation."""

import random
from collections.abc import Callable
from typing import Final, Literal, get_args

from totora.sim.env.disk import MemoryDisk

__all__ = ["CRASHES", "QUIET", "Crash", "Crashed", "crashes_before", "end"]

Crash = Literal["lost", "kept", "torn", "killed"]
"""The effect of a crash on data that was not synced.

killed: the kernel keeps the data until the next power failure.
"""

CRASHES: Final[tuple[Crash, ...]] = get_args(Crash)

QUIET: Final = frozenset(("pread", "open", "list"))
"""Operations that change nothing. A crash before one of them is equivalent to a crash before the next operation."""


class Crashed(Exception):
    """The simulated crash. It is not an OSError, so no code handles it."""


def crashes_before(
    number: int, disk: MemoryDisk, script: Callable[[], None], skipped: frozenset[str] = QUIET
) -> bool:
    """Call `script` and crash before its operation `number`.

    Return False if `script` ended before that operation.
    """
    left = number

    def fault(what: str, name: str) -> None:
        nonlocal left
        if what not in skipped:
            left -= 1
            if left < 0:
                raise Crashed

    disk.fault = fault
    try:
        script()
    except Crashed:
        return True
    finally:
        disk.fault = None
    return False


def end(disk: MemoryDisk, crash: Crash, rng: random.Random) -> None:
    """Apply the effect of the crash to the disk."""
    if crash == "killed":
        disk.process_died()
    else:
        disk.crash(rng, crash)
