"""`Comparison`: finds where a decoded value differs from the one that was encoded, so that the write is refused."""

import reprlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from datetime import datetime, time
from enum import Enum
from itertools import chain, repeat
from operator import attrgetter
from types import NoneType
from typing import Any, Final, NamedTuple, get_args

from msgspec import NODEFAULT, UNSET

from ....schema.annotations import field_hints, members_of
from ....schema.defaults import is_constant
from ....schema.frozen_time import real_class
from ....schema.lossless import check_zone
from ....schema.model_unions import ModelUnion
from ....schema.type_info import fields_of
from ..layout import Branch, Layout, Variant, layout_of
from ..watched_dict import WatchedDict

_ZONED: Final = (datetime, time)
_SIMPLE: Final = frozenset((NoneType, bool, int, float, str))
_JSON_SCALARS: Final = _SIMPLE | {bytes}
_NO_VALUE_HASH: Final[tuple[object, ...]] = (None, object.__hash__)
_INTERFACES: Final[dict[type, type]] = {list: Sequence, set: AbstractSet, dict: Mapping}
"""The classes that decoding gives for abstract annotations, each with the interface that a written value needs."""


class Difference(NamedTuple):
    """Where and why a value would not be read back as it was written.

    path: the way into the value, such as `.owner.tags[0]`. It is empty if the values themselves differ.
    """

    path: str
    why: str

    def within(self, step: str) -> Difference:
        return Difference(step + self.path, self.why)


class _Place:
    """What an annotation allows at one place in a value.

    interfaces: the abstract classes in the annotation, such as `Sequence`.
    inner: for each class, the places of its fields by their names, or those of its items by their positions in the annotation.
    is_simple: whether `==` is enough to compare values here.
    is_shallow: whether `==` and a comparison of the outermost class are enough.
    is_plain: whether `==` and a comparison of all classes are enough.
    is_json: it is `Any`, or a list or dictionary of it.
    unsure: for each class, the branches in which `==` is not enough.
    """

    def __init__(self, layout: Layout) -> None:
        self.layout: Final = layout
        self.interfaces: tuple[type, ...] = ()
        self.inner: Final[dict[type, dict[Any, _Place]]] = {}
        self.records: Final[dict[type, _Record]] = {}
        self.unsure: Final[dict[type, list[tuple[Branch, _Place]]]] = {}
        self.is_simple: Final = _is_simple(layout)
        self.is_plain: Final = not any(_is_record(each) or each.kind in _ZONED for each in layout.within())
        self.is_shallow: Final = self.is_plain and all(
            _is_simple(branch.layout) for each in layout.values() for branch in each.branches
        )
        self.is_json: Final = _is_json(layout)


class _Record(NamedTuple):
    """How to compare the records of one class.

    shallow: returns the class, and the fields that `==` can compare.
    deep: the names of the other fields.
    """

    shallow: Callable[[Any], object]
    deep: tuple[str, ...]


