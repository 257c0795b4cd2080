"""Sets of ranges of keys."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import Self

__all__ = ["Ranges"]


class Ranges:
    """A set of ranges of keys as text, see `ordered.bounds`. Ranges that overlap or touch are joined."""

    def __init__(self) -> None:
        self._begins: list[str] = []
        self._ends: list[str] = []

    def add(self, begin: str, end: str) -> None:
        """Add a range. It has no effect if the range is empty."""
        if end <= begin:
            return
        first, last = bisect_left(self._ends, begin), bisect_right(self._begins, end)
        if first < last:
            begin, end = min(begin, self._begins[first]), max(end, self._ends[last - 1])
        self._begins[first:last], self._ends[first:last] = [begin], [end]

    def update(self, other: Self) -> None:
        """Add all ranges of another set."""
        for begin, end in zip(other._begins, other._ends, strict=True):
            self.add(begin, end)

    def overlaps(self, begin: str, end: str) -> bool:
        """Whether the set contains a key of a range."""
        return bisect_right(self._ends, begin) < bisect_left(self._begins, end)

    def covers(self, begin: str, end: str) -> bool:
        """Whether the set contains each key of a range."""
        place = bisect_right(self._begins, begin)
        return place > 0 and begin < self._ends[place - 1] and end <= self._ends[place - 1]
