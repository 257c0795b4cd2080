"""`TakenTimes`: measures for how long workers have had their jobs, because jobs store no time."""

from collections.abc import Mapping
from itertools import islice
from typing import Final

TRACKED_MAX: Final = 256
"""How many of a queue's oldest taken jobs are timed. A later one gets its time when it becomes one of them."""


class TakenTimes:
    """Measures for how long the jobs of one queue have been taken. It samples, so taking a job costs nothing here."""

    def __init__(self) -> None:
        self._since_ns: dict[int, int] = {}
        """When each taken job was first seen, by its lease, in the order of the deliveries."""

    def note(self, taken: Mapping[int, int], now_ns: int) -> None:
        """Record which jobs are taken now. `taken` has the job of each lease, in the order of the deliveries."""
        known = self._since_ns
        self._since_ns = {lease: known.get(lease, now_ns) for lease in islice(taken, TRACKED_MAX)}

    def longest_ns(self, taken: Mapping[int, int], now_ns: int) -> int:
        """Return the age of the oldest delivery, or 0 if there is none.

        This changes nothing, so any thread may call it.
        """
        ages_ns = (now_ns - since_ns for lease, since_ns in self._since_ns.items() if lease in taken)
        return next(ages_ns, 0)
