"""`Fitting`: converts a stored value so that a program with another type reads the same value, if possible."""

from collections.abc import Container
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache, reduce
from itertools import cycle
from operator import or_
from typing import Annotated, Any, Final
from uuid import UUID

import msgspec
from msgspec.structs import replace

from ..class_names import encoded_as
from .compatibility import SchemaComparison, Use
from .defaults import are_equal
from .models import UNSET_KEY
from .schema import Compound, Field, Kind, Record, Schema, members_of
from .translation import ARRAYS, MAPS, ToStored, array_of, is_default, keys_and_values

_ENCODE: Final = msgspec.msgpack.Encoder().encode
_DECODE: Final = msgspec.msgpack.Decoder().decode
_ITEMS: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_FIELDS: Final = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode

_SCALARS: Final[dict[str, Any]] = {"None": None, "Ext": msgspec.msgpack.Ext, "any": Any, "custom": Any} | {
    each.__name__: each for each in (bool, int, float, str, bytes)
}
"""The Python type for each scalar kind that MessagePack stores directly.

All other types without parameters are stored as text or as a timestamp. A union has at most one of those.
"""

_PARSED: Final[dict[str, Any]] = {
    each.__name__: each for each in (date, datetime, time, timedelta, Decimal, UUID)
}
"""The types that are stored as text or as a timestamp and that msgspec parses itself, by their names."""

_COLLECTIONS: Final = ("list", "set", "tuple", "dict")


@encoded_as("totora.schema.fitting:Unfit")
class Unfit(Exception):
    """Raised if a program with the target type would lose a part of a value, or could not read it.

    path: that part, such as ".order.note".
    """

    def __init__(self, path: str = "") -> None:
        super().__init__()
        self.path = path


