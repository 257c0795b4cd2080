"""`Random`: random numbers that are equal on all replicas.

The algorithms may change only with a new feature level (docs/design/rules.md). Those of the module `random` may change
with Python.
"""

from collections.abc import MutableSequence, Sequence
from hashlib import shake_128
from operator import index
from typing import Any, Final

from ...state.machine.moment import Moment

_EXTRA_BYTES: Final = 16
"""The random bytes that `randint` draws beyond what its range needs, to keep the modulo bias below 2 ** -128."""


class Random:
    """The random numbers of a command: `Context(self).random`. The methods work like those of the module `random`.

    Do not use them as secrets: anyone who can read or guess the time and the position of the entry can compute them.
    """

    def __init__(self, moment: Moment) -> None:
        self._moment: Final = moment

    def randbytes(self, count: int) -> bytes:
        """Return `count` random bytes."""
        if count < 0:
            raise ValueError(f"the number of bytes is 0 or more, not {count}")
        moment, batch = self._moment, self._moment.batch
        moment.draws += 1
        seed = b"%d %d %d %d %d" % (
            batch.term,
            batch.first_index,
            batch.leader_time_ns,
            batch.session,
            moment.draws,
        )
        return shake_128(seed).digest(count)

    def random(self) -> float:
        """Return a random number from 0 up to, but not including, 1."""
        return (int.from_bytes(self.randbytes(7)) >> 3) / (1 << 53)

    def uniform(self, low: float, high: float) -> float:
        """Return a random number between `low` and `high`."""
        return low + (high - low) * self.random()

    def randint(self, low: int, high: int) -> int:
        """Return a random integer from `low` to `high`, including both."""
        count = index(high) - index(low) + 1
        if count < 1:
            raise ValueError(f"there is no integer from {low} to {high}")
        return low + int.from_bytes(self.randbytes(count.bit_length() // 8 + 1 + _EXTRA_BYTES)) % count

    def choice[T](self, items: Sequence[T]) -> T:
        """Return a random item. Raises IndexError if there is none."""
        if not items:
            raise IndexError("there is no item to choose")
        return items[self.randint(0, len(items) - 1)]

    def shuffle(self, items: MutableSequence[Any]) -> None:
        """Put the items into a random order."""
        for last in range(len(items) - 1, 0, -1):
            other = self.randint(0, last)
            items[last], items[other] = items[other], items[last]
