"""`exact_test`: recognizes the usual values that would decode unchanged, without decoding them.

The test is a shortcut and never refuses a value. Whatever it does not recognize is decoded and compared. It can also
add up the size of a value, because a second walk would cost as much as the first.
"""

import re
from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache, partial
from inspect import getattr_static
from operator import length_hint
from types import FunctionType, GenericAlias, MemberDescriptorType, NoneType
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import inspect as mi

from .sizes import ENCODED_BYTES_MAX
from .type_info import EnumValueType, ModelType, class_constants, class_of, type_info

LEVELS_MAX: Final = 12
"""The deepest nesting that `exact_test` recognizes. A recognized value therefore needs no check of its depth."""

type Test = Callable[[Any], int]
"""A function that returns the estimated size of an encoded value, or 0 or False if it does not recognize the value.

The size is in bytes, and True counts as 1.
"""

type _Classes = dict[type, Test | None]
"""The exact classes that are accepted at one position in a type, each with a further test or None.

Any other class raises KeyError, which ends the whole test.
"""

type _Measured = frozenset[type]
"""The classes, such as `str`, whose values add their `len` to the estimate of an encoded size."""

_FEW_PAIRS: Final = 6
"""Up to this size, one loop over a dictionary is faster than a `map` for each class and each length."""


def _is_exact_datetime(value: Any) -> bool:
    """Whether a datetime decodes unchanged.

    The encoding of one with a time zone may pass through a float, which has microseconds only within these years.
    """
    return not value.fold and (value.tzinfo is None or (value.tzinfo is UTC and 1800 < value.year < 2200))


_TEXTS: Final = frozenset((str, bytes))
_JSON: Final[tuple[type, ...]] = (NoneType, bool, int, float, str)
_SCALARS: Final[list[tuple[mi.Type, _Classes]]] = [
    *((mi.type_info(kind), dict.fromkeys([kind])) for kind in (*_JSON, bytes, UUID)),
    (mi.DateType(), {date: None}),
    (mi.DateTimeType(), {datetime: _is_exact_datetime}),
    (mi.TimeType(), {time: lambda value: not value.fold and value.tzinfo is None}),
    (mi.TimeDeltaType(), {timedelta: None}),
    (mi.DecimalType(), {Decimal: Decimal.is_finite}),
]
"""The accepted classes for each scalar type. A type with a constraint equals none of these, so it accepts nothing."""

_DISTINCT: Final = (
    mi.NoneType,
    mi.BoolType,
    mi.IntType,
    mi.FloatType,
    mi.StrType,
    mi.StructType,
    mi.ListType,
    mi.DictType,
)
"""The types whose unions `exact_test` accepts, because the encoding tells to which member a value belongs."""

_KEYS: Final = (mi.StrType, mi.IntType, mi.UUIDType, mi.DateType, mi.EnumType, mi.LiteralType)
"""The types that `exact_test` accepts as keys and in sets, because decoding never merges two of their values."""

_ATTRIBUTES: Final = "True", "value.name{}"
_ITEMS: Final = "len(value) == count", "value[key{}]"
_MODEL: Final = "(fields := value.__dict__) is not None", "fields[key{}]"
"""Source templates for the generated checks of records and tuples (`_parts`).

Each pair has the first condition of a check, and the expression that reads a field or item.
"""

_HOOKS: Final = re.compile("__(new|post_init|attrs_attrs|setstate|getattribute|getattr|class)__")
_compile: Final = lru_cache(maxsize=1_024)(compile)


def never(value: Any) -> bool:
    return False


def exact_test(hint: Any, *, needs_size: bool = False) -> Test:
    """Return a quick test for values of a type that decode to the same classes and data, if they can be encoded.

    The test runs no code of the user's records.

    needs_size: without it, the size may lack the lengths of texts, which take as long as the rest of the test.
    """
    try:
        classes = _classes({}, _TEXTS if needs_size else frozenset(), 0, type_info(hint))
    except TypeError, ValueError, NameError, NotImplementedError, RecursionError:
        return never

    def exact_size(value: Any) -> int:
        try:
            test = classes[type(value)]
            return 1 + length_hint(value) if test is None else test(value)
        except KeyError, AttributeError, TypeError, RecursionError:
            return 0

    return exact_size if classes else never