class Fitting:
    """Converts encoded values from the schema `source` to the schema `target`.

    A conversion raises Unfit if the target cannot read the value without a loss.

    A field that the target lacks is left out if it has its default. A default that the source leaves out is written,
    because other programs may have another one. Whatever is not of the source type stays as it is.

    is_needed: whether any value may need a conversion.
    """

    def __init__(self, source: Schema, target: Schema) -> None:
        self._source, self._target = source, target
        self._unchanged: Final[dict[tuple[Kind, Kind], bool]] = {}
        self._to_stored: Final = ToStored(source).rewrite
        self.is_needed: Final = not self._stays(source.kind, target.kind)

    def __call__(self, data: bytes) -> bytes:
        return self._fit(self._source.kind, self._target.kind, data)

    def convert(self, source: Kind, target: Kind, data: bytes) -> bytes:
        """Convert an encoded value from `source`, a type within the source schema, to `target`.

        Raises Unfit if the target cannot read the value without a loss.
        """
        return self._fit(source, target, data)

    def keeps(self, source: Kind, target: Kind, data: bytes) -> bool:
        """Whether the type `target` can read this value of the type `source`. A scalar must also need no conversion."""
        try:
            return self._fit(source, target, data) == data or data[0] in ARRAYS or data[0] in MAPS
        except Unfit:
            return False

    # -- types

    def _stays(self, source: Kind, target: Kind) -> bool:
        if (found := self._unchanged.get((source, target))) is None:
            found = self._unchanged[source, target] = self._is_within(source, target, set())
        return found

    def _is_within(self, source: Kind, target: Kind, assumed: set[tuple[int, int]]) -> bool:
        """Whether `target` reads every value of `source` without a conversion.

        assumed: the pairs of records that are being compared already, because a type may contain itself.
        """
        return target == "any" or all(
            any(self._is_member_within(own, other, assumed) for other in members_of(target))
            for own in members_of(source)
        )

    def _is_member_within(self, source: Kind, target: Kind, assumed: set[tuple[int, int]]) -> bool:
        if isinstance(source, int):
            return isinstance(target, int) and self._is_record_within(source, target, assumed)
        if isinstance(target, int):
            return False
        own, other = _compound(source), _compound(target)
        if own.kind != other.kind or len(own.of) != len(other.of):
            return False
        is_limited = not set(other.limits) <= set(own.limits) or not set(own.values) <= set(other.values)
        inner = zip(own.of, other.of, strict=True)
        return not is_limited and all(self._is_within(*pair, assumed) for pair in inner)

    def _is_record_within(self, source: int, target: int, assumed: set[tuple[int, int]]) -> bool:
        own, other = self._source.records[source], self._target.records[target]
        if not _is_same_class(own, other):
            return False
        if (source, target) in assumed:
            return True
        assumed.add((source, target))
        pairs = pairs_of(own, other)
        return not any(each.is_needed_from(None) for each in _unpaired(other, pairs)) and all(
            paired is not None
            and not (own.omits_defaults and field.default)
            and not (field.optional and paired.is_needed_from(field))
            and self._is_within(field.kind, paired.kind, assumed)
            for field, paired in pairs
        )

    # -- values

    def _fit(self, source: Kind, target: Kind, data: bytes) -> bytes:
        if self._stays(source, target) or not data:
            return data
        if data[0] not in ARRAYS and data[0] not in MAPS:
            return _fit_scalar(source, target, data)
        own, other = member_for(self._source, source, data), member_for(self._target, target, data)
        if own is None:
            return data
        if isinstance(own, Record) and isinstance(other, Record):
            return (self._positional if own.in_order else self._named)(own, other, data)
        if isinstance(own, Record) or not isinstance(other, Compound):
            raise Unfit
        return self._collection(own, other, data)

    def _collection(self, own: Compound, other: Compound, data: bytes) -> bytes:
        is_map = data[0] in MAPS
        items = list(map(bytes, keys_and_values(data) if is_map else _ITEMS(data)))
        count = len(items) // 2 if is_map else len(items)
        limits = _limits_of(other)
        is_other_tuple = other.kind == "tuple" and count != len(other.of)
        is_merged = other.kind == "set" != own.kind and len(set(items)) < count
        if (
            is_other_tuple
            or is_merged
            or not limits.get("min_length", 0) <= count <= limits.get("max_length", count)
        ):
            raise Unfit
        items = list(map(self._fit, cycle(own.of or ("any",)), cycle(other.of or ("any",)), items))
        return b"".join((data[: MAPS[data[0]]], *items)) if is_map else array_of(items)

    def _named(self, own: Record, other: Record, data: bytes) -> bytes:
        values = self._fields(own, other, {name: bytes(value) for name, value in _FIELDS(data).items()})
        if UNSET_KEY in values:
            unset = [name for name in _DECODE(values.pop(UNSET_KEY)) if name in values]
            values |= {UNSET_KEY: _ENCODE(unset)} if unset else {}
        return _ENCODE({name: msgspec.Raw(value) for name, value in values.items()})

    def _positional(self, own: Record, other: Record, data: bytes) -> bytes:
        items, start = list(map(bytes, _ITEMS(data))), int(own.tag is not None)
        values = dict(zip((field.name for field in own.fields), items[start:], strict=False))
        rest = items[start + len(own.fields) :]
        return array_of((*items[:start], *self._fields(own, other, values).values(), *rest))

    def _fields(self, own: Record, other: Record, values: dict[str, bytes]) -> dict[str, bytes]:
        pairs = pairs_of(own, other)
        for field, paired in pairs:
            value = values.get(field.name)
            if paired is None:
                if value is not None and not has_default(field, value):
                    raise Unfit(f".{field.attribute}")
                values.pop(field.name, None)
                continue
            if value is None and field.default and (own.omits_defaults or paired.is_needed_from(field)):
                value = self._to_stored(field.kind, field.default)
            try:
                if value is not None:
                    values[field.name] = self._fit(field.kind, paired.kind, value)
                elif paired.is_needed_from(field):
                    raise Unfit
            except Unfit as unfit:
                unfit.path = f".{field.attribute}{unfit.path}"
                raise
        for field in _unpaired(other, pairs):
            if field.is_needed_from(None) and field.name not in values:
                raise Unfit(f".{field.name}")
        return values


def has_default(field: Field, value: bytes) -> bool:
    """Whether an encoded value equals the default of a field.

    0, 0.0 and False count as equal, unless the field's type allows several of them.
    """
    members = members_of(field.kind)
    is_ambiguous = "any" in members or sum(each in members for each in ("bool", "int", "float")) > 1
    return is_default(field, value) or (not is_ambiguous and are_equal(value, field.default))


def has_type(schema: Schema, kind: Kind, data: bytes) -> bool:
    """Whether a stored value has this type. Unlike a decoder, it creates no record, and so runs no code of the user.

    It ignores unknown fields, and takes any text for a class that is stored as text, such as `Path`.
    """
    members = members_of(kind)
    if "any" in members:
        return True
    if data[0] not in ARRAYS and data[0] not in MAPS:
        return any(_is_scalar_of(_compound(each), data) for each in members if not isinstance(each, int))
    member = member_for(schema, kind, data)
    if isinstance(member, Compound):
        return _is_collection_of(schema, member, data)
    is_one_of_several = sum(isinstance(each, int) for each in members) > 1
    return member is not None and _is_record_of(schema, member, data, needs_tag=is_one_of_several)


