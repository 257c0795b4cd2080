"""Keys in sorted order, for range queries. They are in short lists, and each list is sorted only when it is read.

So adding and removing keys is cheap: it only needs to find the list. Most keys are added and removed without any range query.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from typing import Final, Self

__all__ = ["CHUNK_MAX", "SortedKeys"]

CHUNK_MAX: Final = 1_024


class _Chunk:
    """A list of neighbouring keys.

    keys: sorted only if `is_sorted` is True.
    gone: the removed keys that are still in `keys`.
    """

    __slots__ = ("gone", "is_sorted", "keys")

    def __init__(self, keys: list[str], *, is_sorted: bool) -> None:
        self.keys, self.is_sorted = keys, is_sorted
        self.gone: set[str] = set()

    def tidy(self) -> list[str]:
        """Drop the removed keys, sort the others, and return them."""
        if self.gone:
            gone, self.gone = self.gone, set()
            self.keys = [key for key in self.keys if key not in gone]
        if not self.is_sorted:
            self.keys.sort()
            self.is_sorted = True
        return self.keys


class SortedKeys:
    """A set of strings that can be read in order of their code points."""

    def __init__(self, keys: Iterable[str] = ()) -> None:
        # Only a sample of the keys is sorted at once, so that other threads can run in between.
        keys = list(keys)
        # The first key of each chunk. No key is less than "".
        self._firsts = ["", *sorted(keys[:: CHUNK_MAX // 2])[1:]]
        chunks: list[list[str]] = [[] for _ in self._firsts]
        for key in keys:
            chunks[bisect_right(self._firsts, key) - 1].append(key)
        self._chunks = [_Chunk(chunk, is_sorted=False) for chunk in chunks]

    def __reduce__(self) -> tuple[type[Self], tuple[list[str]]]:
        """Copy and compare only the keys. Their distribution over the lists may differ between replicas."""
        return type(self), (list(self.after("", inclusive=True)),)

    def add(self, key: str) -> None:
        """Add a key, which must not exist."""
        place = bisect_right(self._firsts, key) - 1
        chunk = self._chunks[place]
        if chunk.gone and key in chunk.gone:
            chunk.gone.remove(key)
            return
        chunk.keys.append(key)
        chunk.is_sorted = False
        if len(chunk.keys) > CHUNK_MAX:
            self._divide(place, chunk.tidy())

    def _divide(self, place: int, keys: list[str]) -> None:
        half = len(keys) // 2
        self._firsts.insert(place + 1, keys[half])
        self._chunks[place : place + 1] = [
            _Chunk(keys[:half], is_sorted=True),
            _Chunk(keys[half:], is_sorted=True),
        ]

    def remove(self, key: str) -> None:
        """Remove a key, which must exist."""
        place = bisect_right(self._firsts, key) - 1
        chunk = self._chunks[place]
        chunk.gone.add(key)
        if 2 * len(chunk.gone) > len(chunk.keys) and not chunk.tidy() and place:
            del self._firsts[place], self._chunks[place]

    def after(self, key: str, *, inclusive: bool = False) -> Iterator[str]:
        """The keys after `key`, in order.

        inclusive: whether to include `key` itself.
        """
        place = bisect_right(self._firsts, key) - 1
        keys = self._chunks[place].tidy()
        yield from keys[(bisect_left if inclusive else bisect_right)(keys, key) :]
        for chunk in self._chunks[place + 1 :]:
            yield from chunk.tidy()
