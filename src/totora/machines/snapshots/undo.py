"""`Undo`: puts the state of an object back after other code has changed it.

It changes collections and records in place, because attributes without an annotation may refer to them.
"""

from __future__ import annotations

from collections.abc import Iterable
from copy import copy
from typing import Any

from msgspec import UNSET

from ..containers.buckets import Buckets
from ..encoding.builder import set_field
from ..encoding.layout import Access, Layout
from ..encoding.state import state_of
from .corrections import variant_for

__all__ = ["Undo"]


class Undo:
    """Remembers the items and fields of everything in the annotated attributes of an object."""

    def __init__(self, replica: object) -> None:
        self._replica = replica
        self._values: dict[str, Any] = {}
        self._fields: dict[str, list[tuple[object, str, object]]] = {}
        self._items: dict[str, list[tuple[Any, Any]]] = {}
        self._seen: set[int] = set()
        for name, attribute in state_of(type(replica)).attributes.items():
            self._values[name] = getattr(replica, name)
            self._remember(name, attribute.layout)

    def _remember(self, name: str, layout: Layout) -> None:
        fields, items = self._fields.setdefault(name, []), self._items.setdefault(name, [])
        waiting = [(self._values[name], layout)]
        while waiting:
            value, layout = waiting.pop()
            content = dict(value) if isinstance(value, Buckets) else value
            variant = variant_for(layout, type(content))
            if variant is None or not variant.may_change or id(value) in self._seen:
                continue
            self._seen.add(id(value))
            if isinstance(content, list | dict | set | bytearray):
                items.append((value, copy(content)))
            for branch in variant.branches if variant.fits([content]) else ():
                if branch.access is Access.ATTRIBUTE:
                    fields.append((value, branch.name, getattr(value, branch.name, UNSET)))
                if any(each.may_change for each in branch.layout.values()):
                    waiting += ((each, branch.layout) for each in branch.take([content]))

    def apply(self, names: Iterable[str]) -> None:
        """Give these attributes their former values."""
        names = list(names)
        # Fields are first, because the hashes of keys depend on them.
        for name in names:
            for record, field, former in self._fields[name]:
                if getattr(record, field, UNSET) is not former:
                    set_field(record, field, former)
        for name in names:
            for collection, former in self._items[name]:
                _fill(collection, former)
        for name in names:
            self._assign(name)

    def _assign(self, name: str) -> None:
        """Put the former object back. A new collection passes on its class, such as `defaultdict`, and its aliases."""
        value, now = self._values[name], getattr(self._replica, name, None)
        if now is not value and any(
            isinstance(value, each) and isinstance(now, each) for each in (list, dict, set)
        ):
            if type(value) in (list, dict, set) and type(now) is not type(value):
                value, items = copy(now), value
                _fill(value, items)
            for alias, each in vars(self._replica).items():
                if each is now and alias not in self._values:
                    setattr(self._replica, alias, value)
        setattr(self._replica, name, value)


def _fill(collection: Any, items: Any) -> None:
    collection.clear()
    (collection.extend if isinstance(collection, list | bytearray) else collection.update)(items)