def _is_scalar_of(kind: Compound, data: bytes) -> bool:
    if kind.kind in _COLLECTIONS:
        return False
    try:
        if kind.kind == "values":
            return _is_one_of(kind, _DECODE(data))
        _decoder_of(kind).decode(data)
    except ValueError:
        return False
    return True


def _is_collection_of(schema: Schema, kind: Compound, data: bytes) -> bool:
    items = _parts_read(schema, kind, data)
    count = len(items) // 2 if kind.kind == "dict" else len(items)
    limits = _limits_of(kind)
    if kind.kind == "tuple" and count != len(kind.of):
        return False
    if not limits.get("min_length", 0) <= count <= limits.get("max_length", count):
        return False
    return all(has_type(schema, *each) for each in zip(cycle(kind.of), items))


def _is_record_of(schema: Schema, record: Record, data: bytes, *, needs_tag: bool) -> bool:
    if record.in_order:
        items = _ITEMS(data)
        names = [field.name for field in record.fields]
        values = dict(zip(names, items[int(record.tag is not None) :], strict=False))
        lacks_tag = record.tag is not None and not items
    else:
        values = _FIELDS(data)
        lacks_tag = record.tag is not None and needs_tag and record.tag_field not in values
    return not lacks_tag and all(
        has_type(schema, field.kind, bytes(values[field.name])) if field.name in values else field.optional
        for field in record.fields
    )


def is_read_alike(schema: Schema, kind: Kind, one: bytes, other: bytes) -> bool:
    """Whether a type reads the same value from two encodings.

    It ignores the fields that it lacks, and fills in constant defaults.
    """
    if one == other or not (one and other):
        return one == other
    if any(each[0] not in ARRAYS and each[0] not in MAPS for each in (one, other)):
        if "float" not in members_of(kind) or "int" in members_of(kind):
            return False
        numbers = _DECODE(one), _DECODE(other)
        return set(map(type, numbers)) == {int, float} and float(numbers[0]) == float(numbers[1])
    member = member_for(schema, kind, one)
    if kind == "any" or member is None or member != member_for(schema, kind, other):
        return False
    header = one[: ARRAYS.get(one[0]) or MAPS[one[0]]]
    if isinstance(member, Compound) and not other.startswith(header):
        # Collections with different headers have different lengths, so the slow comparison of their items is skipped.
        return False
    kinds = [each.kind for each in member.fields] if isinstance(member, Record) else member.of
    first, second = (_parts_read(schema, member, each) for each in (one, other))
    return len(first) == len(second) and all(
        is_read_alike(schema, *each) for each in zip(cycle(kinds or ("any",)), first, second)
    )


def _parts_read(schema: Schema, member: Record | Compound, data: bytes) -> list[bytes]:
    """Return the items of a collection, or the fields of a record.

    A missing field without a constant default is empty.
    """
    if isinstance(member, Compound):
        return list(map(bytes, keys_and_values(data) if data[0] in MAPS else _ITEMS(data)))
    names, start = (each.name for each in member.fields), int(member.tag is not None)
    values = dict(zip(names, _ITEMS(data)[start:], strict=False)) if member.in_order else _FIELDS(data)
    missing = (each for each in member.fields if each.name not in values)
    defaults = {
        each.name: ToStored(schema).rewrite(each.kind, each.default) for each in missing if each.default
    }
    return [bytes(values.get(each.name, defaults.get(each.name, b""))) for each in member.fields]


def without_ignored(schema: Schema, version: int, *, drops_fields: bool = False) -> Schema:
    """Return a schema without the fields that were added after `version`, if programs of that version ignore them.

    A conversion (`Fitting`) with the result as its source does not know these fields, and so leaves their values alone.

    drops_fields: also leave out the added fields of a record that forbids unknown fields. Programs ignore even those
        when they read a snapshot.
    """
    records = (
        record
        if record.is_closed and not drops_fields
        else replace(record, fields=tuple(each for each in record.fields if each.since <= version))
        for record in schema.records
    )
    return Schema(schema.kind, tuple(records))


def shared_part(former: Schema, now: Schema) -> Schema:
    """Return the schema `former` with only the fields that `now` has too.

    A conversion (`Fitting`) with the result as its source leaves the values of the other fields as they are.
    """
    dropped = SchemaComparison(former, now, Use.STATE).dropped
    records = (
        replace(
            record, fields=tuple(each for each in record.fields if each.name not in dropped.get(record, ()))
        )
        for record in former.records
    )
    return Schema(former.kind, tuple(records))


