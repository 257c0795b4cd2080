"""Sets the fields that a dataclass lacks to their defaults.

If decoded data lacks a field and the class has its default as an attribute, msgspec leaves the field unset. Reading it
gives the default, but `vars` and all later encodings lack it. So equal records may have different encodings.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from copy import copy
from dataclasses import is_dataclass
from functools import lru_cache
from inspect import getattr_static, isdatadescriptor
from operator import is_
from types import NoneType
from typing import Any, Final, TypeVar, cast, get_type_hints

from msgspec import UNSET
from msgspec import inspect as mi

from ...schema.analyses import mark_provisional, once_per_type
from ...schema.decoding import decoder_of
from ...schema.evolution import evolution_of
from ...schema.models import encode
from ...schema.type_info import class_of, classes_in, fields_of, set_field, types_in, walk

_SCALARS: Final = frozenset((str, int, float, bool, bytes, NoneType))


@once_per_type
def has_added_fields(hint: Any) -> bool:
    """Whether values of this type may need `set_added_fields`."""
    return any(map(_added_defaults, classes_in(hint)))


def set_added_fields(value: object) -> None:
    """Give each unset field that is declared with `added=` its default, at every depth of the value."""
    for record in incomplete_records(value):
        _set(record, _added_defaults(record.__class__))


def set_all_fields(value: object) -> None:
    """Set each unset field to what decoding makes of its default, at every depth."""
    for record in incomplete_records(value):
        kind = record.__class__
        _set(record, {name: decoded_default(kind, name) for name in class_defaults(kind)})


@once_per_type
def may_be_incomplete(hint: Any) -> bool:
    """Whether values of this type may contain a record with unset fields."""
    try:
        return _have_defaults(types_in(hint))
    except NameError:
        mark_provisional()
        return True


def completed[T](value: T) -> T:
    """Return the value with all unset fields set to their defaults, copying the parts that must change.

    A value that contains itself is returned as it is, because it has no encoding.
    """
    try:
        return cast(T, _completed(value))
    except RecursionError:
        return value


def _completed(value: Any) -> Any:
    """Set the unset fields in a copy of the value, which shares everything that leads to no such field.

    Only fields are followed, because other attributes may differ between replicas.
    """
    kind: Any = value.__class__
    if (names := _fields_to_enter(kind)) is None:
        return _completed_items(value)
    fields = {name: getattr(value, name, None) for name in names}
    changed = {name: new for name, old in fields.items() if (new := _completed(old)) is not old}
    unset = {name: each for name, each in class_defaults(kind).items() if name not in vars(value)}
    if unset or changed:
        value = copy(value)
        for name, each in (unset | changed).items():
            set_field(value, name, each)
    return value


def _completed_items(value: Any) -> Any:
    """Set the unset fields in the items of a collection. A copy keeps the class, such as `defaultdict`."""
    is_mapping = isinstance(value, Mapping)
    former = [*value, *value.values()] if is_mapping else list(value)
    items = list(map(_completed, former))
    if all(map(is_, items, former, strict=False)):
        return value
    for base in tuple, frozenset:
        if isinstance(value, base):
            return cast(Any, base).__new__(value.__class__, items)
    new: Any = {} if is_mapping and not isinstance(value, dict) else copy(value)
    new.clear()
    if is_mapping:
        for key, item in zip(items[: len(value)], items[len(value) :], strict=True):
            new[key] = item
    else:
        (new.update if isinstance(new, set) else new.extend)(items)
    return new


def incomplete_records(root: object) -> list[Any]:
    """Return the records with unset fields in a value, which may contain itself."""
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
    """Return the fields of a class that may contain records with unset fields, or None for a collection."""
    if issubclass(kind, Mapping | list | tuple | set | frozenset) and not is_dataclass(kind):
        return None
    with suppress(NameError):
        types = types_in(kind)
        if types and (fields := getattr(types[0], "fields", ())):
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
    """Return the field defaults that a dataclass has as class attributes, which msgspec leaves unset in instances.

    Slots and properties are left out, and so are defaults that may not fit their annotation.
    """
    found = {name: getattr_static(kind, name, UNSET) for name in fields_of(kind) if is_dataclass(kind)}
    return {
        name: each
        for name, each in found.items()
        if not (each is UNSET or isdatadescriptor(each)) and decoded_default(kind, name) is not UNSET
    }


@lru_cache(maxsize=1_024)
def decoded_default(kind: type, name: str) -> object:
    """Return the default of a field as it is after encoding and decoding.

    Returns UNSET if it may not fit the annotation, as in `note: str = None`.
    """
    with suppress(TypeError, ValueError, NameError, NotImplementedError, OverflowError):
        if not isinstance(hint := get_type_hints(kind, include_extras=True)[name], TypeVar):
            return decoder_of(hint)(encode(getattr_static(kind, name)))
    return UNSET


@lru_cache(maxsize=1_024)
def _added_defaults(kind: type) -> Mapping[str, object]:
    """Return the defaults of the fields that a dataclass declares as added.

    A field with `init=False` is left out, so that it stays unset, as in a record that a command creates.
    """
    return {
        name: each
        for name, each in class_defaults(kind).items()
        if name in evolution_of(kind).added and cast(Any, kind).__dataclass_fields__[name].init
    }
