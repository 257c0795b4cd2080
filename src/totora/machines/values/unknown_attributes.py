"""`UnknownAttributes`: finds the data of records that is in no field, so that their encoding leaves it out."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from inspect import getattr_static
from types import FunctionType
from typing import Any, Final, NamedTuple

from ...schema.models import is_model
from ...schema.type_info import fields_of
from .layout import Layout

KNOWN_NAMES_MAX: Final = 1_024
"""A program may make up names without end. Later ones are only examined more slowly."""


class Shared(NamedTuple):
    """A collection that a class of records has without an annotation, as in `tags = []`.

    It was empty at first, so it is no constant.
    """

    kind: type
    name: str
    collection: Collection[Any]


class UnknownAttributes:
    """The search for the records of one type.

    is_possible: False if no record can have such data, as with slots.
    """

    def __init__(self, layout: Layout) -> None:
        kinds = [each.kind for each in layout.within() if each.record is not None and each.kind is not dict]
        self._known: Final = {kind: set(fields_of(kind)) for kind in kinds if _takes_any_attribute(kind)}
        """By class: the names of the fields, and those that are exempt."""
        self._shared: Final = [shared for kind in kinds for shared in _shared_in(kind)]
        self.is_possible: Final = bool(self._known or self._shared)
        is_single_record = len(layout) == 1 and len(kinds) == 1 and kinds[0] in layout
        self._only_known: Final = self._known.get(kinds[0]) if is_single_record and not self._shared else None

    def are_absent_from(self, values: Iterable[Any]) -> bool:
        """A quick test for the usual table, which has one class and no records inside. False: `search` must decide."""
        known = self._only_known
        return known is not None and all(map(known.issuperset, map(vars, values)))

    def search(self, records: Iterable[Any]) -> Iterator[tuple[type, str]]:
        """The class and the name of each such attribute of these records. Other values are ignored."""
        for record in records:
            known = self._known.get(kind := type(record))
            if known is None or known.issuperset(vars(record)):
                continue
            for name in [each for each in vars(record) if each not in known]:
                if _is_exempt(kind, name):
                    self.exempt(kind, name)
                else:
                    yield kind, name

    def filled_in_classes(self) -> list[Shared]:
        """The collections in the classes that have got items."""
        return [each for each in self._shared if each.collection]

    def exempt(self, kind: type, name: str) -> None:
        """Do not find this attribute again."""
        known = self._known[kind]
        if len(known) < KNOWN_NAMES_MAX:
            known.add(name)


def _takes_any_attribute(kind: type) -> bool:
    """A model of pydantic has a dictionary too, but refuses other names itself."""
    return kind.__dictoffset__ != 0 and not is_model(kind)


def _is_exempt(kind: type, name: object) -> bool:
    """Whether it is private, or belongs to a descriptor such as a cached property."""
    if not isinstance(name, str) or name.startswith("_"):
        return True
    member = getattr_static(kind, name, None)
    return hasattr(type(member), "__get__") and type(member) is not FunctionType


def is_annotated(kind: type, name: str) -> bool:
    """Whether the class or one of its bases has an annotation for this name."""
    return any(name in getattr(base, "__annotations__", ()) for base in kind.__mro__)


def _shared_in(kind: type) -> Iterator[Shared]:
    if is_model(kind):  # pydantic refuses attributes without an annotation.
        return
    for base in kind.__mro__:
        for name, member in vars(base).items():
            is_empty = type(member) in (list, dict, set, deque) and not member
            if is_empty and not name.startswith("_") and not _is_class_variable(base, name):
                yield Shared(kind, name, member)


def _is_class_variable(kind: type, name: str) -> bool:
    """A subclass without its decorator has annotations that are no fields, so any annotation would not do."""
    return "ClassVar" in str(getattr(kind, "__annotations__", {}).get(name))
