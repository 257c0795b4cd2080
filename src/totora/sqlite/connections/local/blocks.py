"""Remembers which transaction blocks of GET requests have tried to write, so their next run takes the write lock first.

A block that reads a busy row and then writes it would otherwise fail whenever another run of it has committed in between.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import Final

BLOCKS_MAX: Final = 4_096
"""The number of places in the program for which a process remembers whether their transactions write.

It forgets the place that has not run for the longest time.
"""


@dataclass(slots=True)
class Block:
    """A place in the program where a transaction begins.

    All threads share this object, so the transaction that ends last sets `wrote_last_time`.
    """

    wrote_last_time: bool = False


@lru_cache(BLOCKS_MAX)
def block_at(_place: int) -> Block:
    """Return the shared `Block` for the hash of a place in the program where transactions begin."""
    return Block()
