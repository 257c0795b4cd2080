"""`TakenTimes`: since when this node has seen that workers have their jobs. Jobs store no time."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Final

TRACKED_MAX: Final = 256
"""Only the oldest deliveries of a queue have a time. A later one gets its time when it becomes one of them."""


class TakenTimes:
    """The deliveries of one queue. They are sampled, so that taking a job costs nothing here."""

    def __init__(self) -> None:
        self._since_ns: dict[int, int] = {}
        """By lease, in the order of the deliveries."""

    def note(self, taken: Mapping[int, int], now_ns: int) -> None:
        """taken: the job of each lease, in the order of the deliveries."""
        known = self._since_ns
        self._since_ns = {lease: known.get(lease, now_ns) for lease in islice(taken, TRACKED_MAX)}

    def longest_ns(self, taken: Mapping[int, int], now_ns: int) -> int:
        """The age of the oldest delivery; 0: there is none. This changes nothing, so any thread may call it."""
        ages_ns = (now_ns - since_ns for lease, since_ns in self._since_ns.items() if lease in taken)
        return next(ages_ns, 0)
