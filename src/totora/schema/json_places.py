"""`Place`: a position in a type, which writes its values as JSON data, and reshapes such data for MessagePack."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from difflib import get_close_matches
from enum import Enum, auto
from functools import cached_property, partial
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import UNSET
from msgspec import inspect as mi

from ..class_names import encoded_as
from .defaults import default_of, is_constant
from .depth import array_head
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
from .type_info import ModelType, RecordInfo, TextType, class_of, fields_of

_Convert = Callable[[Any], Any]

_PACK: Final = msgspec.msgpack.Encoder().encode
SORTED: Final = msgspec.json.Encoder(order="sorted").encode
_PLAIN: Final = frozenset((str, int, bool, type(None)))
_SETS: Final = (mi.SetType, mi.FrozenSetType)
_BYTES: Final = (mi.BytesType, mi.ByteArrayType, mi.MemoryViewType)
UNTYPED: Final = (mi.AnyType, mi.CustomType, mi.RawType)
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,19}")
_PARSED_TYPES: Final[dict[type, type]] = {
    mi.DateType: date,
    mi.TimeType: time,
    mi.TimeDeltaType: timedelta,
    mi.UUIDType: UUID,
    mi.DecimalType: Decimal,
}
"""The types whose values have several spellings, which `Place.read` leaves as they are."""


class Purpose(Enum):
    EXACT = auto()
    SHOWN = auto()
    COMPARED = auto()


@encoded_as("totora.schema.json_places:Invalid")
class Invalid(Exception):
    def __init__(self, why: str, path: str) -> None:
        self.why, self.path = why, path


def within(step: str, error: ValueError | Invalid) -> Invalid:
    return Invalid(error.why, step + error.path) if isinstance(error, Invalid) else Invalid(str(error), step)


def members_of(info: mi.Type) -> Iterator[mi.Type]:
    """Yield the members of a union without their annotations. Any other type is its only member."""
    if isinstance(info, mi.Metadata | mi.UnionType):
        for inner in info.types if isinstance(info, mi.UnionType) else (info.type,):
            yield from members_of(inner)
    else:
        yield info


def is_array(info: mi.Type) -> bool:
    """Whether this record is stored without the names of its fields."""
    return isinstance(info, mi.NamedTupleType) or getattr(info, "array_like", False)


def in_order_of_definition(info: RecordInfo) -> list[mi.Field]:
    """Return the fields of a record in the order of their definition. msgspec lists those with a default last."""
    order = {name: position for position, name in enumerate(fields_of(class_of(info)))}
    return sorted(info.fields, key=lambda field: order.get(field.name, 0))


class Places:
    """Creates the `Place` for each position in one type. Each record is created once, because it may contain itself."""

    def __init__(self, purpose: Purpose) -> None:
        self.purpose: Final = purpose
        self._records: dict[int, Record] = {}
        self.untyped: Final = Place(self, [mi.AnyType()])

    def of(self, info: mi.Type) -> Place:
        members = list(members_of(info))
        return self.untyped if any(isinstance(each, UNTYPED) for each in members) else Place(self, members)

    def record(self, info: RecordInfo) -> Record:
        if id(info) not in self._records:
            record = self._records[id(info)] = Record(info, self.purpose)
            record.places.update((field.encode_name, self.of(field.type)) for field in info.fields)
        return self._records[id(info)]


class Place:
    """Converts the values at one position in a type, such as a field, to JSON data and back.

    The position may allow several types. msgspec allows one kind of array and one kind of text in a union, and one kind
    of map unless all have tags.
    """

    def __init__(self, places: Places, members: list[mi.Type]) -> None:
        self._purpose = places.purpose
        self.kinds = set(map(type, members))
        self._is_untyped = mi.AnyType in self.kinds
        self._has_bytes = not self.kinds.isdisjoint(_BYTES)
        self.is_set = not self.kinds.isdisjoint(_SETS)
        self._item = self._key = self._value = self if self._is_untyped else None
        self._items: list[Place] | None = None
        self._records: dict[type, Record] = {}
        self.parse_text: Final = next(filter(None, map(_text_parser, members)), None)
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
        self._untyped: Place = self if self._is_untyped else places.untyped
        self._arrays = [each for each in self._records.values() if each.is_array]
        maps = [each for each in self._records.values() if not each.is_array]
        self._names_arrays = not maps and self._key is None
        """Whether records that are stored as arrays are written with the names of their fields."""
        self._objects = self._arrays if self._names_arrays else maps
        self._unchanged = _PLAIN - {int} if self._converts_integers() else _PLAIN

    @property
    def of_keys(self) -> Place:
        return self._key or self._untyped

    @property
    def of_values(self) -> Place:
        return self._value or self._untyped

    def _converts_integers(self) -> bool:
        """Whether an int at this position must be written as a float or a decimal.

        A default such as `price: float = 0` is an int until it has been stored.
        """
        return self.kinds <= {mi.FloatType, mi.DecimalType, mi.NoneType} and self.kinds != {mi.NoneType}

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
        return mi.DecimalType in self.kinds and mi.FloatType not in self.kinds

    def _write_array(self, value: Iterable[Any]) -> list[Any]:
        if self._items is not None:
            return [place.write(item) for place, item in zip(self._items, value, strict=False)]
        items = list(map((self._item or self._untyped).write, value))
        return sorted(items, key=_order) if self.is_set or isinstance(value, set | frozenset) else items

    def _write_map(self, value: Mapping[Any, Any]) -> Any:
        of_keys = self.of_keys
        of_values = self.of_values
        keys, values = list(map(of_keys.write, value)), list(map(of_values.write, value.values()))
        if of_keys._has_integer_keys() and all(type(key) is int and key.bit_length() <= 64 for key in keys):
            return dict(zip(map(str, keys), values, strict=True))
        if all(type(key) is str for key in keys) and not (len(keys) == 1 and keys[0] in MARKS):
            return dict(zip(keys, values, strict=True))
        pairs = list(map(list, zip(keys, values, strict=True)))
        return {PAIRS: sorted(pairs, key=SORTED) if self._purpose is Purpose.COMPARED else pairs}

    def _has_integer_keys(self) -> bool:
        return self.kinds == {mi.IntType}

    def _write_other(self, value: Any) -> Any:
        if isinstance(value, msgspec.Raw):
            return self._untyped.write(msgspec.msgpack.decode(value))
        if (text := as_text(value)) is not value:
            return str(value) if self._purpose is Purpose.SHOWN else text
        if names := fields_of(type(value)):
            found = ((name, getattr(value, name, UNSET)) for name in names)
            return {name: self._untyped.write(each) for name, each in found if each is not UNSET}
        if isinstance(value, Iterable) and not isinstance(value, str):
            return self._write_array(value)
        return write_untyped(value)

    def rewrite(self, data: Any) -> Any:
        """Convert the JSON data of a value to the canonical form in which it is compared (`Purpose.COMPARED`).

        It does not decode the data, so it runs no code of the user that could change it.
        """
        if (record := self.record_of(data)) is not None:
            return record.rewrite(data)
        if type(data) is list:
            items = [self.place_at(index).rewrite(item) for index, item in enumerate(data)]
            return sorted(items, key=_order) if self.is_set else items
        if type(data) is not dict:
            return data if type(data) is str else self.write(self.read(data))
        mark = self._mark_of(data)
        if mark is None:
            return {key: self.of_values.rewrite(value) for key, value in data.items()}
        if mark != PAIRS:
            return data
        pairs = ([self.of_keys.rewrite(key), self.of_values.rewrite(value)] for key, value in data[PAIRS])
        return {PAIRS: sorted(pairs, key=SORTED)}

    # -- reading

    def read(self, data: Any) -> Any:
        """Reshape JSON data so that its MessagePack encoding is that of the value.

        Raises ValueError or Invalid if the data cannot stand for such a value.
        """
        kind: type = type(data)
        if kind is str:
            if self._has_bytes:
                return data.encode()
            return read_time(data) if mi.DateTimeType in self.kinds else data
        if kind is dict:
            return self._read_object(data)
        if kind is list:
            return self._read_array(data)
        if (kind is int and not -(2**63) <= data < 2**64) or kind is Decimal:
            return read_number(data, self.kinds)
        return data

    def _read_object(self, data: dict[str, Any]) -> Any:
        if (record := self.record_of(data)) is not None:
            return record.read(data)
        if (pairs := self.pairs_of(data)) is not None:
            return self._read_pairs(pairs)
        ((mark, inner),) = data.items()
        return read_marked(mark, inner)

    def _mark_of(self, data: dict[str, Any]) -> str | None:
        mark = next(iter(data)) if len(data) == 1 else ""
        return mark if mark in MARKS and not any(mark in each.places for each in self._objects) else None

    def record_of(self, data: Any) -> Record | None:
        """Return the record type that this JSON data stands for, or None if the data is no record."""
        if type(data) is list and self._arrays:
            return _tagged(self._arrays, data[0] if data else UNSET)
        if type(data) is dict and self._objects and self._mark_of(data) is None:
            return _tagged(self._objects, data.get(self._objects[0].tag_field or "", UNSET))
        return None

    def pairs_of(self, data: Any) -> Iterable[Any] | None:
        """Return the key-value pairs of JSON data that stands for a dictionary, or None for other data.

        The caller has checked that it is no record.
        """
        if type(data) is not dict:
            return None
        if (mark := self._mark_of(data)) is not None:
            return _pairs_in(data[mark]) if mark == PAIRS else None
        if self._key is None or not self._key._has_integer_keys():
            return data.items()
        return ((int(key) if _INTEGER.fullmatch(key) else key, data[key]) for key in data)

    def place_at(self, index: int) -> Place:
        """Return the `Place` for the item of an array at this index."""
        places = self._items or ()
        return places[index] if index < len(places) else self._item or self._untyped

    def _read_pairs(self, pairs: Iterable[Any]) -> msgspec.Raw:
        found, items = set[bytes](), bytearray()
        for key, value in pairs:
            try:
                packed = _PACK(self.of_keys.read(key))
                if packed in found:
                    raise ValueError("this key is there twice")
                found.add(packed)
                items += packed + _PACK(self.of_values.read(value))
            except (ValueError, Invalid) as error:
                raise within(f"[{key!r:.40}]", error) from None
        return msgspec.Raw(b"\xdf" + len(found).to_bytes(4) + items)

    def _read_array(self, data: list[Any]) -> Any:
        if (record := self.record_of(data)) is not None:
            return record.read(record.by_name(data))
        # Each item is packed at once, so that the data is not in memory twice.
        items = bytearray(array_head(len(data)))
        for index, item in enumerate(data):
            try:
                items += _PACK(self.place_at(index).read(item))
            except (ValueError, Invalid) as error:
                raise within(f"[{index}]", error) from None
        return msgspec.Raw(items)


def _text_parser(info: mi.Type) -> _Convert | None:
    """Return the parser for a type whose values have several spellings as text, such as a UUID, or else None."""
    if isinstance(info, TextType):
        parse: _Convert = field_type(info.cls, use_enum_values=False).parse
        return lambda text: as_text(parse(text))
    kind = _PARSED_TYPES.get(type(info))
    return None if kind is None else partial(msgspec.convert, type=kind)


def _pairs_in(data: Any) -> list[Any]:
    if type(data) is not list or any(type(pair) is not list or len(pair) != 2 for pair in data):
        raise ValueError(f"{PAIRS} needs an array of [key, value] arrays")
    return data


def _order(item: Any) -> tuple[int, Any]:
    return (0, item) if type(item) in (int, float) else (1, dump(item, SORTED))


def _tagged(records: list[Record], tag: Any) -> Record:
    """Return the member of a union that has this tag."""
    for record in records:
        if len(records) == 1 or (type(tag) is type(record.tag) and tag == record.tag):
            return record
    tags = ", ".join(sorted(SORTED(each.tag).decode() for each in records))
    raise ValueError(f"`{records[0].tag_field}` must be one of {tags}")


class Record:
    """Converts the instances of one class with fields to JSON data and back.

    places: the `Place` of each field, by its name in JSON.
    """

    def __init__(self, info: RecordInfo, purpose: Purpose) -> None:
        self._kind, self._purpose = class_of(info), purpose
        self._fields = in_order_of_definition(info)
        self._is_model, self._is_dictionary = isinstance(info, ModelType), isinstance(info, mi.TypedDictType)
        self.is_array: Final = is_array(info)
        self.tag_field: Final[str | None] = getattr(info, "tag_field", None)
        self.tag: Final = getattr(info, "tag", None)
        self.places: Final[dict[str, Place]] = {}
        added = evolution_of(self._kind).added if purpose is Purpose.COMPARED else {}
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
        self._remove_unused_additions(data)
        if self._is_model and self._purpose is Purpose.EXACT and places.keys() - value.model_fields_set:
            data[UNSET_KEY] = [name for name in places if name not in value.model_fields_set]
        return data if has_names or self._added else list(data.values())

    def rewrite(self, given: dict[str, Any] | list[Any]) -> Any:
        """Convert the exact JSON data of a record to the form in which it is compared, without decoding it."""
        data = {
            name: self.places[name].rewrite(inner) if name in self.places else inner
            for name, inner in self.by_name(given).items()
            if name != UNSET_KEY or not self._is_model
        }
        self._remove_unused_additions(data)
        return data if isinstance(given, dict) or self._added else list(data.values())

    @cached_property
    def defaults(self) -> dict[str, Any]:
        """The constant defaults of the fields that may be left out, as JSON data."""
        fields = (each for each in self._fields if not each.required and is_constant(each.default_factory))
        values = {each.encode_name: _default(each) for each in fields}
        return {
            name: self.places[name].write(value)
            for name, value in values.items()
            if value is not UNSET and value is not msgspec.NODEFAULT
        }

    def _remove_unused_additions(self, data: dict[str, Any]) -> None:
        for field in self._added:
            if field.encode_name in data and self._is_default(field, data[field.encode_name]):
                del data[field.encode_name]

    def _is_default(self, field: mi.Field, data: Any) -> bool:
        return SORTED(self.places[field.encode_name].write(_default(field))) == SORTED(data)

    def read(self, data: dict[str, Any]) -> Any:
        found: dict[str, Any] = {} if self.tag_field is None else {self.tag_field: self.tag}
        for name, inner in data.items():
            try:
                place = self.places.get(name)
                found[name] = self._read_other(name, inner) if place is None else place.read(inner)
            except (ValueError, Invalid) as error:
                raise within(f".{name:.60}", error) from None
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
        """Check that each field that is left out has a constant default, and fill that in if the record is an array.

        A computed default is refused, because it would differ each time that the data is read.
        """
        for field in self._fields:
            if field.encode_name in found:
                continue
            if field.required or not is_constant(field.default_factory):
                raise ValueError(f"the field `{field.encode_name}` of {self._kind.__name__} is missing")
            if self.is_array:
                place = self.places[field.encode_name]
                found[field.encode_name] = place.read(place.write(_default(field)))

    def by_name(self, data: dict[str, Any] | list[Any]) -> dict[str, Any]:
        """Return the fields of a record by their names, whether it is given as a JSON object or as an array."""
        if isinstance(data, dict):
            return data
        names = [*([self.tag_field] if self.tag_field else ()), *(each.encode_name for each in self._fields)]
        if len(data) > len(names):
            raise ValueError(f"{self._kind.__name__} has {len(names)} items, not {len(data)}")
        return dict(zip(names, data, strict=False))


def _default(field: mi.Field) -> Any:
    factory: Any = field.default_factory
    return field.default if factory is msgspec.NODEFAULT else factory()
