"""`Held`: the decoded values that the program still refers to, found by their reference counts.

Weak references cannot do this, because lists, dictionaries and classes with slots have none.

Reference counts find the records that a program has kept from earlier calls. A change to one that reaches no row is undone,
so that a retry fails too. Such a record may be outdated, and assigning the value that it has already changes nothing.
"""

from collections import Counter, deque
from collections.abc import Iterator
from gc import get_referents, is_tracked
from itertools import chain, compress, filterfalse
from operator import not_
from sys import getrefcount
from types import ModuleType
from typing import Final

from ...schema.type_info import fields_of

UNCHECKED_MAX: Final = 256
"""The number of tracked values that may accumulate before those that the user's program has dropped are freed.

The actual limit adds a multiple of the number of values that remained the last time.
"""

_SEARCHED_MAX: Final = 16
"""The search for reference cycles goes no deeper once it has seen this many objects for each tracked value."""

_IN_ONE_PLACE: Final = max(map(getrefcount, [object()])) + 1
"""The reference count of a value that only one container and the caller's list refer to."""

_STEP_MAX: Final = 64
"""The number of values whose reference counts or parts are examined in one call of a built-in function.

It is small because no other thread runs during such a call, and a value may have many parts.
"""

_IN_ONE_STEP: Final = _IN_ONE_PLACE + 1
"""The reference count of a value that the user's program has dropped, as `Held._referenced` sees it.

The slice that is being examined adds one reference to `_IN_ONE_PLACE`.
"""


class Held:
    """The decoded values of a table that the user's program still refers to after their call has ended.

    Several threads may use this at once. Their references can only make it keep a value longer.

    changing: the classes of the values that can be changed in place, or may contain one that can.
    is_flat: nothing inside a value can be changed, so the search need not look there.
    values: records and parts of records, by their `id`.
    """

    def __init__(self, changing: frozenset[type], is_flat: bool = False) -> None:
        self._may_change, self._is_flat = changing.__contains__, is_flat
        self.values: Final[dict[int, object]] = {}
        self._limit = UNCHECKED_MAX

    def add(self, values: list[object]) -> None:
        """Remember those of the values, and of their parts, that the program still refers to.

        The reference counts are only right if the caller has each value in exactly one container besides this list.
        """
        if not values or (self._is_flat and max(map(getrefcount, values)) <= _IN_ONE_PLACE):
            return
        if len(self.values) > self._limit:
            if len(self.current()) > self._limit // 2:
                self._forget_cycles()
            self._limit = 2 * len(self.values) + UNCHECKED_MAX
        values[:] = self._changing(values)
        self.values.update(_by_id(self._referenced(values)))

    def current(self) -> list[object]:
        """Forget the values that the program has dropped, and return the others."""
        before = list(self.values.values())
        self.values.update(found := _by_id(self._referenced(before)))
        for key in map(id, before):
            if key not in found:
                self.values.pop(key, None)
        return list(found.values())

    def _referenced(self, values: list[object]) -> list[object]:
        """Return the values, and the parts inside them, whose reference counts show that something else uses them.

        The search does not look inside such a value, so it also ends at a cycle. Values of equal depth keep their
        order, which `Scanned.noting` needs.
        """
        found: list[object] = []
        waiting = deque([values])
        while waiting:
            for step in in_steps(waiting.popleft()):
                counts = list(map(getrefcount, step))
                if max(counts) > _IN_ONE_STEP:
                    is_held = [count > _IN_ONE_STEP for count in counts]
                    found += compress(step, is_held)
                    step[:] = compress(step, map(not_, is_held))
                if not self._is_flat:
                    waiting.append(self._changing(get_referents(*step)))
        return found

    def _changing(self, values: list[object]) -> list[object]:
        return list(compress(values, map(self._may_change, map(type, values))))

    def _forget_cycles(self) -> bool:
        """Forget the values that only refer to each other, as after a query that has linked its records.

        Like Python's collector, this subtracts the references within a group of objects from their counts.
        Returns whether it has forgotten any.
        """
        group = self.values.copy()
        own, level = set(group), list(group.values())
        while level and len(group) < _SEARCHED_MAX * len(own):
            level = [
                group.setdefault(id(each), each)
                for each in filter(is_tracked, _referents(level))
                if id(each) not in group and not issubclass(type(each), (type, ModuleType))
            ]
        level = list(group.values())
        inner = Counter(own)
        inner.update(filter(group.__contains__, map(id, _referents(level))))
        counts = zip(group, map(getrefcount, level), strict=True)
        reached = {key for key, count in counts if count > _IN_ONE_PLACE + inner[key]}
        while level := list(map(group.pop, reached)):
            reached = group.keys() & map(id, _referents(level))
        dropped = own.intersection(group)
        # The user's program may still refer to a value inside a dropped record, so keep tracking such values.
        self.values.update(_by_id(self._referenced(self._other_parts(dropped, group))))
        for key in dropped:
            self.values.pop(key, None)
        return bool(dropped)

    def _other_parts(self, dropped: set[int], garbage: dict[int, object]) -> list[object]:
        """Return the mutable objects that the user's program may still refer to inside values that it has dropped.

        Only the outermost such objects are returned.

        dropped: the `id` of each dropped value.
        garbage: the dropped values, and the objects that only they refer to, by `id`.
        """
        seen = set(dropped)
        waiting = [garbage[key] for key in dropped]
        others: list[object] = []
        while waiting:
            for part in self._changing(_stored_parts(waiting.pop())):
                if id(part) not in garbage:
                    others.append(part)
                elif id(part) not in seen:
                    seen.add(id(part))
                    waiting.append(part)
        return others


class Scanned(Held):
    """Tracks the decoded values of a table scan that is too large for its transaction to keep them all.

    noted: the decoded values that the query may still refer to.
    """

    def __init__(self, changing: frozenset[type], is_flat: bool) -> None:
        super().__init__(changing, is_flat)
        self.noted: Final[list[object]] = []

    def noting(self, values: Iterator[object]) -> Iterator[object]:
        """Return an iterator that adds each of these values to `noted` as it passes.

        If `noted` has grown too large, first free the values that the query has dropped. A search for cycles is slow,
        so it covers all values only if it finds some among the latest.
        """
        if len(noted := self.noted) > self._limit:
            # Keep only the values that the query still refers to.
            # Its loop still has the last one, which is kept unchecked because a search that finds nothing is faster.
            noted[:-1] = self._referenced(noted[:-1])
            if len(noted) > UNCHECKED_MAX and self._drop_cycles(UNCHECKED_MAX):
                self._drop_cycles(len(noted))
            self._limit = 4 * len(noted) + UNCHECKED_MAX
        return filterfalse(noted.append, values)

    def _drop_cycles(self, latest: int) -> bool:
        self.values.update(_by_id(self.noted[-latest:]))
        del self.noted[-latest:]
        has_dropped = self._forget_cycles()
        self.noted.extend(self.values.values())
        self.values.clear()
        return has_dropped


def in_steps(values: list[object]) -> Iterator[list[object]]:
    return (values[start : start + _STEP_MAX] for start in range(0, len(values), _STEP_MAX))


def _referents(values: list[object]) -> Iterator[object]:
    return chain.from_iterable(get_referents(*step) for step in in_steps(values))


def _stored_parts(value: object) -> list[object]:
    """Return the objects directly inside a value.

    Of a record, only the fields count, because its other attributes may be the program's own objects.
    """
    names = fields_of(type(value))
    return [getattr(value, name, None) for name in names] if names else get_referents(value)


def _by_id(values: list[object]) -> dict[int, object]:
    return dict(zip(map(id, values), values, strict=True))