class Comparison:
    """Compares values of one type. They are the same if they have the same classes and data at every depth.

    The class may differ only where the annotation allows several, and decoding chooses one: an `int` for a `float`, the member of
    an enum for its `str` or `int`, any collection for an interface such as `Sequence`, and the default of a field.

    Records are compared by their fields. Their own `==` would not do: it may ignore fields or compare identities. NaN equals NaN.
    The answer does not depend on the order of sets, which differs between replicas.
    """

    def __init__(self, hint: Any) -> None:
        self.layout: Final = layout_of(hint)
        self._places: Final[dict[int, _Place]] = {}
        self._untyped: Final = self._place(layout_of(Any), Any)
        self._root: Final = self._place(self.layout, hint)

    def _place(self, layout: Layout, hint: Any) -> _Place:
        if id(layout) in self._places:
            return self._places[id(layout)]
        place = self._places[id(layout)] = _Place(layout)
        members = [
            inner
            for each in members_of(hint)
            for inner in (members_of(each.hint.hint) if isinstance(each.hint, ModelUnion) else [each])
        ]
        place.interfaces = tuple(each.kind for each in members if _is_interface(each.kind))
        for kind, variant in layout.items():
            if variant.record is not None:
                hints: dict[Any, Any] = field_hints(variant.record)
            else:
                written = next((each.hint for each in members if _decoded_as(each.kind) is kind), Any)
                hints = dict(enumerate(get_args(written)))
            names = (at if each.name is None else each.name for at, each in enumerate(variant.branches))
            inner = place.inner[kind] = {
                name: self._place(each.layout, hints.get(name, Any))
                for name, each in zip(names, variant.branches, strict=True)
            }
            pairs = zip(variant.branches, inner.values(), strict=True)
            place.unsure[kind] = [(branch, each) for branch, each in pairs if not each.is_simple]
            if _is_record(variant):
                place.records[kind] = _record_of(inner)
        return place

    def difference(self, written: Any, read: Any, place: _Place | None = None) -> Difference | None:
        """Return the first difference between a written value and its decoded copy, or None.

        Each level of the values needs at most two frames of the stack.
        """
        place, kind = place or self._root, type(read)
        if (record := place.records.get(kind)) is not None:
            try:
                is_equal = record.shallow(written) == record.shallow(read)
            except AttributeError:
                is_equal = False
            if is_equal and not record.deep:
                return None
            return self._of_fields(written, read, place, record.deep if is_equal else fields_of(kind))
        if place.is_shallow:
            has_classes = type(written) is kind or place.is_simple
        else:
            has_classes = place.is_plain and (
                _are_json([written]) if place.is_json else _has_classes(written, place)
            )
        if has_classes and written == read:
            return None
        if real_class(type(written)) is not kind and not _may_become(written, kind, place):
            return changed(written, read)
        if isinstance(read, set | frozenset):
            return self._of_members(written, read, place.inner.get(kind, {}).get(0, self._untyped))
        if fields_of(kind):  # `__post_init__` has created a record that the annotation does not name.
            return self._of_fields(written, read, place, fields_of(kind))
        if isinstance(read, dict | list | tuple):
            return self._of_items(written, read, place) if len(written) == len(read) else changed(read, read)
        return _of_single(written, read)

    def _of_fields(self, written: Any, read: Any, place: _Place, names: Iterable[str]) -> Difference | None:
        if type(written) is not (kind := type(read)):
            return changed(written, read)
        places = place.inner.get(kind, {})
        for name in names:
            one, other = getattr(written, name, UNSET), getattr(read, name, UNSET)
            found = self.difference(one, other, places.get(name, self._untyped))
            if found and not (_is_default(one, place.layout.get(kind), name) and one == other):
                return found.within(f".{name}")
        return None

    def _of_items(self, written: Any, read: Any, place: _Place) -> Difference | None:
        """Return the first difference between two lists, tuples or dictionaries of equal length, or None.

        The encoding keeps the order of items and keys, so they are paired by their positions.
        """
        variant, places = place.layout.get(type(read)), place.inner.get(type(read), {})
        names, ones, others = range(len(read)), written, read
        if isinstance(read, dict):
            names, ones, others = written, written.values(), read.values()
            keys = places.get(0, self._untyped)
            if not (keys.is_simple and list(written) == list(read)):
                for one, other in zip(written, read, strict=True):
                    if found := self.difference(one, other, keys):
                        return found.within(".keys()")
        if variant is not None and variant.is_collection:
            inner: Iterable[_Place] = repeat(places[len(places) - 1])
        else:
            inner = map(places.get, names, repeat(self._untyped))
        for name, one, other, each in zip(names, ones, others, inner, strict=False):
            if found := self.difference(one, other, each):
                return found.within(f"[{reprlib.repr(name)}]")
        return None

    def _of_members(self, written: Any, read: Any, place: _Place) -> Difference | None:
        if len(written) != len(read):
            return Difference("", f"it has {len(written)} members, and would be read back with {len(read)}")
        unpaired: dict[object, list[Any]] = {}
        for other in read:
            unpaired.setdefault(_outline(other), []).append(other)
        lost = []
        for one in written:
            others = unpaired.get(_outline(one), [])
            for at in reversed(range(len(others))):
                if (found := self.difference(one, others[at], place)) is None:
                    del others[at]
                    break
                if not at:
                    return found.within("{...}")
            else:
                lost.append(one)
        if not lost:
            return None
        found = self.difference(lost[0], next(chain.from_iterable(unpaired.values())), place)
        return (found or changed(read, read)).within("{...}")


def _is_record(variant: Variant) -> bool:
    return variant.record is not None and variant.kind is not dict


def _is_simple(layout: Layout) -> bool:
    """Whether a layout has only basic scalars, for which `==` is enough.

    If such a value equals its decoded copy, its class differs only as the annotation allows.
    """
    return not layout.is_untyped and layout.keys() <= _SIMPLE


def _is_json(layout: Layout) -> bool:
    if layout.is_untyped:
        return dict in layout
    items = [branch.layout for each in layout.values() for branch in each.branches]
    is_collection = layout.keys() <= {list, dict, NoneType} and any(each.is_untyped for each in items)
    return is_collection and all(each.is_untyped or _is_simple(each) for each in items)


def _is_interface(kind: Any) -> bool:
    return isinstance(kind, type) and kind.__module__ == "collections.abc"


def decoded_class(value: Any) -> type:
    """Return the class that decoding gives for a value, if its annotation is an interface such as `Sequence`."""
    found = (kind for kind, interface in _INTERFACES.items() if isinstance(value, interface))
    return type(value) if isinstance(value, str) else next(found, type(value))


