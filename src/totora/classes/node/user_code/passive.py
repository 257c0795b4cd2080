"""Proves that types and values are *passive*: using them runs no code of the user
(docs/appendix/design/execution.md#slow-calls).

To use a value is to create, decode, encode, copy, compare, hash or print it. Every test here lists what it accepts, so
anything unknown fails the proof. Nothing is executed.

Other values get a thread, also when a node checks timers or the rows for a new release, and when an export begins. If a
client describes them with another type, such as `dict`, the leader checks only its schema, so validators first run at a
read.

For pydantic, the core schema decides. If decoding in a thread exceeds the caller's timeout, a command raises
`OutcomeUnknown`, and a read of a `Dict`, `Set` or `Queue` raises `Unavailable`.

Some code of the user gets no thread:

* commands that every node executes, hooks, and the first copy of rows from release 0.5.0;
* the encoding of a local caller's arguments, and the `__getattribute__` of its results;
* the decoding for iterators and mirrors, which runs where they are read;
* default factories that look constant, because a schema stores their values.
"""

import enum
import gc
import inspect
import sys
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from traceback import format_exception
from types import (
    BuiltinFunctionType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodDescriptorType,
    NoneType,
    TracebackType,
    WrapperDescriptorType,
)
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import inspect as mi

from ....errors import RemoteError, describe_error
from ....schema.analyses import once_per_type
from ....schema.signatures import own_annotations
from ....schema.type_info import RecordInfo, class_of, fields_of, type_info, walk
from ....state.fingerprint.program import default_factories, is_reserved
from ....state.fingerprint.references import each_once, module_of, wrapped_by
from .core_schemas import Unproven, values_in_schema

VALUES_MAX: Final = 10_000
"""The most values and classes that are examined to prove that no code of the user runs. With more, the proof fails."""

CONSTANTS: Final = (NoneType, bool, int, float, str, bytes, Decimal, date, timedelta)
_SCALARS: Final = (*CONSTANTS, bytearray, UUID, timezone, msgspec.UnsetType)
_CONTAINERS: Final = (tuple, list, set, frozenset, dict)

SCALAR_TYPES: Final = (
    *(mi.NoneType, mi.BoolType, mi.IntType, mi.FloatType, mi.StrType, mi.BytesType, mi.DecimalType),
    *(mi.UUIDType, mi.DateTimeType, mi.DateType, mi.TimeType, mi.TimeDeltaType, mi.EnumType, mi.LiteralType),
)
_TYPES_WITHOUT_CLASS: Final = (
    *SCALAR_TYPES,
    *(mi.AnyType, mi.ByteArrayType, mi.RawType, mi.UnionType, mi.Metadata),
    *(mi.TupleType, mi.VarTupleType, mi.ListType, mi.SetType, mi.FrozenSetType, mi.DictType),
)

_BUILT_IN_NAMES: Final = frozenset(
    name for kind in (*_SCALARS, *_CONTAINERS, datetime, time, Exception) for name in dir(kind)
)
"""The attribute names of built-in values, such as `str` and `list`, which are known to run no code of the user."""

_KNOWN_MODULES: Final = (
    *(
        "builtins",
        "abc",
        "collections",
        "dataclasses",
        "decimal",
        "enum",
        "reprlib",
        "typing",
        "typing_extensions",
    ),
    *("msgspec", "msgspec._core", "pydantic.main", "pydantic.root_model"),
    *("pydantic._internal._model_construction", "pydantic._internal._dataclasses", "pydantic.dataclasses"),
)
"""The modules whose base classes and generated methods are trusted.

They call only what this proof checks: special methods, overridden members, defaults, and what the core schema of
pydantic lists.
"""

_MEMBERS_OF_MODELS: Final = (
    "model_copy",
    "model_dump",
    "model_dump_json",
    "model_fields_set",
    "model_validate",
)
"""The members of pydantic's `BaseModel` that code may use. The others may build schemas or read files."""

_NEVER_CALLED: Final = ("__signature__", "__annotate__", "__annotate_func__", "__doc__")
"""The special members that the proof skips, because only tools that inspect a class use them.

The `__doc__` of a dataclass may be a descriptor.
"""

_WRAPPERS: Final = (property, classmethod, staticmethod, enum.property)
_BUILT_IN_MEMBERS: Final = (
    *(MemberDescriptorType, GetSetDescriptorType, MethodDescriptorType, WrapperDescriptorType),
    type(vars(inspect.Attribute)["name"]),
)
"""The types of class members that Python implements: slots, built-in methods, and fields of named tuples."""

