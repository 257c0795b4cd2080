"""`RangeIndex`: finds the ranges that contain a key, without looking at all of them."""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterator
from itertools import chain
from typing import Final

NO_END: Final = b"\0"
"""The end with which etcd's API marks a range that has no upper limit."""

ENTRIES_MAX: Final = 200_000
"""The maximum number of entries in all sections of a `RangeIndex`.

An item is in each section that its range covers, so overlapping ranges can need many entries. Beyond this number, new
items go into one list, and `at` looks at each of them.
"""


class RangeIndex[T]:
    """Finds the items whose range of keys contains a given key.

    The bounds of all ranges divide the keys into sections, and each section lists the items that cover it.
    """

    def __init__(self) -> None:
        self._begins: list[bytes] = [b""]
        self._sections: list[dict[T, None]] = [{}]
        self._uses: Counter[bytes] = Counter()
        """The number of ranges that begin or end at a key."""
        self._entries = 0
        self._items: dict[T, tuple[bytes, bytes]] = {}
        self._others: dict[T, tuple[bytes, bytes]] = {}

    def __iter__(self) -> Iterator[T]:
        return chain(self._items, self._others)

    def add(self, item: T, begin: bytes, end: bytes) -> None:
        """Add an item, which must not be in the index."""
        if end != NO_END and end <= begin:
            # A range that ends before it begins is treated as empty.
            end = begin
        if self._entries >= ENTRIES_MAX:
            self._others[item] = begin, end
            return
        self._items[item] = begin, end
        for edge in _edges(begin, end):
            self._uses[edge] += 1
            self._divide(edge)
        for section in self._within(begin, end):
            section[item] = None
            self._entries += 1

    def remove(self, item: T) -> None:
        """Remove an item, which must be in the index."""
        if item in self._others:
            del self._others[item]
            return
        begin, end = self._items.pop(item)
        for section in self._within(begin, end):
            del section[item]
            self._entries -= 1
        for edge in _edges(begin, end):
            self._uses[edge] -= 1
            if not self._uses[edge]:
                del self._uses[edge]
                self._merge_sections(edge)

    def at(self, key: bytes) -> Iterator[T]:
        """Yield the items whose ranges contain a key."""
        yield from self._sections[bisect_right(self._begins, key) - 1]
        for item, (begin, end) in self._others.items():
            if key >= begin and (end == NO_END or key < end):
                yield item

    def _within(self, begin: bytes, end: bytes) -> list[dict[T, None]]:
        first = bisect_left(self._begins, begin)
        return self._sections[first : None if end == NO_END else bisect_left(self._begins, end)]

    def _divide(self, edge: bytes) -> None:
        """Split the section of the key space that contains the key `edge`, so that a section begins at that key."""
        index = bisect_right(self._begins, edge)
        if self._begins[index - 1] != edge:
            section = self._sections[index - 1].copy()
            self._begins.insert(index, edge)
            self._sections.insert(index, section)
            self._entries += len(section)

    def _merge_sections(self, edge: bytes) -> None:
        """Join the sections before and after a key. They have the same items, because no range begins or ends there."""
        index = bisect_left(self._begins, edge)
        if index:
            self._entries -= len(self._sections[index])
            del self._begins[index], self._sections[index]


def _edges(begin: bytes, end: bytes) -> tuple[bytes, ...]:
    return (begin,) if end == NO_END else (begin, end)