def without_removed(former: Schema, now: Schema, kept: Container[str] = ()) -> Schema:
    """Return the former type without the fields that the new one declares as removed, except for those in `kept`."""
    dropped = SchemaComparison(former, now, Use.STATE).dropped
    records = (
        replace(
            record,
            fields=tuple(
                each
                for each in record.fields
                if each.name in kept or dropped.get(record, {}).get(each.name, True)
            ),
        )
        for record in former.records
    )
    return Schema(former.kind, tuple(records))


def unreadable_additions(schema: Schema, version: int, *, drops_fields: bool = False) -> Fitting | None:
    """Return a `Fitting` that raises Unfit for a value with a later addition that this version cannot decode.

    Returns None if the type allows no such value.
    """
    source, target = without_ignored(schema, version, drops_fields=drops_fields), schema.at(version)
    return Fitting(source, target) if SchemaComparison(source, target, Use.DECODED).conflicts else None


def _compound(kind: str | Compound) -> Compound:
    return Compound(kind) if isinstance(kind, str) else kind


def _is_same_class(one: Record, other: Record) -> bool:
    return (one.in_order, one.tag_field, one.tag) == (other.in_order, other.tag_field, other.tag)


def pairs_of(own: Record, other: Record) -> list[tuple[Field, Field | None]]:
    """Pair each field of the record `own` with the field of `other` that decodes it, or with None if there is none."""
    if own.in_order:
        by_position = dict(enumerate(other.fields))
        return [(field, by_position.get(position)) for position, field in enumerate(own.fields)]
    by_name = {field.name: field for field in other.fields}
    return [(field, by_name.get(field.name)) for field in own.fields]


def _unpaired(other: Record, pairs: list[tuple[Field, Field | None]]) -> list[Field]:
    names = {paired.name for _, paired in pairs if paired is not None}
    return [field for field in other.fields if field.name not in names]


def member_for(schema: Schema, kind: Kind, data: bytes) -> Record | Compound | None:
    """Return the member of a union that reads this array or map."""
    is_map = data[0] in MAPS
    for member in members_of(kind):
        if isinstance(member, int):
            record = schema.records[member]
            if record.in_order != is_map and (record.tag is None or _tag_in(record, data) == record.tag):
                return record
        elif member == "any":
            return Compound("dict" if is_map else "list")
        elif isinstance(member, Compound) and member.kind in (
            ("dict",) if is_map else ("list", "set", "tuple")
        ):
            return member
    return None


def _tag_in(record: Record, data: bytes) -> object:
    tag = next(iter(_ITEMS(data)), None) if record.in_order else _FIELDS(data).get(record.tag_field or "")
    return record.tag if tag is None else _DECODE(tag)


def _fit_scalar(source: Kind, target: Kind, data: bytes) -> bytes:
    """Return an encoded scalar in a form that the target accepts, or raise Unfit.

    A whole float may become an int, because a program that has widened an int to a float writes 1.0 for the 1 that it
    has read.
    """
    if _accepts(target, data, source) or not _accepts(source, data, source):
        return data
    is_whole = type(value := _DECODE(data)) is float and value.is_integer() and abs(value) < 1 << 63
    if is_whole and _accepts(target, whole := _ENCODE(int(value)), source):
        return whole
    raise Unfit


def _accepts(kind: Kind, data: bytes, source: Kind) -> bool:
    """Whether a type accepts an encoded scalar that was written with the type `source`."""
    for member in members_of(kind):
        if isinstance(member, int) or (scalar := _compound(member)).kind in _COLLECTIONS:
            continue
        with suppress(ValueError):
            value = _DECODE(data)
            if scalar.kind in _SCALARS:
                # An integer must decode to an equal value, because a large one is rounded when it is read as a float.
                if _decoder_of(scalar).decode(data) == value or type(value) is not int:
                    return True
            elif scalar.kind == "values":
                if _is_one_of(scalar, value):
                    return True
            elif member in members_of(source) and not isinstance(value, int | float | bytes | None):
                return True
    return False


def _is_one_of(kind: Compound, value: object) -> bool:
    if type(value) is int and (flags := reduce(or_, (each.bits for each in kind.constants), 0)):
        return not value & ~flags
    return isinstance(value, str | int | None) and msgspec.json.encode(value).decode() in kind.values


def _limits_of(kind: Compound) -> dict[str, Any]:
    pairs = (limit.split(" ", 1) for limit in kind.limits)
    return {name: text if name == "pattern" else msgspec.json.decode(text.lower()) for name, text in pairs}


@cache
def _decoder_of(kind: Compound) -> msgspec.msgpack.Decoder[Any]:
    hint = (_SCALARS | _PARSED).get(kind.kind, str)
    return msgspec.msgpack.Decoder(Annotated[hint, msgspec.Meta(**_limits_of(kind))] if kind.limits else hint)