def _decoded_as(kind: Any) -> Any:
    """Return the class that decoding gives for a class in an annotation."""
    if not _is_interface(kind):
        return kind
    return next((each for each, interface in _INTERFACES.items() if issubclass(kind, interface)), list)


def _record_of(fields: Mapping[str, _Place]) -> _Record:
    shallow = [name for name, place in fields.items() if place.is_shallow]
    classes = [f"{name}.__class__" for name in shallow if not fields[name].is_simple]
    deep = tuple(name for name in fields if name not in shallow)
    return _Record(attrgetter("__class__", *classes, *shallow), deep)


def _has_classes(value: Any, place: _Place) -> bool:
    """Whether a value and all inside it have the classes that decoding gives. This runs mostly in C."""
    waiting = [([value], place)]
    for values, each in waiting:
        if each.is_json:
            if not _are_json(values):
                return False
            continue
        for kind in (kinds := set(map(type, values))):
            if (branches := each.unsure.get(kind)) is None:
                return False
            for branch, inner in branches:
                group = values if len(kinds) == 1 else [one for one in values if type(one) is kind]
                items = list(branch.take(group))
                waiting.append(
                    (items if branch.is_required else [one for one in items if one is not UNSET], inner)
                )
    return True


def _are_json(values: list[Any]) -> bool:
    """Whether these values consist only of the lists, dictionaries and scalars that decoding gives for `Any`.

    Such values are usually too small and too irregular for the method of `_has_classes`. This extends the given list.
    """
    for value in values:
        if (kind := type(value)) in _JSON_SCALARS:
            continue
        if kind is dict:
            values.extend(value.values())
        elif kind is not list:
            return False
        values.extend(value)
    return True


def _may_become(written: Any, kind: type, place: _Place) -> bool:
    """Whether the annotation allows a written value to be read back as the class `kind`, as an int for a float."""
    if kind in _INTERFACES:
        return isinstance(written, (WatchedDict, *place.interfaces)) and isinstance(
            written, _INTERFACES[kind]
        )
    if place.layout.is_untyped or kind not in (str, int, float):
        return False
    return (kind is float and isinstance(written, int)) or (
        isinstance(written, Enum) and isinstance(written, kind)
    )


def _is_default(value: Any, variant: Variant | None, name: str) -> bool:
    """Whether this is the default of a field, such as `0` for a `Decimal`.

    A replica reads the default itself from a row that is older than the field, while another one may have a newer row, and reads
    the annotated class. Both must accept the row.
    """
    for field in getattr(variant and variant.info, "fields", ()):
        if field.name == name and is_constant(factory := field.default_factory):
            default = field.default if factory is NODEFAULT else factory()
            return type(value) is type(default) and _is_literal(value) and bool(value == default)
    return False


def _is_literal(value: Any) -> bool:
    if type(value) in (tuple, set, frozenset):
        return all(map(_is_literal, value))
    return isinstance(value, int | float | str | bytes | Enum)


def _outline(value: Any) -> object:
    """Return a key for pairing set members, which is equal for a value and its unchanged decoded copy.

    It needs no `__hash__` or `__eq__` of a record.
    """
    if (kind := type(value)) in (str, int):
        return value
    if isinstance(value, Mapping):
        return tuple(map(_outline, value.values()))
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, Sequence) and not isinstance(value, str):
        return tuple(map(_outline, value))
    if isinstance(value, AbstractSet):
        return frozenset(map(_outline, value))
    if names := fields_of(kind):
        return tuple(map(_outline, map(getattr, repeat(value), names, repeat(UNSET))))
    is_comparable = kind.__hash__ not in _NO_VALUE_HASH and value == value
    return value if is_comparable else None


def _of_single(written: Any, read: Any) -> Difference | None:
    if isinstance(written, datetime | time):
        if written.fold != read.fold:
            return Difference("", "it has fold=1, and would be read back without it: use a time in UTC")
        if written.tzinfo is not None:
            try:
                check_zone(written, "")
            except ValueError as error:
                return Difference("", str(error))
    is_equal = written == read or (written != written and read != read)
    # A record without fields may be compared by identity.
    return None if is_equal or _has_no_fields(type(read)) else changed(written, read)


def _has_no_fields(kind: type) -> bool:
    return any(
        hasattr(kind, name) for name in ("__dataclass_fields__", "__struct_fields__", "__attrs_attrs__")
    )


def changed(written: Any, read: Any) -> Difference:
    """Describe how a written value differs from its decoded copy: in its class, or only in its content."""
    if type(written) is type(read):
        return Difference("", "it would be read back as another value")
    return Difference(
        "",
        f"it is of type {type(written).__name__}, and would be read back as {type(read).__name__}: "
        "convert it, or correct the annotation",
    )