_HEAP_TYPE: Final = 1 << 9
"""The flag of classes that are created at run time, as all those of the user are."""


@once_per_type
def is_passive(hint: Any) -> bool:
    """Whether decoding, encoding or otherwise using any value of this annotation runs no code of the user."""
    proof = Proof()
    proof.hints.append(hint)
    return proof.holds()


def is_passive_value(value: object) -> bool:
    """Whether using this value, with all that it contains, runs no code of the user.

    For an error, that includes its causes.
    """
    proof = Proof()
    proof.values.append(value)
    return proof.holds()


def passive_error(error: Exception) -> Exception:
    """Return an error that the event loop can log safely: this one, or a stand-in with its text and traceback.

    This function itself may run code of the user.
    """
    if is_passive_value(error):
        return error
    replacement = RemoteError(describe_error(error)).with_traceback(error.__traceback__)
    cause = error.__cause__ if error.__suppress_context__ else error.__context__
    if cause is not None:
        replacement.__cause__ = RemoteError("".join(format_exception(cause)))
    return replacement


def require(holds: object) -> None:
    if not holds:
        raise Unproven


class Proof:
    """Collects the types and values that some code uses, and then checks that using them runs no code of the user.

    hints: annotations.
    values: constants and classes.
    members: attributes of classes that Python calls implicitly.
    names: the attributes that the code looks up in values. Members with other names do not matter, unless they are
        called implicitly. Each must exist already, because a class may get any value for it later.
    """

    def __init__(self) -> None:
        self.hints: Final[list[Any]] = []
        self.values: Final[list[Any]] = []
        self.members: Final[list[Any]] = []
        self.names: Final[set[str]] = set()
        self._existing_names: Final[set[str]] = set()

    def holds(self) -> bool:
        try:
            self._check_all()
        except Exception:  # Besides `Unproven`, a look at an unusual object may raise anything.
            return False
        return True

    def _check_all(self) -> None:
        for hint in self.hints:
            self._check_type(hint)
        for member in self.members:
            self._check_member(member)
        for count, value in enumerate(each_once(self.values)):
            require(count < VALUES_MAX)
            self._check_value(value)
        require(self.names - self._existing_names <= _BUILT_IN_NAMES)

    def _check_type(self, hint: Any) -> None:
        for info in walk(type_info(hint)):
            if isinstance(info, RecordInfo):
                self.values.append(class_of(info))
                for field in info.fields:
                    given = (field.default, field.default_factory)
                    self.values.extend(each for each in given if each is not msgspec.NODEFAULT)
            elif isinstance(info, mi.EnumType):
                self.values.append(class_of(info))
            else:
                require(isinstance(info, _TYPES_WITHOUT_CLASS))

    def _check_value(self, value: Any) -> None:
        kind: Any = type(value)  # `isinstance` would make a lazy proxy load its target.
        if _is_among(kind, (*_SCALARS, TracebackType)):  # A traceback is printed without its variables.
            return
        if _is_among(kind, (datetime, time)):
            self.values.append(value.tzinfo)
        elif _is_among(kind, _CONTAINERS):
            require(len(value) < VALUES_MAX)
            self.values.extend((*value, *value.values()) if kind is dict else value)
        elif issubclass(kind, type):
            self._check_class(value)
        elif issubclass(kind, enum.Enum):
            self.values.append(kind)
        elif issubclass(kind, BaseException):
            # `get_referents` also finds the error's cause, and attributes of built-in errors such as a file name.
            self.values.extend((kind, *gc.get_referents(value)))
        else:
            self._check_class(kind)  # The class is checked first, because reading a field could run its code.
            require(fields_of(kind))
            self.values.extend(getattr(value, name) for name in fields_of(kind))

    def _check_class(self, kind: Any) -> None:
        if _is_among(kind, (*_SCALARS, *_CONTAINERS, object)):
            return
        bases = (*kind.__mro__, *type(kind).__mro__)
        known_bases = [base for base in bases if _is_known_class(base)]
        other_bases = [base for base in bases if not _is_known_class(base)]
        self._check_members(known_bases, other_bases)
        self._check_class_variables(kind, other_bases)
        self._existing_names.update(fields_of(kind), *map(vars, bases))
        if (schema := inspect.getattr_static(kind, "__pydantic_core_schema__", None)) is not None:
            # Require pydantic's own validator class, because a plugin's wrapper around it could run any code.
            require(type(kind.__pydantic_validator__) is sys.modules["pydantic_core"].SchemaValidator)
            self.values.extend(values_in_schema(schema))
        if issubclass(kind, BaseException):
            # An exception class may be a dataclass, whose default factories run code.
            self.values.extend(default_factories(kind))
        elif issubclass(kind, enum.Enum):
            self.values.extend(member._value_ for member in kind.__members__.values())
        else:
            self._check_type(kind)

    def _check_members(self, known_bases: list[type], other_bases: list[type]) -> None:
        """Check the members of a class that the code names, or that may be called implicitly.

        Python calls special methods and the descriptors of fields. A known base may call whatever overrides its
        members.
        """
        implicit = {name for base in other_bases for name in own_annotations(base)}
        for base in known_bases:
            implicit.update(vars(base))
            if base.__module__.startswith("pydantic."):
                require(self.names.intersection(vars(base)).issubset(_MEMBERS_OF_MODELS))
        for base in other_bases:
            for name, member in vars(base).items():
                is_implicit = (name in implicit or is_reserved(name)) and name not in _NEVER_CALLED
                if name in self.names or (is_implicit and _is_code(member)):
                    self._check_member(member)

    def _check_class_variables(self, kind: type, other_bases: list[type]) -> None:
        """Check that each class variable that the code uses has its final value, because the proof's result is cached.

        Fields do not count, because each record has its own value for them.
        """
        for name in self.names.difference(fields_of(kind)):
            values = [vars(base)[name] for base in other_bases if name in vars(base)]
            is_declared = any(name in own_annotations(base) for base in other_bases)
            require(values or not is_declared)
            require(all(_is_code(value) or _is_settled(value) for value in values))

    def _check_member(self, member: Any) -> None:
        kind: type = type(member)
        if kind is FunctionType:
            require(_is_known_function(member))
        elif kind is BuiltinFunctionType:
            require(member.__name__ == "__new__")  # Enums keep the `__new__` of their values.
        elif _is_among(kind, _WRAPPERS):
            for inner in wrapped_by(member):
                self._check_member(inner)
        elif not _is_among(kind, _BUILT_IN_MEMBERS):
            self.values.append(member)


