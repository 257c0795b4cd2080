"""`JsonForm`: converts the values of one type to JSON and back, without loss.

Records are objects, collections are arrays, and times, UUIDs and decimals are text. What JSON lacks is an object with one key
that begins with `$`, see `json_scalars`.

Reading only reshapes the data into its MessagePack form. The usual decoder then checks it, so that a type means here what it
means in the log. Decoding may run code of the user, and joins equal keys. So the value is then written again, and must mean what
was given.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from difflib import get_close_matches
from enum import Enum, auto
from functools import cached_property, partial
from hashlib import blake2b
from typing import Any, Final, TypeAlias
from uuid import UUID

import msgspec
from msgspec import UNSET
from msgspec import inspect as mi

from .decoding import checking_decoder_of, decoder_of, validating_decoder_of
from .defaults import default_of, is_constant
from .evolution import evolution_of
from .field_types import as_text, field_type
from .json_scalars import (
    MARKS,
    PAIRS,
    TEXT_TYPES,
    dump,
    read_marked,
    read_number,
    read_time,
    write_bytes,
    write_float,
    write_untyped,
)
from .models import UNSET_KEY, first_names
from .type_info import ModelType, RecordInfo, TextType, class_of, fields_of, type_info, walk

_Convert: TypeAlias = Callable[[Any], Any]

_PACK: Final = msgspec.msgpack.Encoder().encode
_SORTED: Final = msgspec.json.Encoder(order="sorted").encode
_PLAIN: Final = frozenset((str, int, bool, type(None)))
_SETS: Final = (mi.SetType, mi.FrozenSetType)
_BYTES: Final = (mi.BytesType, mi.ByteArrayType, mi.MemoryViewType)
_UNTYPED: Final = (mi.AnyType, mi.CustomType, mi.RawType)
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,19}")
_FORMATTED_TYPES: Final[dict[type, type]] = {
    mi.DateType: date,
    mi.TimeType: time,
    mi.TimeDeltaType: timedelta,
    mi.UUIDType: UUID,
    mi.DecimalType: Decimal,
}
"""The types whose values have several spellings, which `_Place.read` leaves as they are."""


class _Purpose(Enum):
    EXACT = auto()
    SHOWN = auto()
    COMPARED = auto()


class JsonForm:
    """The JSON form of the values of one type. Raises TypeError or NameError if msgspec does not support the type.

    `Any` and classes that msgspec does not know are written by the classes of their values.
    """

    def __init__(self, hint: Any) -> None:
        self._hint, self._info = hint, type_info(hint)
        self._exact, self._shown, self._compared = (_Places(each).of(self._info) for each in _Purpose)
        self._is_compared_exactly: Final = not any(map(_is_compared_differently, walk(self._info)))

    def to_json(self, value: Any) -> Any:
        """The value as dictionaries, lists and scalars that JSON can represent. Sets are sorted."""
        return self._exact.write(value)

    def shown(self, value: Any) -> Any:
        """Like `to_json`, only to be read: secrets of pydantic are masked, and its models lack the list of unset fields."""
        return self._shown.write(value)

    def compared(self, value: Any, exact: Any = UNSET) -> bytes:
        """Bytes that are equal if two values have the same data, in every process and for every order of sets and keys.

        exact: the result of `to_json`, if the caller has it.
        """
        return _SORTED(
            exact if self._is_compared_exactly and exact is not UNSET else self._compared.write(value)
        )

    def digest(self, value: Any, exact: Any = UNSET) -> str:
        """A short hash of `compared`. It stays the same when a later version of the program adds a field."""
        return blake2b(self.compared(value, exact), digest_size=8).hexdigest()

    def from_json(self, data: Any, *, validate: bool = False) -> Any:
        """The value for the result of `to_json` or `json_scalars.parse`. Raises ValueError, which names the place.

        validate: refuse pydantic models that their validators refuse or change. Stored models have passed them before.
        """
        value = _checked(self._validating if validate else self._decode, self.packed(data))
        self.require_same(data, self.to_json(value))
        return value

    def packed(self, data: Any) -> bytes:
        """The first step of `from_json`, which gives MessagePack."""
        return bytes(_checked(lambda each: _PACK(self._exact.read(each)), data))

    def unpacked(self, packed: bytes) -> Any:
        """The second step."""
        return _checked(self._decode, packed)

    def require_same(self, data: Any, written: Any) -> None:
        """The last step: raise ValueError if decoding has changed the data. written: `to_json` of the decoded value."""
        _checked(partial(self._exact.require_same, data), written)

    def takes_numbers(self, *, are_integers: bool) -> bool:
        """Whether the type allows numbers with a fraction, or else integers."""
        kinds = (*_UNTYPED, mi.FloatType, mi.IntType) if are_integers else (*_UNTYPED, mi.FloatType)
        return any(isinstance(each, kinds) for each in members_of(self._info))

    def check_models(self, packed: bytes) -> None:
        """Raise ValueError if the validators of a pydantic model in the result of `packed` refuse it."""
        _checked(self._checking, packed)

    @cached_property
    def _checking(self) -> _Convert:
        return checking_decoder_of(self._hint)

    @cached_property
    def _decode(self) -> _Convert:
        return decoder_of(self._hint)

    @cached_property
    def _validating(self) -> _Convert:
        return validating_decoder_of(self._hint)


def _checked(convert: _Convert, data: Any) -> Any:
    try:
        return convert(data)
    except _Invalid as error:
        raise ValueError(f"{error.why} - at `${error.path}`" if error.path else error.why) from None
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    except (MemoryError, ValueError):
        raise
    except Exception as error:  # `__post_init__` may raise anything.
        raise ValueError(f"{type(error).__name__}: {error}") from error


def _is_compared_differently(info: mi.Type) -> bool:
    if isinstance(info, mi.DictType):
        return not isinstance(info.key_type, mi.StrType | mi.IntType)
    return isinstance(info, (ModelType, *_UNTYPED)) or (
        isinstance(info, RecordInfo) and bool(evolution_of(class_of(info)).added)
    )


class _Invalid(Exception):
    def __init__(self, why: str, path: str) -> None:
        self.why, self.path = why, path


def _within(step: str, error: ValueError | _Invalid) -> _Invalid:
    return (
        _Invalid(error.why, step + error.path) if isinstance(error, _Invalid) else _Invalid(str(error), step)
    )


def members_of(info: mi.Type) -> Iterator[mi.Type]:
    """The members of a union without their annotations. Any other type is its only member."""
    if isinstance(info, mi.Metadata | mi.UnionType):
        for inner in info.types if isinstance(info, mi.UnionType) else (info.type,):
            yield from members_of(inner)
    else:
        yield info


def is_array(info: mi.Type) -> bool:
    """Whether this record is stored without the names of its fields."""
    return isinstance(info, mi.NamedTupleType) or getattr(info, "array_like", False)


def in_order_of_definition(info: RecordInfo) -> list[mi.Field]:
    """The fields of a record. msgspec lists those with a default last."""
    order = {name: position for position, name in enumerate(fields_of(class_of(info)))}
    return sorted(info.fields, key=lambda field: order.get(field.name, 0))


class _Places:
    """The places of one type. Each record is there once, because it may contain itself."""

    def __init__(self, purpose: _Purpose) -> None:
        self.purpose: Final = purpose
        self._records: dict[int, _Record] = {}
        self.untyped: Final = _Place(self, [mi.AnyType()])

    def of(self, info: mi.Type) -> _Place:
        members = list(members_of(info))
        return self.untyped if any(isinstance(each, _UNTYPED) for each in members) else _Place(self, members)

    def record(self, info: RecordInfo) -> _Record:
        if id(info) not in self._records:
            record = self._records[id(info)] = _Record(info, self.purpose)
            record.places.update((field.encode_name, self.of(field.type)) for field in info.fields)
        return self._records[id(info)]


class _Place:
    """A place in a value, with the types that it allows. msgspec allows one kind of array and one kind of text in a union, and
    one kind of map unless all have tags.
    """

    def __init__(self, places: _Places, members: list[mi.Type]) -> None:
        self._purpose = places.purpose
        self._kinds = set(map(type, members))
        self._is_untyped = mi.AnyType in self._kinds
        self._has_bytes = not self._kinds.isdisjoint(_BYTES)
        self._is_set = not self._kinds.isdisjoint(_SETS)
        self._item = self._key = self._value = self if self._is_untyped else None
        self._items: list[_Place] | None = None
        self._records: dict[type, _Record] = {}
        self._parse_text = next(filter(None, map(_text_parser, members)), None)
        for info in members:
            if isinstance(info, RecordInfo):
                self._records[dict if isinstance(info, mi.TypedDictType) else class_of(info)] = places.record(
                    info
                )
            elif isinstance(info, mi.DictType):
                self._key, self._value = places.of(info.key_type), places.of(info.value_type)
            elif isinstance(info, mi.TupleType):
                self._items = list(map(places.of, info.item_types))
            elif isinstance(info, mi.CollectionType):
                self._item = places.of(info.item_type)
        self._untyped = self if self._is_untyped else places.untyped
        self._arrays = [each for each in self._records.values() if each.is_array]
        maps = [each for each in self._records.values() if not each.is_array]
        self._names_arrays = not maps and self._key is None
        """Whether records that are stored as arrays are written with the names of their fields."""
        self._objects = self._arrays if self._names_arrays else maps
        self._unchanged = _PLAIN - {int} if self._converts_integers() else _PLAIN

    def _converts_integers(self) -> bool:
        """A default such as `price: float = 0` is an int until it has been stored."""
        return self._kinds <= {mi.FloatType, mi.DecimalType, mi.NoneType} and self._kinds != {mi.NoneType}

    # -- writing

    def write(self, value: Any) -> Any:
        kind: type = type(value)
        if kind in self._unchanged:
            return value
        if (record := self._records.get(kind)) is not None:
            return record.write(value, has_names=self._names_arrays or not record.is_array)
        if isinstance(value, Enum):
            return self.write(value.value)
        if isinstance(value, int | float):
            return (
                str(Decimal(value) if type(value) is int else value)
                if self._takes_decimals()
                else write_float(value)
            )
        if isinstance(value, bytes | bytearray | memoryview):
            return write_bytes(bytes(value), may_be_text=self._has_bytes)
        if isinstance(value, TEXT_TYPES) and not self._is_untyped:
            return msgspec.to_builtins(value)
        if isinstance(value, Mapping):
            return self._write_map(value)
        if isinstance(value, list | tuple | set | frozenset):
            return self._write_array(value)
        return self._write_other(value)

    def _takes_decimals(self) -> bool:
        return mi.DecimalType in self._kinds and mi.FloatType not in self._kinds

    def _write_array(self, value: Iterable[Any]) -> list[Any]:
        if self._items is not None:
            return [place.write(item) for place, item in zip(self._items, value, strict=False)]
        items = list(map((self._item or self._untyped).write, value))
        return sorted(items, key=_order) if self._is_set or isinstance(value, set | frozenset) else items

    def _write_map(self, value: Mapping[Any, Any]) -> Any:
        of_keys, of_values = self._key or self._untyped, self._value or self._untyped
        keys, values = list(map(of_keys.write, value)), list(map(of_values.write, value.values()))
        if of_keys._has_integer_keys() and all(type(key) is int and key.bit_length() <= 64 for key in keys):
            return dict(zip(map(str, keys), values, strict=True))
        if all(type(key) is str for key in keys) and not (len(keys) == 1 and keys[0] in MARKS):
            return dict(zip(keys, values, strict=True))
        pairs = list(map(list, zip(keys, values, strict=True)))
        return {PAIRS: sorted(pairs, key=_SORTED) if self._purpose is _Purpose.COMPARED else pairs}

    def _has_integer_keys(self) -> bool:
        return self._kinds == {mi.IntType}

    def _write_other(self, value: Any) -> Any:
        if isinstance(value, msgspec.Raw):
            return self._untyped.write(msgspec.msgpack.decode(value))
        if (text := as_text(value)) is not value:
            return str(value) if self._purpose is _Purpose.SHOWN else text
        if names := fields_of(type(value)):
            found = ((name, getattr(value, name, UNSET)) for name in names)
            return {name: self._untyped.write(each) for name, each in found if each is not UNSET}
        if isinstance(value, Iterable) and not isinstance(value, str):
            return self._write_array(value)
        return write_untyped(value)

    # -- reading

    def read(self, data: Any) -> Any:
        """The data in a form whose MessagePack encoding is that of the value. Raises ValueError, _Invalid."""
        kind: type = type(data)
        if kind is str:
            if self._has_bytes:
                return data.encode()
            return read_time(data) if mi.DateTimeType in self._kinds else data
        if kind is dict:
            return self._read_object(data)
        if kind is list:
            return self._read_array(data)
        if (kind is int and not -(2**63) <= data < 2**64) or kind is Decimal:
            return read_number(data, self._kinds)
        return data

    def _read_object(self, data: dict[str, Any]) -> Any:
        if (record := self._record_of(data)) is not None:
            return record.read(data)
        if (pairs := self._pairs_of(data)) is not None:
            return self._read_pairs(pairs)
        ((mark, inner),) = data.items()
        return read_marked(mark, inner)

    def _mark_of(self, data: dict[str, Any]) -> str | None:
        mark = next(iter(data)) if len(data) == 1 else ""
        return mark if mark in MARKS and not any(mark in each.places for each in self._objects) else None

    def _record_of(self, data: Any) -> _Record | None:
        """None: the data is no record."""
        if type(data) is list and self._arrays:
            return _tagged(self._arrays, data[0] if data else UNSET)
        if type(data) is dict and self._objects and self._mark_of(data) is None:
            return _tagged(self._objects, data.get(self._objects[0].tag_field or "", UNSET))
        return None

    def _pairs_of(self, data: Any) -> Iterable[Any] | None:
        """The keys and values of data that is no record; None: it is no dictionary."""
        if type(data) is not dict:
            return None
        if (mark := self._mark_of(data)) is not None:
            return _pairs_in(data[mark]) if mark == PAIRS else None
        if self._key is None or not self._key._has_integer_keys():
            return data.items()
        return ((int(key) if _INTEGER.fullmatch(key) else key, data[key]) for key in data)

    def _place_at(self, index: int) -> _Place:
        """That of an item of an array."""
        places = self._items or ()
        return places[index] if index < len(places) else self._item or self._untyped

    def _read_pairs(self, pairs: Iterable[Any]) -> msgspec.Raw:
        found, items = set[bytes](), bytearray()
        for key, value in pairs:
            try:
                packed = _PACK((self._key or self._untyped).read(key))
                if packed in found:
                    raise ValueError("this key is there twice")
                found.add(packed)
                items += packed + _PACK((self._value or self._untyped).read(value))
            except (ValueError, _Invalid) as error:
                raise _within(f"[{key!r:.40}]", error) from None
        return msgspec.Raw(b"\xdf" + len(found).to_bytes(4) + items)

    def _read_array(self, data: list[Any]) -> Any:
        if (record := self._record_of(data)) is not None:
            return record.read(record.by_name(data))
        # Each item is packed at once, so that the data is not in memory twice.
        items = bytearray(_array_head(len(data)))
        for index, item in enumerate(data):
            try:
                items += _PACK(self._place_at(index).read(item))
            except (ValueError, _Invalid) as error:
                raise _within(f"[{index}]", error) from None
        return msgspec.Raw(items)

    # -- comparing

    def require_same(self, given: Any, written: Any) -> None:
        """Raises ValueError, _Invalid unless both mean the same. A field that is not given may have any value."""
        if given == written:
            return
        for step, place, given_part, written_part in self._parts(given, written):
            try:
                place.require_same(given_part, written_part)
            except (ValueError, _Invalid) as error:
                raise _within(step, error) from None

    def _parts(self, given: Any, written: Any) -> Iterator[_Part]:
        """The parts that must be the same. Raises ValueError if the two differ apart from those."""
        record = self._record_of(given)
        if record is not self._record_of(written):
            raise _changed(written)
        if record is not None:
            yield from record.parts(given, written)
        elif type(given) is list and type(written) is list:
            yield from self._parts_of_arrays(given, written)
        elif (pairs := self._pairs_of(given)) is not None:
            yield from self._parts_of_maps(list(pairs), written)
        elif self._scalar(given) != self._scalar(written):
            raise _changed(written)

    def _parts_of_arrays(self, given: list[Any], written: list[Any]) -> Iterator[_Part]:
        if self._is_set:
            if not self._place_at(0)._are_same_members(given, written):
                raise _changed(written)
            return
        if len(given) != len(written):
            raise _changed(written)
        for index, item in enumerate(given):
            yield f"[{index}]", self._place_at(index), item, written[index]

    def _parts_of_maps(self, given: list[Any], written: Any) -> Iterator[_Part]:
        found = self._pairs_of(written)
        if found is None:
            raise _changed(written)
        pairs = list(found)
        if len(pairs) != len(given):
            raise ValueError(f"{_changed(written)}, and no equal keys")
        for (key, value), (written_key, written_value) in zip(given, pairs, strict=True):
            step = f"[{key!r:.40}]"
            yield step, self._key or self._untyped, key, written_key
            yield step, self._value or self._untyped, value, written_value

    def _are_same_members(self, given: list[Any], written: list[Any]) -> bool:
        """For the members of a set, which have this place. They may be given in any order, and twice."""
        positions: dict[Hashable, list[int]] = {}
        for position, member in enumerate(written):
            positions.setdefault(self.summary(member), []).append(position)
        found: set[int] = set()
        for member in given:
            candidates = positions.get(self.summary(member), ())
            same = [each for each in candidates if self._is_same(member, written[each])]
            if not same:
                return False
            found.update(same)
        return len(found) == len(written)

    def _is_same(self, given: Any, written: Any) -> bool:
        try:
            self.require_same(given, written)
        except (ValueError, _Invalid):
            return False
        return True

    def summary(self, data: Any) -> Hashable:
        """It is equal for members of a set that are the same, so that not all pairs of them must be compared."""
        if (record := self._record_of(data)) is not None:
            return record.summary(data)
        if type(data) is not list:
            scalar: Hashable = self._scalar(data)
            return scalar
        items = (self._place_at(index).summary(item) for index, item in enumerate(data))
        return frozenset(items) if self._is_set else tuple(items)

    def _scalar(self, data: Any) -> Any:
        """A single value, whichever spelling it has."""
        value = self.read(data)
        if type(value) is int and mi.FloatType in self._kinds and mi.IntType not in self._kinds:
            value = float(value)
        if self._parse_text is not None:
            with suppress(ValueError):  # It belongs to another member of the union.
                value = self._parse_text(value)
        is_nan = value.is_nan() if isinstance(value, Decimal) else value != value
        return ("NaN", str(value)) if is_nan else value


_Part: TypeAlias = tuple[str, _Place, Any, Any]
"""The step to a part of a value, its place, and how it was given and written."""


def _text_parser(info: mi.Type) -> _Convert | None:
    """None: the type has no values with several spellings as text."""
    if isinstance(info, TextType):
        parse: _Convert = field_type(info.cls, use_enum_values=False).parse
        return lambda text: as_text(parse(text))
    kind = _FORMATTED_TYPES.get(type(info))
    return None if kind is None else partial(msgspec.convert, type=kind)


def _changed(written: Any) -> ValueError:
    return ValueError(f"its type would change it to {dump(written).decode():.60}: give a value that it keeps")


def _pairs_in(data: Any) -> list[Any]:
    if type(data) is not list or any(type(pair) is not list or len(pair) != 2 for pair in data):
        raise ValueError(f"{PAIRS} needs an array of [key, value] arrays")
    return data


def _array_head(count: int) -> bytes:
    if count < 16:
        return bytes([0x90 + count])
    return b"\xdc" + count.to_bytes(2) if count < 1 << 16 else b"\xdd" + count.to_bytes(4)


def _order(item: Any) -> tuple[int, Any]:
    return (0, item) if type(item) in (int, float) else (1, dump(item, _SORTED))


def _tagged(records: list[_Record], tag: Any) -> _Record:
    """The member of a union that has this tag."""
    for record in records:
        if len(records) == 1 or (type(tag) is type(record.tag) and tag == record.tag):
            return record
    tags = ", ".join(sorted(_SORTED(each.tag).decode() for each in records))
    raise ValueError(f"`{records[0].tag_field}` must be one of {tags}")


class _Record:
    """A class with fields. places: those of its fields, by their names in JSON."""

    def __init__(self, info: RecordInfo, purpose: _Purpose) -> None:
        self._kind, self._purpose = class_of(info), purpose
        self._fields = in_order_of_definition(info)
        self._is_model, self._is_dictionary = isinstance(info, ModelType), isinstance(info, mi.TypedDictType)
        self.is_array: Final = is_array(info)
        self.tag_field: Final[str | None] = getattr(info, "tag_field", None)
        self.tag: Final = getattr(info, "tag", None)
        self.places: Final[dict[str, _Place]] = {}
        added = evolution_of(self._kind).added if purpose is _Purpose.COMPARED else {}
        self._added = [each for each in self._fields if each.name in added and default_of(each)]

    def write(self, value: Any, *, has_names: bool) -> Any:
        data: dict[str, Any] = {} if self.tag_field is None else {self.tag_field: self.tag}
        places = self.places
        # Reading a deprecated field of a model as an attribute would give a warning.
        fields: Any = vars(value) if self._is_model else value
        get = dict.get if self._is_dictionary or self._is_model else getattr
        for field in self._fields:
            if (inner := get(fields, field.name, UNSET)) is not UNSET:
                data[field.encode_name] = places[field.encode_name].write(inner)
        for field in self._added:
            if field.encode_name in data and self._is_default(field, data[field.encode_name]):
                del data[field.encode_name]
        if self._is_model and self._purpose is _Purpose.EXACT and places.keys() - value.model_fields_set:
            data[UNSET_KEY] = [name for name in places if name not in value.model_fields_set]
        return data if has_names or self._added else list(data.values())

    def _is_default(self, field: mi.Field, data: Any) -> bool:
        return _SORTED(self.places[field.encode_name].write(_default(field))) == _SORTED(data)

    def read(self, data: dict[str, Any]) -> Any:
        found: dict[str, Any] = {} if self.tag_field is None else {self.tag_field: self.tag}
        for name, inner in data.items():
            try:
                place = self.places.get(name)
                found[name] = self._read_other(name, inner) if place is None else place.read(inner)
            except (ValueError, _Invalid) as error:
                raise _within(f".{name:.60}", error) from None
        if not self.places.keys() <= found.keys():
            self._complete(found)
        if not self.is_array:
            return found
        names = [field.encode_name for field in self._fields]
        return [
            found[name] for name in ([self.tag_field, *names] if self.tag_field else names) if name in found
        ]

    def _read_other(self, name: str, data: Any) -> Any:
        if name == self.tag_field:
            return data
        if name == UNSET_KEY and self._is_model:
            names = first_names(self._kind)
            if type(data) is not list or not all(type(each) is str and each in names for each in data):
                raise ValueError(f"expected an array of fields of {self._kind.__name__}")
            return [names[each] for each in data]
        close = get_close_matches(name[:60], self.places, 1)
        raise ValueError(
            f"{self._kind.__name__} has no such field" + (f" (did you mean `{close[0]}`?)" if close else "")
        )

    def _complete(self, found: dict[str, Any]) -> None:
        """Check the fields that are left out. A computed default would differ each time that the data is read."""
        for field in self._fields:
            if field.encode_name in found:
                continue
            if field.required or not is_constant(field.default_factory):
                raise ValueError(f"the field `{field.encode_name}` of {self._kind.__name__} is missing")
            if self.is_array:
                place = self.places[field.encode_name]
                found[field.encode_name] = place.read(place.write(_default(field)))

    def by_name(self, data: dict[str, Any] | list[Any]) -> dict[str, Any]:
        """The fields in either form of the record."""
        if isinstance(data, dict):
            return data
        names = [*([self.tag_field] if self.tag_field else ()), *(each.encode_name for each in self._fields)]
        if len(data) > len(names):
            raise ValueError(f"{self._kind.__name__} has {len(names)} items, not {len(data)}")
        return dict(zip(names, data, strict=False))

    def parts(self, given: Any, written: Any) -> Iterator[_Part]:
        """The fields that are given. Raises ValueError if one is lost."""
        written_fields = self.by_name(written)
        for name, inner in self.by_name(given).items():
            if name not in self.places:  # The tag, or the list of unset fields.
                continue
            if name not in written_fields:
                raise _changed(written)
            yield f".{name:.60}", self.places[name], inner, written_fields[name]

    def summary(self, data: Any) -> Hashable:
        """Of the required fields, because the others may be left out."""
        fields = self.by_name(data)
        names = (each.encode_name for each in self._fields if each.required)
        return tuple(self.places[name].summary(fields.get(name)) for name in names)


def _default(field: mi.Field) -> Any:
    factory: Any = field.default_factory
    return field.default if factory is msgspec.NODEFAULT else factory()