def _classes(
    known: dict[tuple[int, int], _Classes], measured: _Measured, level: int, info: mi.Type
) -> _Classes:
    if (place := (id(info), level)) not in known:
        inner = partial(_classes, known, measured, level + 1)
        known[place] = _accepted(info, inner, measured) if level <= LEVELS_MAX else {}
    return known[place]


def _accepted(info: mi.Type, inner: Callable[[mi.Type], _Classes], measured: _Measured) -> _Classes:
    match info:
        case mi.Metadata():
            return inner(info.type)
        case mi.UnionType(types=members) if (len(members) == 2 and info.includes_none) or all(
            isinstance(each, _DISTINCT) for each in members
        ):
            return {kind: test for each in members for kind, test in inner(each).items()}
        case mi.LiteralType(values=allowed):
            return {kind: {each for each in allowed if type(each) is kind}.__contains__ for kind in _JSON}
        case EnumValueType():
            found = [each.value for each in _members(info.cls).values() if each.value is each._value_]
            return _accepted(mi.LiteralType(tuple(found)), inner, measured)
        case mi.EnumType():
            by_id = _members(info.cls)
            return {info.cls: lambda value: id(value) in by_id}
        case mi.CollectionType(item_type=item, min_length=None, max_length=None):
            kinds: dict[type, type] = {mi.ListType: list, mi.VarTupleType: tuple}
            kinds |= {mi.SetType: set, mi.FrozenSetType: frozenset} if isinstance(item, _KEYS) else {}
            return {kinds[type(info)]: _each(measured, inner(item))} if type(info) in kinds else {}
        case mi.DictType(min_length=None, max_length=None) if isinstance(info.key_type, _KEYS):
            return {dict: _each_pair(measured, inner(info.key_type), inner(info.value_type))}
        case mi.DictType(key_type=mi.AnyType(), min_length=None, max_length=None):
            return {dict: _each_pair(measured, {str: None}, inner(info.value_type))}
        case mi.AnyType():
            items = inner(info)
            return {
                **dict.fromkeys(_JSON),
                list: _each(measured, items),
                dict: _each_pair(measured, {str: None}, items),
            }
        case mi.TupleType():
            return {tuple: _parts(measured, _ITEMS, dict(enumerate(map(inner, info.item_types))))}
        case mi.StructType() | mi.DataclassType() if _is_only_data(info):
            form = _MODEL if isinstance(info, ModelType) else _ATTRIBUTES
            # An object that has its own value for a constant of its class needs the full check.
            if constants := tuple(sorted(class_constants(class_of(info)))):
                form = f"value.__dict__.keys().isdisjoint({constants!r})", form[1]
            return {
                class_of(info): _parts(measured, form, {each.name: inner(each.type) for each in info.fields})
            }
        case _:
            return next((classes for scalar, classes in _SCALARS if scalar == info), {})


def _members(kind: Any) -> dict[int, Any]:
    """Return the members of an enum that are encoded and decoded to themselves, by their `id`.

    An enum can redefine its values, its lookup and its `==`.
    """
    with suppress(Exception):
        hint: Any = GenericAlias(list, kind)
        read = msgspec.msgpack.decode(msgspec.msgpack.encode(members := list(kind)), type=hint)
        return {id(one): one for one, back in zip(members, read, strict=True) if one is back and one == back}
    return {}


def _each(measured: _Measured, classes: _Classes) -> Test:
    def test_each(items: Collection[Any]) -> int:
        size_bytes = 1
        for item in items:
            if (test := classes[kind := type(item)]) is None:
                size_bytes += 1 + len(item) if kind in measured else 1
            # The size limit ends this check early for a value that refers to the same lists many times.
            elif size_bytes <= ENCODED_BYTES_MAX and (item_bytes := test(item)):
                size_bytes += item_bytes
            else:
                return 0
        return size_bytes

    kinds = frozenset(classes)
    if any(classes.values()):
        return test_each
    if kinds.isdisjoint(measured):
        return lambda items: kinds.issuperset(map(type, items)) and 1 + len(items)
    length: Callable[[Any], int] = len if kinds <= measured else length_hint
    return lambda items: kinds.issuperset(map(type, items)) and sum(map(length, items), 1 + len(items))


