"""`Undo`: notices that other code has changed the state of an object, and puts it back.

It changes collections and records in place, because attributes without an annotation may refer to them. It takes
the same field of many records at once, so that the loops run in C.
"""

from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from itertools import chain, repeat
from operator import is_
from typing import Any, NamedTuple

from msgspec import UNSET

from ...schema.models import is_model
from ...schema.type_info import set_field
from ...state.machine.buckets import Buckets
from ..values.attributes import state_of
from ..values.layout import Access, Layout, positions_by_class
from .corrections import variant_for


class _Field(NamedTuple):
    """The former values of one field in several records."""

    records: list[Any]
    name: str
    former: list[Any]

    def is_unchanged(self) -> bool:
        return all(
            map(is_, map(getattr, self.records, repeat(self.name), repeat(UNSET)), self.former, strict=False)
        )

    def apply(self) -> None:
        for record, former in zip(self.records, self.former, strict=True):
            if getattr(record, self.name, UNSET) is not former:
                set_field(record, self.name, former)


class _Items(NamedTuple):
    """Collections of one class, with copies of their former content."""

    collections: list[Any]
    former: list[Any]

    def is_unchanged(self) -> bool:
        now = _contents(self.collections)
        if isinstance(now[0], set | bytearray):
            return now == self.former
        has_same_sizes = list(map(len, now)) == list(map(len, self.former))
        return has_same_sizes and all(map(is_, _inside(now), _inside(self.former), strict=False))

    def apply(self) -> None:
        for collection, former in zip(self.collections, self.former, strict=True):
            _fill(collection, former)


class _FieldsSets(_Items):
    """The `model_fields_set` of pydantic models. Each assignment adds to it, even that of the same value."""


class Undo:
    """Remembers the items and fields of everything in the annotated attributes of an object."""

    def __init__(self, replica: object) -> None:
        self._replica = replica
        attributes = state_of(type(replica)).attributes
        self._values = {name: getattr(replica, name) for name in attributes}
        self._saved = {
            name: list(_save(self._values[name], each.layout)) for name, each in attributes.items()
        }

    def is_needed(self) -> bool:
        """Whether anything was added, removed or replaced, even by an equal value."""
        is_assigned = any(
            getattr(self._replica, name, UNSET) is not each for name, each in self._values.items()
        )
        return is_assigned or not all(each.is_unchanged() for each in chain(*self._saved.values()))

    def apply(self, names: Iterable[str] | None = None) -> None:
        """Give the named attributes their former values, or all attributes if `names` is None."""
        names = list(self._values if names is None else names)
        changed = [each for name in names for each in self._saved[name] if not each.is_unchanged()]
        # Fields are restored before collections, because the hashes of keys depend on their fields.
        for each in sorted(changed, key=lambda each: isinstance(each, _Items)):
            each.apply()
        for name in names:
            setattr(self._replica, name, self._values[name])

    def unset_fields(self, names: Iterable[str]) -> None:
        """Give the pydantic models in these attributes their former `model_fields_set`."""
        for each in chain.from_iterable(map(self._saved.__getitem__, names)):
            if isinstance(each, _FieldsSets) and not each.is_unchanged():
                each.apply()

    def take_over(self, names: Iterable[str], later: Undo) -> None:
        """After `apply`, give each restored collection the class and the aliases of its replacement in `later`.

        For example, a `dict` that `prepare()` has replaced with a `defaultdict` stays a `defaultdict`.
        """
        for name in names:
            value, new = self._values[name], later._values[name]
            if new is value or not any(
                isinstance(value, kind) and isinstance(new, kind) for kind in (list, dict, set)
            ):
                continue
            if type(value) in (list, dict, set) and type(new) is not type(value):
                value, items = copy(new), value
                _fill(value, items)
            for alias, each in vars(self._replica).copy().items():
                if alias == name or (each is new and alias not in self._values):
                    setattr(self._replica, alias, value)


def _save(root: object, layout: Layout) -> Iterator[_Field | _Items]:
    seen: set[int] = set()
    waiting = [([root], layout)]
    while waiting:
        values, layout = waiting.pop()
        for kind, positions in positions_by_class(values).items():
            variant = variant_for(layout, dict if kind is Buckets else kind)
            if variant is None or not variant.may_change:
                continue
            group: list[Any] = list(map(values.__getitem__, positions))
            if variant.is_recursive:
                group = list({id(each): each for each in group if id(each) not in seen}.values())
                seen.update(map(id, group))
            if not group or not variant.fits(group):
                continue
            if is_model(kind):
                sets = [each.model_fields_set for each in group]
                yield _FieldsSets(sets, list(map(set, sets)))
            contents = _contents(group)
            for base in list, dict, set, bytearray:
                if isinstance(contents[0], base):
                    yield _Items(group, list(map(base, contents)))
            for branch in variant.branches:
                inner = list(branch.take(contents))
                if branch.access is Access.ATTRIBUTE:
                    yield _Field(group, branch.name, inner)
                if inner and any(each.may_change for each in branch.layout.values()):
                    waiting.append((inner, branch.layout))


def _contents(collections: list[Any]) -> list[Any]:
    """Return these collections, with dictionaries in place of `Buckets`."""
    if not isinstance(collections[0], Buckets):
        return collections
    return [dict(chain.from_iterable(map(dict.items, each.frozen()))) for each in collections]


def _inside(collections: Sequence[Any]) -> Iterator[Any]:
    """Return the items of all collections, or their keys and then their values."""
    values = (each.values() for each in collections) if isinstance(collections[0], dict) else ()
    return chain.from_iterable(chain(collections, values))


def _fill(collection: Any, items: Any) -> None:
    collection.clear()
    (collection.extend if isinstance(collection, list | bytearray) else collection.update)(items)
