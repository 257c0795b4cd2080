"""Turns the values of fields into bytes with the same order. No result is the beginning of another, so they can be joined."""

import math
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from enum import Enum
from itertools import repeat
from operator import add, attrgetter
from typing import Any, Final, NamedTuple
from uuid import UUID

from msgspec import UNSET
from msgspec import inspect as mi

type Pack = Callable[[Any], bytes]

NONE: Final = b"\0"
"""The encoding of None and NaN in an index. It sorts before all other values."""
SOME: Final = b"\1"
"""The first byte of every value in an index other than None and NaN."""
END: Final = b"\xff"
"""A suffix that turns the start of an index's sort key into an upper bound for all sort keys with that start."""

TEXT_END: Final = b"\0\0"

_ZERO: Final = 1 << 64
"""The offset that makes each stored integer, which has at most 64 bits, positive for its encoding in an index."""
_SOME_INTEGER: Final = 1 << 72
_SOME_UUID: Final = 1 << 128
_SIGN: Final = 1 << 63
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_TICK: Final = timedelta(microseconds=1)
_FLOAT_BYTES: Final = struct.Struct(">d").pack


def _integer(value: int | None) -> bytes:
    return NONE if value is None else (_SOME_INTEGER + _ZERO + value).to_bytes(10)


def _text(value: str | None) -> bytes:
    if value is None:
        return NONE
    return b"\1%b\0\0" % value.encode("utf-8", "surrogatepass").replace(b"\0", b"\0\xff")


def _uuid(value: UUID | None) -> bytes:
    return NONE if value is None else (_SOME_UUID + value.int).to_bytes(17)


def _float(value: float | None) -> bytes:
    if value is None or math.isnan(value):
        return NONE
    bits = int.from_bytes(_FLOAT_BYTES(value + 0.0))  # The sum turns -0.0 into 0.0.
    return SOME + (bits ^ (_ZERO - 1 if bits & _SIGN else _SIGN)).to_bytes(8)


def _time(value: datetime | None) -> bytes:
    if value is None:
        return NONE
    return _integer(((value.replace(tzinfo=UTC) if value.utcoffset() is None else value) - _EPOCH) // _TICK)


def _date(value: date | None) -> bytes:
    return NONE if value is None else _integer(value.toordinal())


_PACKS: Final[dict[type, Pack]] = {
    str: _text,
    int: _integer,
    bool: _integer,
    float: _float,
    UUID: _uuid,
    datetime: _time,
    date: _date,
}

_CLASSES: Final[dict[type, type]] = {
    mi.StrType: str,
    mi.IntType: int,
    mi.BoolType: bool,
    mi.FloatType: float,
    mi.UUIDType: UUID,
    mi.DateTimeType: datetime,
    mi.DateType: date,
}


def pack_all(pack: Pack, values: list[Any]) -> list[bytes]:
    """Apply `pack` to each value.

    Texts, integers and UUIDs are usually packed without a call of Python code, which would dominate the time for
    building indexes at a start.
    """
    # The fast paths raise these errors if a value is None. The last line then packs each value separately.
    with suppress(TypeError, AttributeError):
        if pack is _text and "\0" not in "".join(values):
            return list(map(b"\1%b\0\0".__mod__, map(str.encode, values)))
        if pack is _integer:
            return _bytes_of(values, _SOME_INTEGER + _ZERO, 10)
        if pack is _uuid:
            return _bytes_of(map(attrgetter("int"), values), _SOME_UUID, 17)
    return list(map(pack, values))


def _bytes_of(numbers: Iterable[int], offset: int, size_bytes: int) -> list[bytes]:
    return list(map(int.to_bytes, map(add, numbers, repeat(offset)), repeat(size_bytes)))


class Order(NamedTuple):
    """Describes how the values of one indexed field are encoded as bytes that sort like the values.

    stored: the class to which its bytes are decoded. No code of the user runs for that, so it is never an enum.
    declared: the class of its values in a record.
    pack: encodes None, or a value of the class `stored`.
    """

    stored: type
    declared: type
    pack: Pack

    def checked(self, value: Any) -> bytes:
        """Pack a value that comes from the user. Raises TypeError if it does not have the type of the field."""
        stored = self.stored
        if value is None or value is UNSET:
            return NONE
        if type(value) is not stored:
            value = self._converted(value)
        return self.pack(max(-_ZERO, min(value, _ZERO)) if stored is int else value)

    def _converted(self, value: Any) -> Any:
        stored, declared = self.stored, self.declared
        if declared is not stored:
            if isinstance(value, declared) and isinstance(value, Enum):
                return value.value
        elif stored is float and isinstance(value, int):
            return float(value) if value.bit_length() < 1024 else math.inf if value > 0 else -math.inf
        elif isinstance(value, stored) and not (stored is date and isinstance(value, datetime)):
            return value
        raise TypeError(f"is of type {declared.__name__}, not {type(value).__name__}")


def bare(info: mi.Type) -> mi.Type:
    """Return the type without its metadata."""
    return bare(info.type) if isinstance(info, mi.Metadata) else info


def order_of(info: mi.Type) -> Order:
    """Return the `Order` for a field of this type. Raises TypeError with a remedy if it cannot be indexed."""
    info = bare(info)
    if isinstance(info, mi.UnionType):
        others = [each for each in info.types if not isinstance(bare(each), mi.NoneType)]
        if len(others) == 1:
            return order_of(others[0])
    elif isinstance(info, mi.EnumType):
        return _by_value((each.value for each in info.cls.__members__.values()), info.cls)
    elif isinstance(info, mi.LiteralType):
        return _by_value(info.values, None)
    elif kind := _CLASSES.get(type(info)):
        return Order(kind, kind, _PACKS[kind])
    elif isinstance(info, mi.CollectionType | mi.TupleType | mi.DictType):
        raise TypeError("it is a collection: keep its items as the rows of another table, and index those")
    raise TypeError("use one of str, int, float, bool, UUID, date, datetime or an enum, with or without None")


def _by_value(values: Iterable[object], enum: type | None) -> Order:
    kinds = {type(each) for each in values if each is not None}
    if kinds not in ({str}, {int}):
        raise TypeError("its values must all be text, or all be integers")
    kind = kinds.pop()
    return Order(kind, enum or kind, _PACKS[kind])


def key_form(info: mi.Type) -> str:
    """Return a name for the stored type of the keys of a table."""
    if isinstance(info := bare(info), mi.TupleType):
        return f"({' '.join(map(key_form, info.item_types))})"
    return order_of(info).stored.__name__


def key_packer(info: mi.Type) -> Pack:
    """Return the function that packs the keys of a table. It expects keys that the table has checked."""
    if isinstance(info := bare(info), mi.TupleType):
        packs = list(map(key_packer, info.item_types))
        return lambda key: b"".join([pack(each) for pack, each in zip(packs, key, strict=True)])
    return order_of(info).pack
