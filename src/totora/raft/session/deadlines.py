"""Deadlines by key, in the order of their times."""

from collections.abc import Collection, Hashable, Iterator, MutableMapping
from heapq import merge
from typing import Self

from .sorted_keys import SortedKeys


class Deadlines[K: (int, str)]:
    """A priority queue of deadlines by key. The caller chooses the clock, such as the age of the log.

    ends: the deadlines by key. This mapping may be part of the caller's state, and is changed in place.
    """

    def __init__(self, ends: MutableMapping[K, int]) -> None:
        self._ends: MutableMapping[K, int] = ends
        self._hidden: dict[K, Hashable] = {}
        """The keys whose deadlines `hide` has suspended, each with the reason."""
        self._by_reason: dict[Hashable, dict[K, None]] = {}
        self._hidden_order: SortedKeys[tuple[int, K]] = SortedKeys()
        self._order: SortedKeys[tuple[int, K]] = SortedKeys((end_ns, key) for key, end_ns in ends.items())

    def __reduce__(self) -> tuple[type[Self], tuple[dict[K, int]]]:
        """Copy and compare only the deadlines."""
        return type(self), (dict(self._ends),)

    def __len__(self) -> int:
        return len(self._ends)

    def put(self, key: K, end_ns: int) -> None:
        """Set or replace the deadline of a key."""
        if (former_ns := self._ends.get(key)) is not None:
            self._unlist(key, former_ns)
        self._ends[key] = end_ns
        self._order.add((end_ns, key))

    def drop(self, key: K) -> None:
        """Remove the deadline of a key, if it has one."""
        if (end_ns := self._ends.pop(key, None)) is not None:
            self._unlist(key, end_ns)

    def _unlist(self, key: K, end_ns: int) -> None:
        if key in self._hidden:
            reason = self._hidden.pop(key)
            del self._by_reason[reason][key]
            if not self._by_reason[reason]:
                del self._by_reason[reason]
            self._hidden_order.remove((end_ns, key))
        else:
            self._order.remove((end_ns, key))

    def hide(self, key: K, reason: Hashable) -> None:
        """Suspend the deadline of a key, so that it does not become due until `put` sets it again."""
        self._unlist(key, self._ends[key])
        self._hidden[key] = reason
        self._by_reason.setdefault(reason, {})[key] = None
        self._hidden_order.add((self._ends[key], key))

    def hidden_for(self, reason: Hashable) -> Collection[K]:
        return self._by_reason.get(reason, ())

    def show(self, reason: Hashable) -> None:
        for key in list(self.hidden_for(reason)):
            self.put(key, self._ends[key])

    def first_of_all(self) -> K:
        """Return the key with the earliest deadline, including those that `hide` has suspended. There must be a key."""
        firsts = self._order.first(), self._hidden_order.first()
        return min(each for each in firsts if each is not None)[1]

    def take_due(self, age_ns: int) -> Iterator[K]:
        """Remove the keys whose deadline has been reached, one at a time, and yield them in that order."""
        while (first := self._order.first()) is not None and first[0] <= age_ns:
            self.drop(first[1])
            yield first[1]

    def in_order(self) -> Iterator[tuple[int, K]]:
        """Iterate over the deadlines that `hide` has not suspended, each with its key, the earliest first."""
        return iter(self._order)

    def all_after(self, end_ns: int, key: K) -> Iterator[tuple[int, K]]:
        """Iterate in order over the deadlines and keys that follow this pair, including those that `hide` has
        suspended.
        """
        return merge(self._order.after((end_ns, key)), self._hidden_order.after((end_ns, key)))

    def earliest(self) -> int | None:
        """Return the earliest deadline that `hide` has not suspended, or None if there is none."""
        first = self._order.first()
        return None if first is None else first[0]
