"""`Rows`: encoded values in the order of their keys, with copies that cost almost nothing."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from gc import is_tracked
from itertools import islice
from operator import lt
from sys import maxsize
from typing import Any, Final, Protocol, cast

from .untracking import untrack, untrack_key

CHUNK_MAX: Final = 512

_UNTRACKED_MIN: Final = 32
"""The number of rows from which a chunk is hidden from the garbage collector. Smaller ones cost it too little."""

Span = tuple[list[Any], list[bytes]]
"""Neighbouring keys in their order, and their rows."""


class Derived(Protocol):
    """Data that is a function of some rows, such as their indexes. No method may fail."""

    def copy(self) -> Derived: ...

    def emptied(self) -> Derived: ...

    def replace(self, key: Any, old: bytes | None, new: bytes | None) -> None:
        """Update the data for a change of one row. `old` is None for an added row, and `new` for a deleted one."""
        ...


class _Chunk:
    """Some consecutive keys and their rows. Only the `Rows` whose token is `owner` may change them in place.

    A chunk that is filled at once has tuples and no owner. Neither keys nor rows may refer to a chunk, because the garbage
    collector does not visit them.
    """

    __slots__ = ("keys", "owner", "rows")

    def __init__(self, keys: list[Any], rows: list[bytes], owner: object) -> None:
        self.keys = keys
        self.rows = rows
        self.owner = owner
        if len(keys) >= _UNTRACKED_MIN:
            untrack(keys)
            untrack(rows)


def _sealed(keys: list[Any], rows: list[bytes]) -> _Chunk:
    return _Chunk(cast(Any, tuple(keys)), cast(Any, tuple(rows)), None)


class Rows:
    """A sorted mapping from keys to bytes. All keys must be comparable with each other.

    The rows are in chunks. A copy shares all chunks and their list with its original, and whichever of the two changes one
    copies it first. So another thread can read a copy while commands continue, and the cost of a copy is constant.

    How the keys are divided into chunks depends on the history of a replica. So no result of a method may depend on it, apart
    from the lengths of spans.

    original: the rows to copy, or None to begin empty.
    derived: data such as indexes that is updated with each change, and copied with the rows. So it is right for every
        version of them. Only rows without an original take it as an argument.
    count: the number of rows.
    """

    __slots__ = ("_bounds", "_chunks", "_shares_lists", "_token", "count", "derived")

    _bounds: list[Any]
    """The lower bound of the keys in each chunk after the first. A chunk is empty only if there is no other."""
    _chunks: list[_Chunk]
    count: int
    derived: Derived | None

    def __init__(self, original: Rows | None = None, derived: Derived | None = None) -> None:
        self.derived = derived if original is None or original.derived is None else original.derived.copy()
        self._token = object()
        self._shares_lists = original is not None
        if original is None:
            self._bounds = []
            self._chunks = [_Chunk([], [], self._token)]
            self.count = 0
        else:
            self._bounds = original._bounds
            self._chunks = original._chunks
            self.count = original.count
            original._shares_lists = True
            original._token = object()

    def copy(self) -> Rows:
        return Rows(self)

    def unshared(self) -> Rows:
        """Return a copy that may be changed and then discarded, without any effect on the original.

        In a subclass, `copy` may not be enough for that, because it may share more than chunks.
        """
        return self.copy()

    def emptied(self) -> Rows:
        """Return new, empty rows with the same kind of derived data, to replace these."""
        return Rows(None, None if self.derived is None else self.derived.emptied())

    def get(self, key: Any) -> bytes | None:
        chunk = self._chunks[bisect_right(self._bounds, key)]
        keys = chunk.keys
        at = bisect_left(keys, key)
        return chunk.rows[at] if at < len(keys) and keys[at] == key else None

    def existing(self, keys: list[Any]) -> list[bytes]:
        """Return the rows of these keys, which must exist. This is faster than `get` for each."""
        chunks = self._chunks
        bounds = self._bounds
        return [
            (chunk := chunks[bisect_right(bounds, key)]).rows[bisect_left(chunk.keys, key)] for key in keys
        ]

    def first(self) -> bytes:
        """Return the row with the smallest key. There must be one."""
        return self._chunks[0].rows[0]

    def put(self, key: Any, row: bytes) -> None:
        """Add or replace a row."""
        if is_tracked(key) and self.count >= _UNTRACKED_MIN:
            untrack_key(key)
        index = bisect_right(self._bounds, key)
        chunk = self._chunks[index]
        keys = chunk.keys
        at = bisect_left(keys, key)
        if at < len(keys) and keys[at] == key:
            if chunk.rows[at] != row:
                if self.derived is not None:
                    self.derived.replace(key, chunk.rows[at], row)
                (chunk if chunk.owner is self._token else self._own(index)).rows[at] = row
            return
        if self.derived is not None:
            self.derived.replace(key, None, row)
        chunk = self._own(index)
        chunk.keys.insert(at, key)
        chunk.rows.insert(at, row)
        self.count += 1
        if len(chunk.keys) > CHUNK_MAX:
            # A key after all others begins a new chunk instead of halving the last one. So ascending keys fill their
            # chunks, each of which has a fixed cost in a snapshot.
            is_last = at == CHUNK_MAX and index == len(self._bounds)
            first_count = at if is_last else len(chunk.keys) // 2
            self._bounds.insert(index, chunk.keys[first_count])
            first = chunk.keys[:first_count], chunk.rows[:first_count]
            self._chunks[index : index + 1] = (
                _sealed(*first) if is_last else _Chunk(*first, self._token),
                _Chunk(chunk.keys[first_count:], chunk.rows[first_count:], self._token),
            )

    def remove(self, key: Any) -> None:
        """Remove a row, which must exist."""
        index = bisect_right(self._bounds, key)
        chunk = self._own(index)
        at = bisect_left(chunk.keys, key)
        if self.derived is not None:
            self.derived.replace(key, chunk.rows[at], None)
        del chunk.keys[at], chunk.rows[at]
        self.count -= 1
        if not chunk.keys and self._bounds:
            del self._bounds[max(index - 1, 0)], self._chunks[index]

    def _own_lists(self) -> None:
        if self._shares_lists:
            self._bounds, self._chunks, self._shares_lists = self._bounds.copy(), self._chunks.copy(), False

    def _own(self, index: int) -> _Chunk:
        chunk = self._chunks[index]
        if chunk.owner is not self._token:
            self._own_lists()
            chunk = self._chunks[index] = _Chunk(list(chunk.keys), list(chunk.rows), self._token)
        return chunk

    def update(self, keys: list[Any], rows: list[bytes]) -> None:
        """Add or replace many rows.

        This is fast if there are no indexes, and the keys are sorted and greater than all others, as in a restore.
        """
        is_in_order = (
            all(map(lt, keys, islice(keys, 1, None), strict=False))
            and [*self._chunks[-1].keys[-1:]] < keys[:1]
        )
        if self.derived is not None or not is_in_order:
            for key, row in zip(keys, rows, strict=True):
                self.put(key, row)
            return
        self._own_lists()
        for key in filter(is_tracked, keys):
            untrack_key(key)
        for start in range(0, len(keys), CHUNK_MAX):
            chunk = _sealed(keys[start : start + CHUNK_MAX], rows[start : start + CHUNK_MAX])
            if self.count:
                self._bounds.append(chunk.keys[0])
                self._chunks.append(chunk)
            else:
                self._chunks = [chunk]
            self.count += len(chunk.keys)

    def items(self, start: Any = None, stop: Any = None) -> Iterator[tuple[Any, bytes]]:
        """Yield each key from `start` on that is less than `stop`, with its row. A bound of None means no limit."""
        for span in self.spans(start, stop):
            yield from zip(*span, strict=True)

    def spans(
        self, start: Any = None, stop: Any = None, *, reverse: bool = False, limit: int = maxsize
    ) -> Iterator[Span]:
        """Yield the rows from `start` on whose keys are less than `stop`, in spans that are not empty.

        Each span is a copy, and the next one is looked up by its key. So rows may be changed during the iteration.

        start, stop: None means that the range is open at that end.
        limit: the maximum number of rows, so that a page copies only its own part of a chunk.
        """
        while start is None or stop is None or start < stop:
            bounds = self._bounds
            if reverse:
                index = len(bounds) if stop is None else bisect_left(bounds, stop)
                bound = bounds[index - 1] if index else None
            else:
                index = 0 if start is None else bisect_right(bounds, start)
                bound = bounds[index] if index < len(bounds) else None
            chunk = self._chunks[index]
            first = 0 if start is None else bisect_left(chunk.keys, start)
            last = len(chunk.keys) if stop is None else bisect_left(chunk.keys, stop)
            if first < last:
                first, last = (
                    (max(first, last - limit), last) if reverse else (first, min(last, first + limit))
                )
                limit -= last - first
                keys = chunk.keys[first:last]
                rows = chunk.rows[first:last]
                if chunk.owner is None:
                    keys = list(keys)
                    rows = list(rows)
                yield (keys[::-1], rows[::-1]) if reverse else (keys, rows)
            if bound is None or not limit:
                return
            start, stop = (start, bound) if reverse else (bound, stop)
