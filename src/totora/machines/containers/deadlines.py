"""Deadlines by key, in the order of their times."""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from typing import Final, Generic, Self, TypeVar

__all__ = ["Deadlines"]

K = TypeVar("K", int, str)

OUTDATED_MAX: Final = 64
"""The heap is rebuilt when it has more outdated entries than the number of deadlines plus this number."""


class Deadlines(Generic[K]):
    """A priority queue of deadlines by key. Times are ages of the log in nanoseconds (`Replicated.log_age_ns`).

    ends: the deadlines by key. This dictionary is part of the caller's state and is changed in place. The heap is derived from
        it.
    """

    def __init__(self, ends: dict[K, int]) -> None:
        self._ends: dict[K, int] = ends
        self._sort()

    def __reduce__(self) -> tuple[type[Self], tuple[dict[K, int]]]:
        """Copy and compare only the deadlines. The number of outdated heap entries may differ between replicas."""
        return type(self), (self._ends,)

    def _sort(self) -> None:
        self._heap: list[tuple[int, K]] = [(end_ns, key) for key, end_ns in self._ends.items()]
        heapify(self._heap)

    def put(self, key: K, end_ns: int) -> None:
        """Set or replace the deadline of a key."""
        self._ends[key] = end_ns
        heappush(self._heap, (end_ns, key))
        if len(self._heap) > 2 * len(self._ends) + OUTDATED_MAX:
            self._sort()

    def drop(self, key: K) -> None:
        """Remove the deadline of a key, if it has one."""
        self._ends.pop(key, None)

    def take_due(self, age_ns: int) -> list[K]:
        """Remove and return the keys whose deadline has been reached, in the order of their deadlines."""
        due: list[K] = []
        while (end_ns := self.earliest()) is not None and end_ns <= age_ns:
            _, key = heappop(self._heap)
            del self._ends[key]
            due.append(key)
        return due

    def earliest(self) -> int | None:
        """The earliest deadline; None: there is none."""
        heap = self._heap
        while heap and self._ends.get(heap[0][1]) != heap[0][0]:
            heappop(heap)
        return heap[0][0] if heap else None
