"""Sets the fields that a dataclass lacks to their defaults.

If decoded data lacks a field and the class has its default as an attribute, msgspec leaves the field unset. Reading it
gives the default, but `vars` and all later encodings lack it. So equal records may have different encodings.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from copy import deepcopy
from dataclasses import is_dataclass
from functools import lru_cache
from inspect import getattr_static, isdatadescriptor
from typing import Any, TypeVar

from msgspec import UNSET
from msgspec import inspect as mi

from ...wire.types.evolution import evolution_of
from ...wire.types.type_info import classes_in, fields_of, types_in
from .values import objects_in

__all__ = ["completed", "has_added_fields", "may_be_incomplete", "set_added_fields"]

T = TypeVar("T")


def has_added_fields(hint: Any) -> bool:
    """Whether values of this type may need `set_added_fields`."""
    return any(map(_added_defaults, classes_in(hint)))


def set_added_fields(value: object) -> None:
    """Set the fields that are declared as added, at every depth."""
    _set_defaults(value, _added_defaults)


def may_be_incomplete(hint: Any) -> bool:
    """Whether values of this type may need `completed`."""
    try:
        is_untyped = any(isinstance(info, mi.AnyType | mi.CustomType) for info in types_in(hint))
    except NameError:
        return True
    return is_untyped or any(map(_defaults, classes_in(hint)))


def completed(value: T) -> T:
    """The value, or a copy with all fields if it lacks some."""
    if any(True for _ in _incomplete(value, _defaults)):
        _set_defaults(value := deepcopy(value), _defaults)
    return value


def _set_defaults(value: object, defaults_of: Callable[[type], Mapping[str, object]]) -> None:
    for record in _incomplete(value, defaults_of):
        for name, default in defaults_of(type(record)).items():
            vars(record).setdefault(name, default)


def _incomplete(value: object, defaults_of: Callable[[type], Mapping[str, object]]) -> Iterator[object]:
    for each in objects_in(value):
        if (defaults := defaults_of(type(each))) and not defaults.keys() <= vars(each).keys():
            yield each


@lru_cache(maxsize=1_024)
def _defaults(kind: type) -> Mapping[str, object]:
    """The defaults that are attributes of a dataclass. Slots and properties keep their values elsewhere."""
    found = {name: getattr_static(kind, name, UNSET) for name in fields_of(kind) if is_dataclass(kind)}
    return {name: each for name, each in found.items() if not (each is UNSET or isdatadescriptor(each))}


@lru_cache(maxsize=1_024)
def _added_defaults(kind: type) -> Mapping[str, object]:
    return {name: each for name, each in _defaults(kind).items() if name in evolution_of(kind).added}
