"""The walker over type annotations, and the fields of records.

A record is a dataclass, a `msgspec.Struct`, an attrs class, a named tuple or a typed dictionary. Annotations are
read by `msgspec.inspect`, so aliases, `NewType` and generics mean here what they mean in the encoding.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, TypeAlias, cast, get_origin

import msgspec
from msgspec import inspect as mi

__all__ = ["RecordInfo", "children", "class_of", "classes_in", "fields_of", "types_in", "walk"]

RecordInfo: TypeAlias = mi.StructType | mi.DataclassType | mi.TypedDictType | mi.NamedTupleType
"""The type of a record. msgspec describes attrs classes as dataclasses."""


def children(info: mi.Type) -> Iterator[mi.Type]:
    """The types directly inside a type: those of its items, keys and values, union members or fields."""
    for value in msgspec.structs.astuple(info):
        for inner in value if isinstance(value, tuple) else (value,):
            if isinstance(inner, mi.Field):
                yield inner.type
            elif isinstance(inner, mi.Type):
                yield inner


def walk(info: mi.Type) -> Iterator[mi.Type]:
    """A type and all types inside it, depth first. Each record comes once, also if it contains itself."""
    seen: set[int] = set()
    waiting = [info]
    while waiting:
        info = waiting.pop()
        if id(info) not in seen:
            seen.add(id(info))
            yield info
            waiting += reversed(list(children(info)))


def types_in(hint: Any) -> list[mi.Type]:
    """`walk` for an annotation. One that msgspec refuses contains nothing. Raises NameError for an unknown name."""
    try:
        return list(walk(mi.type_info(hint)))
    except (TypeError, ValueError, NotImplementedError):
        return []


def class_of(info: RecordInfo | mi.EnumType) -> type:
    """The class of a record or an enum, without type parameters."""
    return cast(type, get_origin(info.cls) or info.cls)


def classes_in(hint: Any) -> list[type]:
    """The classes of the records and enums in an annotation. One with an unknown name contains none."""
    try:
        return [class_of(info) for info in types_in(hint) if isinstance(info, RecordInfo | mi.EnumType)]
    except NameError:
        return []


def fields_of(kind: type) -> tuple[str, ...]:
    """The names of the fields of a record class, in the order of their definition; empty for other classes.

    Values of a typed dictionary are plain dictionaries, and those of a named tuple are also tuples.
    """
    return _fields_of(cast(Any, kind))


@lru_cache(maxsize=1_024)
def _fields_of(kind: Any) -> tuple[str, ...]:
    if issubclass(kind, msgspec.Struct):
        return tuple(kind.__struct_fields__)
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    if issubclass(kind, tuple):
        return tuple(getattr(kind, "_fields", ()))
    if issubclass(kind, dict) and hasattr(kind, "__total__"):
        return tuple(kind.__annotations__)
    return tuple(field.name for field in getattr(kind, "__attrs_attrs__", ()))
