"""Keys in sorted order, for range queries. They are in short lists, so no change moves many of them."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final, Protocol, Self

CHUNK_MAX: Final = 1_024


class _Comparable(Protocol):
    def __lt__(self, other: Any, /) -> bool: ...


class SortedKeys[K: _Comparable]:
    """A set that can be read in order. It must not change during an iteration.

    A chunk is a tuple until it changes, because the garbage collector stops visiting the numbers and texts in a tuple.
    """

    __slots__ = ("_bounds", "_chunks")

    def __init__(self, keys: Iterable[K] = ()) -> None:
        # Sort only a sample of the keys, and then each chunk, because one large sort would block all other threads.
        keys = list(keys)
        self._bounds = sorted(keys[:: CHUNK_MAX // 2])[1:]
        """The lower bound of each chunk of keys after the first. A chunk is empty only if there is no other."""
        chunks: list[list[K]] = [[] for _ in range(len(self._bounds) + 1)]
        for key in keys:
            chunks[bisect_right(self._bounds, key)].append(key)
        self._chunks: list[list[K] | tuple[K, ...]] = [tuple(sorted(chunk)) for chunk in chunks]

    def __reduce__(self) -> tuple[type[Self], tuple[list[K]]]:
        """Copy and compare only the keys. Their distribution over the lists may differ between replicas."""
        return type(self), (list(self),)

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self._chunks)

    def add(self, key: K) -> None:
        """Add a key, which must not exist."""
        index = bisect_right(self._bounds, key)
        if isinstance(keys := self._chunks[index], tuple):
            keys = self._chunks[index] = list(keys)
        insort(keys, key)
        if len(keys) > CHUNK_MAX:
            half = len(keys) // 2
            self._bounds.insert(index, keys[half])
            self._chunks[index : index + 1] = tuple(keys[:half]), tuple(keys[half:])

    def remove(self, key: K) -> None:
        """Remove a key, which must exist."""
        index = bisect_right(self._bounds, key)
        if isinstance(keys := self._chunks[index], tuple):
            keys = self._chunks[index] = list(keys)
        del keys[bisect_left(keys, key)]
        if not keys and self._bounds:
            del self._bounds[max(index - 1, 0)], self._chunks[index]

    def first(self) -> K | None:
        """Return the smallest key, or None if the set is empty."""
        keys = self._chunks[0]
        return keys[0] if keys else None

    def after(self, key: K, *, inclusive: bool = False) -> Iterator[K]:
        """Yield the keys after `key`, in order. With `inclusive`, `key` itself is included."""
        first = bisect_right(self._bounds, key)
        keys = self._chunks[first]
        yield from keys[(bisect_left if inclusive else bisect_right)(keys, key) :]
        for index in range(first + 1, len(self._chunks)):
            yield from self._chunks[index]

    def within(self, begin: K, end: K, *, reverse: bool = False) -> Iterator[K]:
        """Iterate over the keys from `begin` on that are less than `end`, in ascending or, with `reverse`, descending
        order.
        """
        return chain.from_iterable(self._spans(begin, end, reverse))

    def _spans(self, begin: K, end: K, reverse: bool) -> Iterator[Iterable[K]]:
        indexes = range(bisect_right(self._bounds, begin), bisect_right(self._bounds, end) + 1)
        for index in reversed(indexes) if reverse else indexes:
            keys = self._chunks[index]
            found = keys[bisect_left(keys, begin) : bisect_left(keys, end)]
            yield reversed(found) if reverse else found

    def count(self, begin: K, end: K) -> int:
        """Count the keys from `begin` on that are less than `end`, without visiting each."""
        if not begin < end:
            return 0
        chunks = self._chunks[bisect_right(self._bounds, begin) : bisect_right(self._bounds, end) + 1]
        count = sum(map(len, chunks[:-1]))
        return count - bisect_left(chunks[0], begin) + bisect_left(chunks[-1], end)
