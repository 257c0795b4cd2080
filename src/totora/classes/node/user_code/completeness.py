"""Decides whether a snapshot is known to restore all data of a program. In doubt it is not, which costs a replay."""

import re
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import is_dataclass
from datetime import date, time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from itertools import chain, pairwise
from logging import Logger, LoggerAdapter
from operator import is_
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    GenericAlias,
    MappingProxyType,
    MemberDescriptorType,
    ModuleType,
    NoneType,
)
from typing import Any, Final, NewType
from uuid import UUID

from msgspec import Struct

from ....schema.bytecode import instructions
from ....schema.models import is_model
from ....schema.type_info import fields_of
from ....state.fingerprint.program import Walk, is_library, is_reserved
from ....state.fingerprint.references import wrapped_by
from ....state.methods.call import Call
from ....state.methods.marks import Mark
from ....state.methods.method import Method
from ...declaring.metadata import is_ready_made
from ...declaring.replicated import Replicated
from ...declaring.state_guard import is_check
from ...values.attributes import Declaration, state_of

WATCHED_MAX: Final = 100_000
COMPARED_MAX: Final = 5_000
"""The maximum number of mutable values that are watched because the program keeps them outside its saved state.

Each checkpoint checks in one step that they are unchanged. `WATCHED_MAX` also counts the immutable values. Beyond
either limit, a snapshot is not trusted to hold all of the program's data.
"""

_CONSTANTS: Final = (NoneType, int, float, str, bytes, Enum, Decimal, Fraction, UUID, range, re.Pattern)
_TIMES: Final = (date, time, timedelta, tzinfo)
_MEMBERS: Final = (Method, Call, property, classmethod, staticmethod, MemberDescriptorType)
_COLLECTIONS: Final = (list, tuple, set, frozenset)
_MAPPINGS: Final = (dict, frozendict, MappingProxyType)
_HOOKS: Final = frozenset(("prepare", "forget", "__post_init__", "__attrs_attrs__", "__setattr__"))
"""The names of the members through which a class runs code of the user during a restore."""

_INDIRECT: Final = frozenset(("setattr", "__setattr__", "__dict__", "vars", "globals", "environ", "modules"))


class Completeness:
    """Watches the data of a program outside its state. Create it before any command runs.

    classes: the classes of the user's code.
    """

    def __init__(self, objects: Mapping[str, Replicated], classes: Sequence[type]) -> None:
        replicas = [each for each in objects.values() if not is_ready_made(type(each))]
        attributes = [each for replica in replicas for each in state_of(type(replica)).attributes.values()]
        variants = [variant for each in attributes for variant in each.layout.within()]
        saved = {each.name for each in attributes} | {
            field.name for each in variants for field in each.branches
        }
        walk = Walk(classes)
        self._known = set(map(id, [*walk.classes, *walk.functions, *walk.modules, *objects.values()]))
        self._watched = {id(kind): (kind, _contents(kind)) for kind in list[object](walk.classes)}
        self._owners: list[tuple[object, Set[str]]] = [
            *((each, saved) for each in chain(set(walk.modules), *map(_enum_members, walk.classes))),
            *((each, saved - state_of(type(each)).attributes.keys()) for each in replicas),
        ]
        self._first_assignable = self._assignable()
        settings = (value for each in replicas for value in _unsaved(type(each), vars(each).copy()))
        codes = [each.__code__ for each in walk.functions]
        self._is_possible = (
            all(_HOOKS.isdisjoint(_written_members(kind)) for kind in walk.classes)
            and all(id(value) in self._known or _has_no_data(value) for value in settings)
            and not any(_may_store(code, saved, code.co_freevars) for code in codes)
            and self._watch(
                [*chain(walk.variables, map(vars, walk.functions), *map(_class_data, walk.classes))]
            )
            and not self._may_need_identity({each.kind for each in variants}, codes)
        )
        self._compared = [each for each in self._watched.values() if not _is_frozen(type(each[0]))]

    def holds(self) -> bool:
        """Whether commands have kept data only in annotated attributes, and a restore runs no code of the user."""
        return (
            self._is_possible
            and len(self._compared) <= COMPARED_MAX
            and _are_identical(self._assignable(), self._first_assignable)
            and all(_are_identical(_contents(value), before) for value, before in self._compared)
        )

    def _assignable(self) -> list[object]:
        """Return the values of unsaved attributes that have the name of a saved one.

        They must be watched, because the analysis of the code (`_may_store`) cannot tell which of the two is assigned.
        """
        return [
            value
            for owner, names in self._owners
            for name, value in vars(owner).copy().items()
            if name in names
        ]

    def _watch(self, values: list[Any]) -> bool:
        """Record what these values contain, at every depth. Returns False if a change could go unnoticed."""
        for value in values:
            if len(values) > WATCHED_MAX:
                return False
            kind: type = type(value)
            if issubclass(kind, _MEMBERS):
                values.extend(wrapped_by(value))
            if id(value) in self._known or id(value) in self._watched or _has_no_data(value):
                continue
            is_record = id(kind) in self._known and (is_dataclass(kind) or issubclass(kind, Struct | tuple))
            if not (is_record or kind in _COLLECTIONS + _MAPPINGS):
                return False
            try:
                self._watched[id(value)] = value, (contents := _contents(value))
            except Exception:  # A read-only view may wrap any mapping, also one without `copy()`.
                return False
            values.extend(contents)
        return True

    def _may_need_identity(self, stored: Set[object], codes: Sequence[CodeType]) -> bool:
        """Whether code could tell a constant record from its restored copy, as in `self.plan is FREE`."""
        kinds = {type(value) for value, _ in self._watched.values()}
        records: list[Any] = [kind for kind in kinds if kind in stored and id(kind) in self._known]
        return bool(records) and (
            any(kind.__eq__ is object.__eq__ for kind in records) or any(map(_uses_is, codes))
        )


