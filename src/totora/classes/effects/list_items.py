"""Compares the items of a list, tuple or set with those that it had before a command (docs/appendix/design/stored-types.md).

Items have no keys, so nothing says which former item a new record replaces. Suppose that a list loses an item with a
value in a field that one release does not declare, and gets a new record without such a value. The new record may be an
incomplete copy, so the command is refused, unless the list is otherwise unchanged or only keeps its latest items.

Only positions decide whether a list keeps its latest items, because a new item may equal a changed copy of the dropped
one.
"""

from collections.abc import Callable, Iterable, Iterator

from ..values.parts import Part


def has_same_items(part: Part, former: Part, was_read: Callable[[Part], bool]) -> bool:
    """Whether each former item is still at its position, as itself or as a copy in which no known field differs."""

    def is_same(new: Part | None, old: Part) -> bool:
        if new is None or old.is_deleted:
            return False
        if was_read(new):
            return new.value is old.value
        # The command has put a newly built record at this position.
        # It is a copy of the old item only if their known fields are equal, and that item is now nowhere in the list.
        return old in dropped and new.known() == old.known()

    if not (part.is_sequence and former.is_sequence):
        return False
    dropped = set(_without(list(former.inner.values()), list(filter(was_read, part.inner.values()))))
    return all(is_same(part.inner.get(position), old) for position, old in former.inner.items())


def lost_values(part: Part, former: Part, unset_in: Callable[[Part], set[str]]) -> Iterator[tuple[Part, str]]:
    """Yield each record that has left a collection, with a field whose value a new record there may have lost.

    unset_in: returns the fields of a record that one release lacks, and that nobody has set.
    """
    items, former_items = _items_of(part), _items_of(former)
    added = _records_in(_without(items, former_items))
    dropped = _records_in(_without(former_items, items))
    # A new item may wrap a former record, so a record that is in both lists counts as neither added nor dropped.
    added, dropped = _without(added, dropped), _without(dropped, added)
    if not (added and dropped):
        return
    unset = {(each.label, name) for each in added for name in unset_in(each)}
    for record in _without(dropped, _records_in(_oldest_items(part, former))):
        yield from ((record, name) for name in record.used if (record.label, name) in unset)


def _oldest_items(part: Part, former: Part) -> Iterator[Part]:
    """Yield the items that a list has dropped in order to keep only its latest ones.

    The list may be inside an item that was rebuilt at its position.
    """
    items, former_items = _items_of(part), _items_of(former)
    if part.is_sequence and _keeps_latest(items, former_items):
        yield from _without(former_items, items)
        return
    for slot, inner in part.inner.items():
        if slot in former.inner:
            yield from _oldest_items(inner, former.inner[slot])


def _keeps_latest(items: list[Part], former_items: list[Part]) -> bool:
    """Whether items were dropped only at one end and added only at the other, while at least one has stayed."""
    count = len(items) - len(_without(items, former_items))
    new = [id(each.value) for each in items]
    old = [id(each.value) for each in former_items]
    return 0 < count < len(items) and (new[:count] == old[-count:] or new[-count:] == old[:count])


def _items_of(part: Part) -> list[Part]:
    """Return the items of a collection that have no key and contain records."""
    return [item for slot, item in part.inner.items() if type(slot) is int and _records_in([item])]


def _records_in(items: Iterable[Part]) -> list[Part]:
    return [each for item in items for each in item if each.label]


def _without(parts: list[Part], others: list[Part]) -> list[Part]:
    """Return `parts` without those that stand for the same Python object as one of `others`."""
    objects = {id(each.value) for each in others if each.value is not None}
    return [each for each in parts if id(each.value) not in objects]
