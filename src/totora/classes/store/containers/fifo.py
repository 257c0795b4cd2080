"""`Fifo`: takes the items of a dictionary from its front in constant time.

`next(iter(items))` passes the slots of all deleted items, so it makes draining a dictionary quadratic.
"""

from collections import deque
from typing import Final, Self

OUTDATED_MAX: Final = 64
"""A `Fifo` rebuilds its queue of keys when the discarded keys in it outnumber the live ones by more than this."""


class Fifo[V]:
    """A first-in, first-out queue.

    items: part of the caller's state, which is changed in place.
    popped: counts the calls of `popleft`, for metrics. It differs between replicas.
    """

    def __init__(self, items: dict[int, V]) -> None:
        self._items = items
        self._order = deque(items)
        self.popped = 0

    def __reduce__(self) -> tuple[type[Self], tuple[dict[int, V]]]:
        """Copy and compare only the items."""
        return type(self), (self._items,)

    def __len__(self) -> int:
        return len(self._items)

    def append(self, key: int, value: V) -> None:
        self._items[key] = value
        self._order.append(key)

    def popleft(self) -> tuple[int, V]:
        while (key := self._order.popleft()) not in self._items:
            pass
        self.popped += 1
        return key, self._items.pop(key)

    def discard(self, key: int) -> None:
        """Remove a key if it exists. It must not be appended again."""
        self._items.pop(key, None)
        if len(self._order) > 2 * len(self._items) + OUTDATED_MAX:
            self._order = deque(self._items)