def _is_among(kind: object, kinds: tuple[type, ...]) -> bool:
    """Whether a class is one of these, by identity. `in` would call the `__eq__` of a metaclass."""
    return any(kind is each for each in kinds)


def _is_settled(value: object) -> bool:
    """Whether a variable with this value can be assumed to stay constant.

    None and mutable containers cannot, because the program may later put a network client or a function there.
    """
    kind: type = type(value)
    # A tuple cannot change. But an empty one, like None, may be a placeholder for a later value.
    if kind is tuple:
        return bool(value)
    return value is not None and (_is_among(kind, CONSTANTS) or issubclass(kind, enum.Enum))


def _is_code(member: object) -> bool:
    return callable(member) or any(hasattr(type(member), name) for name in ("__get__", "__set__"))


def _is_known_module(module: str) -> bool:
    return module in _KNOWN_MODULES or module.startswith("totora.")


def _is_known_class(kind: type) -> bool:
    """Whether a class really belongs to a trusted module.

    Its `__module__` does not suffice: a class that `exec` or a library has created for the user may name such a module.
    """
    module = kind.__module__
    if not _is_known_module(module):
        return False
    return not kind.__flags__ & _HEAP_TYPE or vars(sys.modules[module]).get(kind.__name__) is kind


def _is_known_function(function: FunctionType) -> bool:
    """Whether a function is from a trusted module, or was generated for a dataclass or named tuple.

    What it wraps is checked too, because a decorator of a trusted module may wrap code of the user.
    """
    wrapped = vars(function).get("__wrapped__")
    if wrapped is not None and not (type(wrapped) is FunctionType and _is_known_function(wrapped)):
        return False
    code = function.__code__
    module = module_of(function)
    is_generated = code.co_filename.startswith("<")
    is_of_dataclass = is_generated and code.co_qualname.startswith("__create_fn__.")
    is_of_named_tuple = is_generated and module.startswith("namedtuple_")
    return is_of_dataclass or is_of_named_tuple or _is_known_module(module)