def _are_identical(one: Sequence[object], other: Sequence[object]) -> bool:
    return len(one) == len(other) and all(map(is_, one, other, strict=False))


def _enum_members(kind: type) -> list[Enum]:
    return list(kind.__members__.values()) if issubclass(kind, Enum) else []


def _class_data(kind: type) -> Iterator[object]:
    """Yield everything in a class that may have data outside the state."""
    yield from _unsaved(kind, vars(kind))
    yield from (base for base in kind.__bases__ if not base.__module__.startswith("pydantic."))
    for member in _enum_members(kind):
        yield from (member._value_, *_contents(member))


def _contents(value: Any) -> list[object]:
    """Return the values in a container, a record or a class."""
    kind: type = type(value)
    if issubclass(kind, _COLLECTIONS):
        return list(value)
    if kind in _MAPPINGS:
        return list(chain.from_iterable(value.copy().items()))
    members = dict(getattr(value, "__dict__", {})) | {
        name: getattr(value, name, None) for name in fields_of(kind)
    }
    return [member for name, member in members.items() if not is_reserved(name)]


def _is_frozen(kind: type) -> bool:
    options = vars(kind).get("__dataclass_params__") or getattr(kind, "__struct_config__", None)
    return issubclass(kind, tuple | frozenset) or bool(getattr(options, "frozen", False))


def _written_members(kind: type) -> set[str]:
    """Return the members of a class, without the `__setattr__` of a frozen dataclass or of `state_guard`."""
    is_added = _is_frozen(kind) or is_check(vars(kind).get("__setattr__"))
    return vars(kind).keys() - (["__setattr__"] if is_added else [])


def _unsaved(kind: type, members: Mapping[str, object]) -> Iterator[object]:
    """Return the members of a class or its instance that are not part of the state."""
    saved = {"_abc_impl", "_field_defaults", "model_config", *getattr(kind, "_fields", ())}
    saved.update(state_of(kind).attributes if issubclass(kind, Replicated) else ())
    # Before pydantic 2.10, a model keeps the descriptions of its fields in these two class attributes.
    saved.update(("model_fields", "model_computed_fields") if is_model(kind) else ())
    return (value for name, value in members.items() if name not in saved and not is_reserved(name))


def _has_no_data(value: Any) -> bool:
    kind: type = type(value)
    if kind in (tuple, frozenset):
        return all(map(_has_no_data, value))
    if issubclass(kind, Declaration):
        # A `Declaration`, such as `Events`, keeps its data in a saved attribute, unless the user has subclassed it.
        return is_library(kind.__module__)
    if kind is GenericAlias:
        return _has_no_data(value.__origin__)
    if issubclass(kind, type) and issubclass(value, BaseException):
        return True
    if kind is ModuleType or issubclass(kind, FunctionType | BuiltinFunctionType | type):
        module = value.__name__ if kind is ModuleType else value.__module__
        return is_library(str(module)) and module != "random"
    return issubclass(kind, (*_CONSTANTS, *_TIMES, *_MEMBERS, Logger, LoggerAdapter, NewType, Mark))


def _may_store(code: CodeType, saved: set[str], outer: Sequence[str]) -> bool:
    """Whether code may assign anything but local variables, items and saved attributes.

    outer: its closure.
    """
    before = ""
    for step in instructions(code):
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


def _uses_is(code: CodeType) -> bool:
    """Whether code uses `is` with anything but a literal."""
    return any(
        (step.opname == "IS_OP" and before.opname != "LOAD_CONST")
        or (isinstance(step.argval, CodeType) and _uses_is(step.argval))
        for before, step in pairwise(instructions(code))
    )
