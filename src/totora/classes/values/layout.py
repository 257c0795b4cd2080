"""`Layout`: the classes that decoding gives for an annotation, and how to reach the values inside them.

A `Branch` takes the same field, or all items, from many values at once. So a walk over a large state runs
mostly in C.
"""

import enum
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cached_property
from itertools import chain, repeat
from operator import itemgetter
from types import NoneType
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import UNSET
from msgspec import inspect as mi

from ...schema.evolution import evolution_of
from ...schema.models import is_model
from ...schema.type_info import EnumValueType, RecordInfo, TextType, class_of, type_info


class Access(enum.Enum):
    """How to reach the values inside another. The first four reach all items of a collection, the others one field."""

    KEYS = enum.auto()
    VALUES = enum.auto()
    MEMBERS = enum.auto()
    ITEMS = enum.auto()
    ATTRIBUTE = enum.auto()
    INDEX = enum.auto()
    KEY = enum.auto()


@dataclass(frozen=True, slots=True, eq=False)
class Branch:
    """A field of a record, or the items of a collection.

    name: the name or index of the field in the program.
    stored: its name or index in snapshots, or None for the items of a collection.
    """

    access: Access
    layout: Layout
    name: Any = None
    stored: str | int | None = None
    is_required: bool = True

    def take(self, values: Sequence[Any]) -> Iterator[Any]:
        """Iterate over this branch's field or items in all of these values, in order. A missing field is UNSET."""
        match self.access:
            case Access.KEYS | Access.MEMBERS | Access.ITEMS:
                return chain.from_iterable(values)
            case Access.VALUES:
                return chain.from_iterable(map(dict.values, values))
            case Access.ATTRIBUTE:
                return map(getattr, values, repeat(self.name), repeat(UNSET))
            case Access.INDEX:
                return map(itemgetter(self.name), values)
            case Access.KEY:
                return map(dict.get, values, repeat(self.name), repeat(UNSET))


@dataclass(frozen=True, eq=False)
class Variant:
    """A class that an annotation allows, such as one member of a union.

    record: the annotation, if it is a class with fields or a TypedDict.
    tag: what distinguishes it from other records in a union.
    values_of: the enum whose members are decoded as their values.
    info: what msgspec knows about a record.
    """

    kind: type
    branches: tuple[Branch, ...] = ()
    record: Any = None
    tag: str | int | None = None
    values_of: type | None = None
    info: RecordInfo | None = None

    @property
    def is_collection(self) -> bool:
        """Whether this variant has any number of items and no fields, like a list."""
        return bool(self.branches) and self.branches[0].stored is None

    @property
    def runs_code(self) -> bool:
        """Whether decoding may do more than set the fields."""
        return hasattr(self.kind, "__post_init__") or hasattr(self.kind, "__attrs_attrs__")

    @cached_property
    def within(self) -> list[Variant]:
        """This class and all classes that may occur inside its values, each as a `Variant`."""
        found: list[Variant] = [self]
        for variant in found:
            for branch in variant.branches:
                found += [each for each in branch.layout.values() if each not in found]
        return found

    @property
    def is_mutable(self) -> bool:
        """Whether a value itself can be changed, or is compared by identity."""
        return _is_mutable(self)

    @cached_property
    def may_change(self) -> bool:
        """Whether a value, or anything inside it, is mutable or is compared by identity."""
        return any(map(_is_mutable, self.within))

    @cached_property
    def is_recursive(self) -> bool:
        """Whether this class, or a class inside its values, can contain itself."""
        return any(each in branch.layout.within() for each in self.within for branch in each.branches)

    @cached_property
    def may_reject(self) -> bool:
        """Whether decoding runs code of this class, or of one inside it."""
        return any(each.runs_code for each in self.within)

    @cached_property
    def is_recursive_set(self) -> bool:
        """Whether this is a `set` whose members may lead back to it."""
        return self.kind is set and any(each.record and each.is_recursive for each in self.within)

    def fits(self, values: Sequence[Any]) -> bool:
        """Whether these values have the right length, if this variant is a tuple of a fixed length.

        The verification of a snapshot refuses other lengths.
        """
        return self.kind is not tuple or self.is_collection or set(map(len, values)) == {len(self.branches)}


class Layout(dict[type, Variant]):
    """The classes that an annotation allows, each with its `Variant`. `is_untyped` is true for `Any`."""

    is_untyped = False

    def within(self) -> list[Variant]:
        """Return the classes that the annotation allows at any depth, each as a `Variant`."""
        return [inner for variant in self.values() for inner in variant.within]

    @cached_property
    def is_recursive(self) -> bool:
        """Whether a value may have a cycle."""
        return any(variant.is_recursive for variant in self.values())


def positions_by_class(values: Sequence[Any]) -> dict[type, Sequence[int]]:
    """Return the positions of the values of each class."""
    kinds = list(map(type, values))
    if kinds.count(kinds[0]) == len(kinds):
        return {kinds[0]: range(len(kinds))}
    return {kind: [at for at, each in enumerate(kinds) if each is kind] for kind in dict.fromkeys(kinds)}


def layout_of(hint: Any) -> Layout:
    """Build the layout of an annotation. Raises TypeError if msgspec does not support it."""
    return _Builder().layout(type_info(hint))


