"""Creates the schema of a type annotation, and checks the declarations of its classes."""

import enum
import re
from collections.abc import Iterable, Sequence
from functools import reduce
from operator import or_
from typing import Any, Final, cast

import msgspec
from msgspec import inspect as mi
from msgspec.structs import replace

from ..errors import ConfigurationError
from .analyses import once_per_type
from .defaults import default_of
from .evolution import Evolution, evolution_of
from .schema import Compound, Constant, Field, Kind, Record, Schema, members_of
from .type_info import (
    ModelType,
    RecordInfo,
    TextType,
    children,
    class_of,
    fields_of,
    model_problem,
    type_info,
)


def schema_of(kind: Any, name: str = "type", *, allows_custom: bool = False) -> Schema:
    """Create the schema of a type.

    Raises ConfigurationError if msgspec cannot encode it, or an annotation cannot be resolved.

    name: the name of the type in error messages, for example "entry_type".
    allows_custom: describe classes that msgspec does not know as "custom".
    """
    try:
        return _schema_with_custom(kind) if allows_custom else _schema_without_custom(kind)
    except (TypeError, NotImplementedError, NameError) as error:
        raise unsupported(name, kind, error) from error


@once_per_type
def _schema_with_custom(kind: Any) -> Schema:
    return _Reader(allows_custom=True).schema(kind)


@once_per_type
def _schema_without_custom(kind: Any) -> Schema:
    return _Reader(allows_custom=False).schema(kind)


def unsupported(name: str, kind: Any, error: Exception) -> ConfigurationError:
    """Create the error for a type that msgspec does not support. The text of `error` is added only if it says more."""
    message = f"{name} {kind!r} is not supported by msgspec"
    is_the_same = str(error) in (f"it contains {kind!r}", f"Type '{kind!r}' is not supported")
    return ConfigurationError(message if is_the_same else f"{message}: {with_remedy(error)}")


def with_remedy(error: Exception) -> str:
    """Return msgspec's error about a type as text. For a union of records, add what to write instead."""
    if re.search("more than one (dataclass|dict-like|NamedTuple|TypedDict)", str(error)):
        return f"{error}. Declare each record of the union as `class Name(msgspec.Struct, tag=True)`"
    return str(error)


_SIMPLE: Final[dict[type[mi.Type], str]] = {
    mi.AnyType: "any",
    mi.RawType: "any",
    mi.NoneType: "None",
    mi.BoolType: "bool",
    mi.IntType: "int",
    mi.FloatType: "float",
    mi.StrType: "str",
    mi.BytesType: "bytes",
    mi.ByteArrayType: "bytes",
    mi.MemoryViewType: "bytes",
    mi.DateTimeType: "datetime",
    mi.TimeType: "time",
    mi.DateType: "date",
    mi.TimeDeltaType: "timedelta",
    mi.UUIDType: "UUID",
    mi.DecimalType: "Decimal",
    mi.ExtType: "Ext",
    mi.CustomType: "custom",
}

_COLLECTIONS: Final[dict[type[mi.Type], str]] = {
    mi.ListType: "list",
    mi.VarTupleType: "list",
    mi.SetType: "set",
    mi.FrozenSetType: "set",
    mi.TupleType: "tuple",
}

_LIMITS: Final = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz")

_ENCODE: Final = msgspec.json.Encoder().encode


class _Reader:
    """Converts type information of msgspec. Records are numbered in the order in which they are found."""

    def __init__(self, allows_custom: bool) -> None:
        self._allows_custom = allows_custom
        self.records: list[Record] = []
        self._numbers: dict[Any, int] = {}

    def schema(self, kind: Any) -> Schema:
        root = self.read(type_info(kind))
        return Schema(root, tuple(self.records))

    def read(self, info: mi.Type) -> Kind:
        while isinstance(info, mi.Metadata):
            info = info.type
        match info:
            case mi.StructType() | mi.DataclassType() | mi.TypedDictType() | mi.NamedTupleType():
                return self._record(info)
            case mi.UnionType():
                return self._union(info)
            case mi.LiteralType():
                return _values(info.values)
            case mi.EnumType():
                return _enum(info.cls)
            case TextType():
                return info.cls.__name__
            case mi.CustomType() if not self._allows_custom:
                raise TypeError(model_problem(info.cls) or f"it contains {info.cls!r}")
            case _:
                limits = _limits(info)
        # Any type with a `key_type` counts as a dict, which includes `frozendict`.
        if collection := "dict" if hasattr(info, "key_type") else _COLLECTIONS.get(type(info)):
            return Compound(collection, tuple(map(self.read, children(info))), limits)
        name = _SIMPLE.get(type(info))
        if name is None:
            raise TypeError(f"this version of totora does not know {type(info).__name__}")
        return Compound(name, (), limits) if limits else name

    def _record(self, info: RecordInfo) -> int:
        key = info.cls, getattr(info, "tag_field", None)
        number = self._numbers.get(key)
        if number is not None:
            return number
        number = self._numbers[key] = len(self.records)
        kind = class_of(info)
        evolution = evolution_of(kind)
        record = replace(_layout(info), label=kind.__name__, since=evolution.since)
        # Add the record before its fields are read, because they may contain it.
        self.records.append(record)
        positions = {name: position for position, name in enumerate(fields_of(kind))}
        infos = sorted(info.fields, key=lambda field: positions.get(field.name, 0))
        fields = tuple(self._field(field, record, evolution) for field in infos)
        record = self.records[number] = replace(
            record, fields=fields, removed=tuple(sorted(evolution.removed.items()))
        )
        _check_declarations(record, evolution)
        return number

    def _field(self, info: mi.Field, record: Record, evolution: Evolution) -> Field:
        name = evolution.renamed.get(info.name, info.encode_name)
        key = "" if record.in_order or name == info.encode_name else info.encode_name
        since = evolution.added.get(info.name, 1)
        return Field(name, self.read(info.type), not info.required, info.name, default_of(info), since, key)

    def _union(self, info: mi.UnionType) -> Kind:
        """Describe a union, with its members sorted by `_rank`.

        The order is unique, because msgspec does not allow members with the same encoding.
        """
        members = dict.fromkeys(each for inner in children(info) for each in members_of(self.read(inner)))
        return Compound("union", tuple(sorted(members, key=self._rank)))

    def _rank(self, kind: Kind) -> str:
        if isinstance(kind, int):
            record = self.records[kind]
            return f"record {record.in_order} {type(record.tag).__name__} {record.tag}"
        return kind if isinstance(kind, str) else f"{kind.kind} {kind.limits} {kind.values}"


