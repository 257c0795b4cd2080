"""Keys in order, with ranges and their sizes."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final

from ...machines.containers import sorted_keys
from ...machines.containers.sorted_keys import SortedKeys

__all__ = ["END", "OrderedKeys", "bounds"]

END: Final = "\u0100"
"""The end of a range without end. It is greater than any key, because keys are text in the encoding Latin-1."""


def bounds(key: bytes, range_end: bytes) -> tuple[str, str]:
    """The begin and the end of a range in a request: a single key, all keys from one on, or all keys between two."""
    begin = key.decode("latin-1")
    if not range_end:
        return begin, begin + "\0"
    return begin, END if range_end == b"\0" else range_end.decode("latin-1")


class OrderedKeys(SortedKeys):
    """A set of keys as text in the encoding Latin-1, which has the same order as the bytes.

    A range ends before `end`, which can be END.
    """

    def within(self, begin: str, end: str) -> Iterator[str]:
        """The keys of a range, in order. The set must not change meanwhile."""
        return chain.from_iterable(self._spans(begin, end))

    def first(self, begin: str, end: str, limit: int) -> list[str]:
        """The first keys of a range, in order. limit: their maximum number; 0: all."""
        found: list[str] = []
        for keys in self._spans(begin, end):
            found += keys
            if 0 < limit <= len(found):
                del found[limit:]
                break
        return found

    def last(self, begin: str, end: str, limit: int) -> list[str]:
        """The last keys of a range, in order. limit: their maximum number; 0: all."""
        spans: list[list[str]] = []
        count = 0
        for index in reversed(range(bisect_right(self._firsts, end))):
            keys = self._chunks[index].tidy()
            spans.append(keys[bisect_left(keys, begin) : bisect_left(keys, end)])
            count += len(spans[-1])
            if self._firsts[index] <= begin or 0 < limit <= count:
                break
        return list(chain.from_iterable(reversed(spans)))[-limit:]

    def count(self, begin: str, end: str) -> int:
        """The number of keys in a range. Only the ends of the range are read."""
        if end <= begin:
            return 0
        place, keys = self._chunk(begin)
        from_begin = len(keys) - bisect_left(keys, begin)
        last, keys = self._chunk(end)
        return from_begin + self._size(place + 1, last + 1) - (len(keys) - bisect_left(keys, end))

    def add_all(self, keys: Sequence[str]) -> None:
        """Add keys that are in order, none of which exists."""
        for place, part in reversed(list(self._parts(keys))):
            chunk = self._chunks[place]
            chunk.tidy()  # It may contain some of the keys as removed ones.
            chunk.keys += part
            chunk.is_sorted = False
            self._split(place)

    def remove_all(self, keys: Sequence[str]) -> None:
        """Remove keys that are in order, all of which exist."""
        for place, part in reversed(list(self._parts(keys))):
            chunk = self._chunks[place]
            chunk.gone.update(part)
            if 2 * len(chunk.gone) > len(chunk.keys) and not chunk.tidy() and place:
                del self._firsts[place], self._chunks[place]

    def _split(self, place: int) -> None:
        """Divide a chunk until no part of it is too large."""
        keys = self._chunks[place].tidy()
        if len(keys) > sorted_keys.CHUNK_MAX:
            self._divide(place, keys)
            self._split(place + 1)
            self._split(place)

    def _parts(self, keys: Sequence[str]) -> Iterator[tuple[int, Sequence[str]]]:
        """Keys that are in order, by the chunks to which they belong, and the place of each chunk."""
        at = 0
        while at < len(keys):
            place = bisect_right(self._firsts, keys[at]) - 1
            end = (
                bisect_left(keys, self._firsts[place + 1], at) if place + 1 < len(self._firsts) else len(keys)
            )
            yield place, keys[at:end]
            at = end

    def _spans(self, begin: str, end: str) -> Iterator[list[str]]:
        if end <= begin:
            return
        place, keys = self._chunk(begin)
        first = bisect_left(keys, begin)
        while not keys or keys[-1] < end:
            yield keys[first:]
            place, first = place + 1, 0
            if place == len(self._chunks):
                return
            keys = self._chunks[place].tidy()
        yield keys[first : bisect_left(keys, end)]

    def _chunk(self, key: str) -> tuple[int, list[str]]:
        """The place and the sorted keys of the chunk to which a key belongs."""
        place = bisect_right(self._firsts, key) - 1
        return place, self._chunks[place].tidy()

    def _size(self, first: int, end: int) -> int:
        return sum(len(chunk.keys) - len(chunk.gone) for chunk in self._chunks[first:end])
