"""Sets the fields that a dataclass lacks to their defaults.

If decoded data lacks a field and the class has its default as an attribute, msgspec leaves the field unset. Reading it
gives the default, but `vars` and all later encodings lack it. So equal records may have different encodings.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from copy import copy
from dataclasses import is_dataclass
from functools import lru_cache
from inspect import getattr_static, isdatadescriptor
from types import NoneType
from typing import Any, Final, TypeVar, cast, get_type_hints

from msgspec import UNSET
from msgspec import inspect as mi

from ...wire.types.decoding import decoder_of
from ...wire.types.evolution import evolution_of
from ...wire.types.models import encode
from ...wire.types.type_info import class_of, classes_in, fields_of, types_in, walk
from .builder import set_field

__all__ = [
    "class_defaults",
    "completed",
    "decoded_default",
    "has_added_fields",
    "incomplete_records",
    "may_be_incomplete",
    "set_added_fields",
]

T = TypeVar("T")

_SCALARS: Final = frozenset((str, int, float, bool, bytes, NoneType))


def has_added_fields(hint: Any) -> bool:
    """Whether values of this type may need `set_added_fields`."""
    return any(map(_added_defaults, classes_in(hint)))


def set_added_fields(value: object) -> None:
    """Set the fields that are declared as added, at every depth."""
    for record in incomplete_records(value):
        _set(record, _added_defaults(record.__class__))


def may_be_incomplete(hint: Any) -> bool:
    """Whether values of this type may contain a record with unset fields."""
    try:
        return _have_defaults(types_in(hint))
    except NameError:
        return True


def completed(value: T) -> T:
    """A copy of the value with all fields. One that contains itself stays as it is, because it has no encoding."""
    try:
        return cast(T, _completed(value))
    except RecursionError:
        return value


def _completed(value: Any) -> Any:
    """Only fields are followed. Other attributes, such as caches, may differ between replicas."""
    kind: Any = value.__class__
    names, defaults = _fields_to_enter(kind), class_defaults(kind)
    if names is not None:
        if names or defaults:
            _set(value := copy(value), defaults)
        for name in names:
            if (inner := _completed(former := getattr(value, name, None))) is not former:
                set_field(value, name, inner)
        return value
    if isinstance(value, Mapping):
        return dict(zip(map(_completed, value), map(_completed, value.values()), strict=True))
    if isinstance(value, tuple):
        return tuple.__new__(kind, map(_completed, value))
    base = next(each for each in (list, set, frozenset) if isinstance(value, each))
    return base(map(_completed, value))


def incomplete_records(root: object) -> list[Any]:
    """The records with unset fields in a value, which may contain itself."""
    found: list[Any] = []
    seen: set[int] = set()
    waiting: list[Any] = [root]
    for value in waiting:
        kind: type = value.__class__
        if kind in _SCALARS:
            continue
        if (defaults := class_defaults(kind)) and not defaults.keys() <= value.__dict__.keys():
            found.append(value)
        if (names := _fields_to_enter(kind)) == () or id(value) in seen:
            continue
        seen.add(id(value))
        if names is not None:
            waiting += [getattr(value, name, None) for name in names]
        else:
            waiting += [*value, *value.values()] if isinstance(value, Mapping) else value
    return found


def _set(record: object, defaults: Mapping[str, object]) -> None:
    for name, default in defaults.items():
        vars(record).setdefault(name, default)


@lru_cache(maxsize=1_024)
def _fields_to_enter(kind: type) -> tuple[str, ...] | None:
    """The fields whose annotations allow incomplete records. None: the class is a collection."""
    if issubclass(kind, Mapping | list | tuple | set | frozenset):
        return None
    with suppress(NameError):
        for info in types_in(kind)[:1]:
            if fields := getattr(info, "fields", ()):
                return tuple(field.name for field in fields if _have_defaults(walk(field.type)))
    return fields_of(kind)


def _have_defaults(infos: Iterable[mi.Type]) -> bool:
    return any(
        isinstance(info, mi.AnyType | mi.CustomType)
        or (isinstance(info, mi.DataclassType) and bool(class_defaults(class_of(info))))
        for info in infos
    )


@lru_cache(maxsize=1_024)
def class_defaults(kind: type) -> Mapping[str, object]:
    """The defaults that are attributes of a dataclass. Slots and properties keep their values elsewhere."""
    found = {name: getattr_static(kind, name, UNSET) for name in fields_of(kind) if is_dataclass(kind)}
    return {
        name: each
        for name, each in found.items()
        if not (each is UNSET or isdatadescriptor(each)) and decoded_default(kind, name) is not UNSET
    }


@lru_cache(maxsize=1_024)
def decoded_default(kind: type, name: str) -> object:
    """What decoding makes of a default. UNSET: it may not fit the annotation, as in `note: str = None`."""
    with suppress(TypeError, ValueError, NameError, NotImplementedError, OverflowError):
        if not isinstance(hint := get_type_hints(kind, include_extras=True)[name], TypeVar):
            return decoder_of(hint)(encode(getattr_static(kind, name)))
    return UNSET


@lru_cache(maxsize=1_024)
def _added_defaults(kind: type) -> Mapping[str, object]:
    return {name: each for name, each in class_defaults(kind).items() if name in evolution_of(kind).added}