def _layout(info: RecordInfo) -> Record:
    """Describe how a record is encoded, without its fields, which the caller adds."""
    if isinstance(info, mi.StructType):
        return Record(
            in_order=info.array_like,
            tag_field=None if info.array_like else info.tag_field,
            tag=info.tag,
            omits_defaults=cast("type[msgspec.Struct]", class_of(info)).__struct_config__.omit_defaults,
            is_closed=info.forbid_unknown_fields,
        )
    if isinstance(info, ModelType):
        return Record(tag_field=info.tag_field, tag=info.tag)
    is_tuple = isinstance(info, mi.NamedTupleType)
    return Record(in_order=is_tuple, is_closed=is_tuple)


def _check_declarations(record: Record, evolution: Evolution) -> None:
    label, fields = record.label, record.fields
    _require_known(label, evolution, [field.attribute for field in fields])
    names = [name for field in fields for name in (field.name, field.key) if name] + list(evolution.removed)
    if len(set(names)) < len(names):
        raise ConfigurationError(
            f"{label}.{max(names, key=names.count)} is declared as renamed or removed, and is used: choose another name"
        )
    for position, field in enumerate(fields):
        if field.since == 1:
            continue
        added = f"{label}: `{field.attribute}` is added in version {field.since}"
        if field.is_needed_from(None):
            raise ConfigurationError(f"{added}, so stored values lack it: give it a constant default")
        if record.in_order and any(later.since < field.since for later in fields[position:]):
            raise ConfigurationError(
                f"{added}, and is stored by position: if the later ones are new, give them that version or a later "
                "one; otherwise move it to the end"
            )


def _require_known(label: str, evolution: Evolution, names: Sequence[str]) -> None:
    if unknown := {*evolution.added, *evolution.renamed}.difference(names):
        raise ConfigurationError(
            f"{label} has no {min(unknown)!r}: the keys of added= and renamed= are current names"
        )


def _enum(kind: type[enum.Enum]) -> Compound:
    evolution, members = evolution_of(kind), kind.__members__
    _require_known(kind.__name__, evolution, list(members))
    if evolution.removed:
        raise ConfigurationError(
            f"{kind.__name__}: removed= is for fields; keep an enum member while it is stored"
        )
    versions = {name: evolution.added.get(member.name, 1) for name, member in members.items()}
    constants = []
    for name, member in members.items():
        bits = 0
        if issubclass(kind, enum.Flag):
            earlier = (each.value for other, each in members.items() if versions[other] < versions[name])
            bits = member.value & ~reduce(or_, earlier, 0)
        first_name = evolution.renamed.get(name, name)
        constants.append(Constant(first_name, _ENCODE(member.value).decode(), versions[name], bits))
    values = _values(member.value for member in members.values())
    return replace(values, label=kind.__name__, constants=tuple(constants))


def _limits(info: mi.Type) -> tuple[str, ...]:
    found = ((name, getattr(info, name, None)) for name in _LIMITS)
    return tuple(f"{name} {_number(value)}" for name, value in found if value is not None)


def _number(value: object) -> object:
    """Convert a whole float to int, because 1 and 1.0 are the same limit."""
    return int(value) if isinstance(value, float) and value.is_integer() else value


def _values(values: Iterable[object]) -> Compound:
    """Describe a fixed set of values, as in a `Literal`. They are sorted, because their order does not matter."""
    return Compound("values", values=tuple(sorted({_ENCODE(value).decode() for value in values})))
