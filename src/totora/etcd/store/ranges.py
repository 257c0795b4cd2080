"""Ranges of keys, and sets of them. Keys are text in the encoding Latin-1, which has the order of the bytes."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final

END: Final = "\u0100"
"""The end of a range without end. It is greater than any key, because keys are text in the encoding Latin-1."""


def bounds(key: bytes, range_end: bytes) -> tuple[str, str]:
    """Return the start and the end of a range in a request: a single key, all keys from one on, or all keys between
    two.
    """
    begin = key.decode("latin-1")
    if not range_end:
        return begin, begin + "\0"
    return begin, END if range_end == b"\0" else range_end.decode("latin-1")


def prefix_of(begin: str, end: str) -> str | None:
    """Return the prefix that exactly the keys of a range have, or None if there is none."""
    if (begin, end) == ("\0", END):
        return ""
    head = begin.rstrip("\xff")
    return begin if end == (head[:-1] + chr(ord(head[-1]) + 1) if head else END) else None


class Ranges:
    """A set of ranges of keys as text, see `bounds`. Ranges that overlap or touch are joined."""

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

    def __iter__(self) -> Iterator[tuple[str, str]]:
        return zip(self._begins, self._ends, strict=True)

    def overlaps(self, begin: str, end: str) -> bool:
        """Return whether the set contains a key of a range."""
        return bisect_right(self._ends, begin) < bisect_left(self._begins, end)

    def covers(self, begin: str, end: str) -> bool:
        """Return whether the set contains each key of a range."""
        index = bisect_right(self._begins, begin)
        return index > 0 and begin < self._ends[index - 1] and end <= self._ends[index - 1]