def _each_pair(measured: _Measured, key_classes: _Classes, value_classes: _Classes) -> Test:
    test_keys, test_values = _each(measured, key_classes), _each(measured, value_classes)

    def test_pairs(pairs: dict[Any, Any]) -> int:
        keys_bytes = test_keys(pairs)
        values_bytes = keys_bytes and test_values(pairs.values())
        return values_bytes and keys_bytes + values_bytes

    def test_with_text_keys(pairs: dict[Any, Any]) -> int:
        if len(pairs) > _FEW_PAIRS:
            return test_pairs(pairs)
        size_bytes = 2 + 2 * len(pairs)
        for key, value in pairs.items():
            if type(key) is not str:
                return 0
            size_bytes += len(key)
            if (test := value_classes[kind := type(value)]) is None:
                size_bytes += len(value) if kind in measured else 0
            elif size_bytes <= ENCODED_BYTES_MAX and (value_bytes := test(value)):
                size_bytes += value_bytes
            else:
                return 0
        return size_bytes

    return test_with_text_keys if key_classes == {str: None} else test_pairs


def _parts(measured: _Measured, form: tuple[str, str], parts: dict[Any, _Classes]) -> Test:
    """Generate a function that checks the classes of a value's fields or items, and estimates its encoded size.

    It is one expression, because a loop is no faster than decoding.

    Its source has only text of this module, quoted names and positions. The names of fields are filled in after the
    compilation.
    """
    conditions, sizes = [form[0]], ["1"]
    scope = dict[str, Any](__name__=__name__, count=len(parts), length_hint=length_hint)
    for at, (key, classes) in enumerate(parts.items()):
        part, (kind, test) = form[1].format(at), next(iter(classes.items()), (None, None))
        scope |= {f"key{at}": key, f"classes{at}": classes, f"kind{at}": kind, f"test{at}": test}
        if len(classes) > 1:
            size = f"test({part}) if (test := classes{at}[type({part})]) else 1 + length_hint({part})"
            conditions.append(f"(size{at} := {size})")
            sizes.append(f"size{at}")
        elif test is not None:
            conditions.append(f"type({part}) is kind{at} and (size{at} := test{at}({part}))")
            sizes.append(f"size{at}")
        else:
            conditions.append(f"type({part}) is kind{at}")
            sizes.append(f"1 + len({part})" if kind in measured else "1")
    source = f"lambda value: {' and '.join(conditions)} and {' + '.join(sizes)}"
    code = _compile(source, __file__, "eval").co_consts[0]
    names = {f"name{at}": key for at, key in enumerate(parts)}
    return FunctionType(
        code.replace(co_names=tuple(map(names.get, code.co_names, code.co_names, strict=False))), scope
    )


def _is_only_data(info: mi.StructType | mi.DataclassType) -> bool:
    """Whether decoding only sets the fields of this record, and reading them only returns them."""
    kind: Any = class_of(info)
    for base in set(kind.__mro__).difference(msgspec.Struct.__mro__):
        is_base_model = (base.__module__, base.__name__) == ("pydantic.main", "BaseModel")
        if not is_base_model and any(map(_HOOKS.fullmatch, vars(base))):
            return False
    for field in info.fields:
        member = getattr_static(kind, field.name, msgspec.NODEFAULT)
        is_default = member is field.default and not hasattr(member, "__get__")
        is_plain = member is msgspec.NODEFAULT or is_default or type(member) is MemberDescriptorType
        if not is_plain or field.name.startswith("_"):
            return False
    return not (isinstance(info, mi.StructType) and kind.__struct_config__.omit_defaults)
