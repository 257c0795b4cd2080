"""Decides whether a snapshot is known to restore all data of a program. In doubt it is not, which costs a replay."""

from __future__ import annotations

import dis
import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import date, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from logging import Logger
from types import BuiltinFunctionType, CodeType, FunctionType, MemberDescriptorType, ModuleType, NoneType
from typing import Any, Final

from ...machines.encoding.state import state_of
from ...machines.own import is_ready_made
from ...machines.replicated import Call, Method, Replicated
from .program import LIBRARIES, Walk, is_reserved

__all__ = ["is_saved_completely"]

_CONSTANTS: Final = (NoneType, int, float, str, bytes, Enum, Decimal, date, timedelta, tzinfo, re.Pattern)
_MEMBERS: Final = (Method, Call, property, classmethod, staticmethod, MemberDescriptorType)
_HOOKS: Final = frozenset(("prepare", "forget", "__post_init__", "__attrs_attrs__", "__setattr__"))
"""A restore runs code of the user in classes with these members."""

_INDIRECT: Final = frozenset(("setattr", "__setattr__", "__dict__", "vars", "globals", "environ", "modules"))


def is_saved_completely(objects: Mapping[str, Replicated], classes: Sequence[type]) -> bool:
    """Whether the code of these classes keeps data only in annotated attributes, and a restore runs none of it."""
    replicas = [each for each in objects.values() if not is_ready_made(type(each))]
    attributes = [each for replica in replicas for each in state_of(type(replica)).attributes.values()]
    saved = {each.name for each in attributes}
    saved |= {field.name for each in attributes for kind in each.layout.within() for field in kind.branches}
    walk = Walk(classes)
    values = [*walk.variables, *(value for each in replicas for value in _unsaved(type(each), vars(each)))]
    values += (value for kind in walk.classes for value in _unsaved(kind, vars(kind)))
    known = set(map(id, [*walk.classes, *walk.functions, *walk.modules, *objects.values()]))
    return (
        all(_HOOKS.isdisjoint(_written_members(kind)) for kind in walk.classes)
        and all(id(value) in known or _has_no_data(value) for value in values)
        and not any(_may_store(each.__code__, saved, each.__code__.co_freevars) for each in walk.functions)
    )


def _written_members(kind: type) -> set[str]:
    """The members of a class, without the `__setattr__` of a frozen dataclass."""
    is_frozen = getattr(vars(kind).get("__dataclass_params__"), "frozen", False)
    return vars(kind).keys() - (["__setattr__"] if is_frozen else [])


def _unsaved(kind: type, members: Mapping[str, object]) -> Iterator[object]:
    """The members of a class or its instance that are not part of the state."""
    saved = {"_abc_impl", "_field_defaults", "model_config", *getattr(kind, "_fields", ())}
    saved.update(state_of(kind).attributes if issubclass(kind, Replicated) else ())
    return (value for name, value in members.items() if name not in saved and not is_reserved(name))


def _has_no_data(value: Any) -> bool:
    kind: type = type(value)
    if kind in (tuple, frozenset):
        return all(map(_has_no_data, value))
    if issubclass(kind, ModuleType | FunctionType | BuiltinFunctionType | type):
        module = value.__name__ if issubclass(kind, ModuleType) else value.__module__
        return str(module).partition(".")[0] in LIBRARIES and module != "random"
    return issubclass(kind, (*_CONSTANTS, *_MEMBERS, Logger))


def _may_store(code: CodeType, saved: set[str], outer: Sequence[str]) -> bool:
    """Whether code may assign anything but local variables, items and saved attributes. outer: its closure."""
    before = ""
    for step in dis.get_instructions(code):
        is_setting = code.co_name == "__init__" and before == "self"
        if (
            step.opname in ("STORE_GLOBAL", "IMPORT_NAME")
            or (step.opname == "STORE_DEREF" and step.argval in outer)
            or (step.opname == "STORE_ATTR" and step.argval not in saved and not is_setting)
            or (isinstance(step.argval, CodeType) and _may_store(step.argval, saved, outer))
        ):
            return True
        before = step.argrepr.rpartition(" ")[2]
    return not _INDIRECT.isdisjoint(code.co_names)