_SCALARS: Final[dict[type, type]] = {
    mi.NoneType: NoneType,
    mi.BoolType: bool,
    mi.IntType: int,
    mi.FloatType: float,
    mi.StrType: str,
    mi.BytesType: bytes,
    mi.ByteArrayType: bytearray,
    mi.MemoryViewType: memoryview,
    mi.DateTimeType: datetime,
    mi.DateType: date,
    mi.TimeType: time,
    mi.TimeDeltaType: timedelta,
    mi.UUIDType: UUID,
    mi.DecimalType: Decimal,
    mi.ExtType: msgspec.msgpack.Ext,
    mi.RawType: msgspec.Raw,
}

_COLLECTIONS: Final[dict[type, tuple[type, Access]]] = {
    mi.ListType: (list, Access.ITEMS),
    mi.VarTupleType: (tuple, Access.ITEMS),
    mi.SetType: (set, Access.MEMBERS),
    mi.FrozenSetType: (frozenset, Access.MEMBERS),
}

_ANY: Final = mi.AnyType()


class _Builder:
    """Builds each layout once, because a type may contain itself."""

    def __init__(self) -> None:
        self._layouts: dict[tuple[int, bool], Layout] = {}

    def layout(self, info: mi.Type, *, is_key: bool = False) -> Layout:
        """Return the layout of a type, and build it if it is new.

        is_key: the value must be hashable. Then an array without an annotation becomes a tuple.
        """
        key = id(info), is_key
        if key not in self._layouts:
            self._layouts[key] = layout = Layout()
            layout.is_untyped = isinstance(info, mi.AnyType | mi.CustomType)
            layout.update((variant.kind, variant) for variant in self._variants(info, is_key))
        return self._layouts[key]

    def _variants(self, info: mi.Type, is_key: bool) -> list[Variant]:
        match info:
            case mi.Metadata():
                return self._variants(info.type, is_key)
            case mi.UnionType():
                return [variant for member in info.types for variant in self._variants(member, is_key)]
            case EnumValueType():
                return [Variant(str if issubclass(info.cls, str) else int, values_of=info.cls)]
            case mi.EnumType() | TextType():
                return [Variant(info.cls)]
            case mi.LiteralType():
                return [Variant(type(value)) for value in info.values]
            case mi.DictType():
                return [self._mapping(info.key_type, info.value_type)]
            case mi.CollectionType():
                return [self._collection(type(info), info.item_type, is_key)]
            case mi.TupleType():
                items = enumerate(self.layout(item, is_key=is_key) for item in info.item_types)
                return [Variant(tuple, tuple(Branch(Access.INDEX, item, at, at) for at, item in items))]
            case mi.StructType() | mi.DataclassType() | mi.NamedTupleType() | mi.TypedDictType():
                return [self._record(info)]
            case _:
                return [Variant(_SCALARS[type(info)])] if type(info) in _SCALARS else self._untyped(is_key)

    def _untyped(self, is_key: bool) -> list[Variant]:
        scalars = [Variant(kind) for kind in (NoneType, bool, int, float, str, bytes)]
        if is_key:
            return [*scalars, self._collection(mi.VarTupleType, _ANY, is_key)]
        return [*scalars, self._collection(mi.ListType, _ANY, is_key), self._mapping(_ANY, _ANY)]

    def _collection(self, form: type, item: mi.Type, is_key: bool) -> Variant:
        kind, access = _COLLECTIONS[form]
        return Variant(kind, (Branch(access, self.layout(item, is_key=is_key or access is Access.MEMBERS)),))

    def _mapping(self, key: mi.Type, value: mi.Type) -> Variant:
        keys = Branch(Access.KEYS, self.layout(key, is_key=True))
        return Variant(dict, (keys, Branch(Access.VALUES, self.layout(value))))

    def _record(self, info: RecordInfo) -> Variant:
        is_dict = isinstance(info, mi.TypedDictType)
        is_array = isinstance(info, mi.NamedTupleType) or getattr(info, "array_like", False)
        renamed = evolution_of(class_of(info)).renamed
        access = Access.KEY if is_dict else Access.ATTRIBUTE
        branches = tuple(
            Branch(
                access,
                self.layout(field.type),
                field.name,
                at if is_array else renamed.get(field.name, field.encode_name),
                field.required,
            )
            for at, field in enumerate(info.fields)
        )
        kind = dict if is_dict else class_of(info)
        return Variant(kind, branches, info.cls, getattr(info, "tag", None), info=info)


def _is_mutable(variant: Variant) -> bool:
    kind: Any = variant.kind
    if variant.record is None or issubclass(kind, tuple | dict):
        return kind in (list, dict, set, bytearray)
    if is_model(kind):
        return not kind.model_config.get("frozen")
    options = getattr(kind, "__struct_config__", None) or getattr(kind, "__dataclass_params__", None)
    if options is not None:
        return not (options.frozen and options.eq)
    # attrs replaces `__delattr__` only in frozen classes.
    is_frozen = getattr(kind.__delattr__, "__module__", "").startswith("attr.")
    return not is_frozen or kind.__eq__ is object.__eq__
