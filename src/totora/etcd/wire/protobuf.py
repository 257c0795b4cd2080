"""Encodes and decodes messages in the binary format of protobuf (https://protobuf.dev/programming-guides/encoding).

A protobuf package in the user's process could conflict with the version that another library needs, so totora has its
own codec.
"""

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, Final

from msgspec.structs import astuple

from .message import Field, InvalidMessage, Kind, Message, fields_of

DEPTH_MAX: Final = 32
"""Maximum number of messages within each other. Transactions can be nested."""

_VARINT, _LENGTH = 0, 2
_MASK: Final = (1 << 64) - 1
_SIGN: Final = 1 << 63
_SHORT: Final = tuple(bytes((number,)) for number in range(128))
_CONTINUED: Final = tuple(bytes((number | 128,)) for number in range(128))
"""The byte for each group of seven bits in a varint that continues in the next byte."""


def varint(number: int) -> bytes:
    """Encode a number as a protobuf varint. Negative numbers take ten bytes."""
    if 0 <= number < 128:
        return _SHORT[number]
    number &= _MASK
    out = _CONTINUED[number & 127]
    number >>= 7
    while number > 127:
        out += _CONTINUED[number & 127]
        number >>= 7
    return out + _SHORT[number]


# -- encoding


def encode(message: Message) -> bytes:
    """Encode a message. Fields with their default values are left out."""
    parts: list[bytes] = []
    for value, (tag, tail, is_list, is_optional) in zip(
        astuple(message), _writers_of(type(message)), strict=True
    ):
        if not value and (value is None or not is_optional):
            continue
        if tail is None:
            parts += tag, varint(len(value)), value
        elif is_list:
            for each in value:
                parts += tag, tail(each)
        else:
            parts += tag, tail(value)
    return b"".join(parts)


_Write = tuple[bytes, Callable[[Any], bytes] | None, bool, bool]
"""How to encode a field: its tag (the number and the wire type), a function that encodes its value, whether it is
repeated with a tag for each value, and whether None means that it is absent. None as the function: the value is bytes.
"""


@cache
def _writers_of(kind: type[Message]) -> tuple[_Write, ...]:
    return tuple(_writer_of(field) for field in fields_of(kind))


def _writer_of(field: Field) -> _Write:
    if field.is_list and field.kind not in _WITH_LENGTH:
        return varint(field.number << 3 | _LENGTH), _packed, False, False
    tail = None if field.kind is Kind.BYTES and not field.is_list else _TAILS.get(field.kind, varint)
    return varint(_tag(field)), tail, field.is_list, field.is_optional


def _tag(field: Field) -> int:
    return field.number << 3 | (_LENGTH if field.kind in _WITH_LENGTH else _VARINT)


def _data(value: bytes) -> bytes:
    return varint(len(value)) + value


def _text(value: str) -> bytes:
    return _data(value.encode())


def _message(value: Message) -> bytes:
    return _data(encode(value))


def _packed(numbers: list[int]) -> bytes:
    """Encode repeated numbers as the content of one packed field."""
    return _data(b"".join(map(varint, numbers)))


_TAILS: Final[dict[Kind, Callable[[Any], bytes]]] = {
    Kind.BYTES: _data,
    Kind.TEXT: _text,
    Kind.MESSAGE: _message,
}
"""The encoder for each kind of field whose value is prefixed with its length. All other kinds are numbers."""
_WITH_LENGTH: Final = frozenset(_TAILS)


# -- decoding


def decode[M: Message](kind: type[M], data: bytes, depth: int = DEPTH_MAX) -> M:
    """Decode a message. Unknown fields are ignored. Raises InvalidMessage for malformed data.

    depth: the number of messages that may be within each other.
    """
    if depth <= 0:
        raise InvalidMessage(f"more than {DEPTH_MAX} messages within each other")
    reads = _readers_of(kind)
    fields: dict[str, Any] = {}
    at, end = 0, len(data)
    try:
        while at < end:
            tag = data[at]
            at += 1
            if tag > 127:
                tag, at = _long_varint(data, at - 1)
            wire_type = tag & 7
            value: Any
            if wire_type == _LENGTH:
                size = data[at]
                at += 1
                if size > 127:
                    size, at = _long_varint(data, at - 1)
                value = data[at : at + size]
                at += size
                if at > end:
                    raise InvalidMessage("the data ends within a field")
            elif wire_type == _VARINT:
                value = data[at]
                at += 1
                if value > 127:
                    value, at = _long_varint(data, at - 1)
            else:
                at = _after_unknown(wire_type, at, end)
                continue
            read = reads.get(tag)
            if read is None:
                if tag < 8:
                    raise InvalidMessage("a field has the number 0")
                continue
            name, convert, is_list = read
            if convert is not None:
                value = convert(value, depth)
            if not is_list:
                fields[name] = value
            elif type(value) is list:
                fields.setdefault(name, []).extend(value)
            else:
                fields.setdefault(name, []).append(value)
    except IndexError:
        raise InvalidMessage("the data ends within a number") from None
    return kind(**fields)


def field_spans(data: memoryview) -> Iterator[tuple[int, slice, slice]]:
    """Yield the number, the span and the content's span of each field in a message that this module has encoded."""
    at = 0
    while at < len(data):
        first = at
        tag, at = (data[at], at + 1) if data[at] < 128 else _long_varint(data, at)
        size, content = (data[at], at + 1) if data[at] < 128 else _long_varint(data, at)
        at = content + size if tag & 7 == _LENGTH else content
        yield tag >> 3, slice(first, at), slice(content, at)


def _after_unknown(wire_type: int, at: int, end: int) -> int:
    """Return the position after a field with a fixed size. No message of etcd has one."""
    size = {1: 8, 5: 4}.get(wire_type)
    if size is None:
        raise InvalidMessage(f"wire type {wire_type} is unknown")
    if at + size > end:
        raise InvalidMessage("the data ends within a field")
    return at + size


_SHIFTS: Final = tuple(
    (shift, sum(128 << other for other in range(0, shift, 7))) for shift in range(7, 70, 7)
)
"""For each byte of a varint after the first: its bit shift, and the sum of the continuation bits before it.
"""


def _long_varint(data: bytes | memoryview, at: int) -> tuple[int, int]:
    """Decode a varint of more than one byte, and return it with the position after it."""
    number = data[at]
    for shift, marks in _SHIFTS:
        at += 1
        byte = data[at]
        number += byte << shift
        if byte < 128:
            return number - marks & _MASK, at + 1
    raise InvalidMessage("a number has more than ten bytes")


_Convert = Callable[[Any, int], Any]
_Read = tuple[str, _Convert | None, bool]
"""How to decode a field: its name, a function that converts its value if that is needed, and whether it is repeated."""


@cache
def _readers_of(kind: type[Message]) -> dict[int, _Read]:
    reads: dict[int, _Read] = {}
    for field in fields_of(kind):
        convert = _conversion(field)
        reads[_tag(field)] = field.name, convert, field.is_list
        if field.is_list and field.kind not in _WITH_LENGTH:
            reads[field.number << 3 | _LENGTH] = field.name, _unpacking(convert), True
    return reads


def _unpacking(convert: _Convert | None) -> _Convert:
    """Return a function that converts repeated numbers that were sent as one field."""

    def unpack(value: bytes, depth: int) -> list[Any]:
        numbers: list[Any] = []
        at = 0
        while at < len(value):
            number = value[at]
            at += 1
            if number > 127:
                number, at = _long_varint(value, at - 1)
            numbers.append(number if convert is None else convert(number, depth))
        return numbers

    return unpack


def _conversion(field: Field) -> _Convert | None:
    """Return a function that converts the data of a field: a number, or the bytes of a field with a length."""
    content = field.content
    match field.kind:
        case Kind.BYTES | Kind.UINT:
            return None
        case Kind.TEXT:
            return lambda value, _: _decoded_text(value, field.label)
        case Kind.MESSAGE:
            return lambda value, depth: decode(content, value, depth - 1)
        case Kind.BOOL:
            return lambda value, _: value != 0
        case Kind.INT:
            return lambda value, _: value if value < _SIGN else value - (1 << 64)
        case Kind.UINT_32:
            return lambda value, _: value & 0xFFFF_FFFF
        case Kind.ENUM:
            known = {member.value: member for member in content}
            # A value that the enum does not define is returned as a signed 32-bit integer.
            return lambda value, _: known.get(value, ((value & 0xFFFF_FFFF) ^ (1 << 31)) - (1 << 31))


def _decoded_text(value: bytes, label: str) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        raise InvalidMessage(f"{label} contains invalid UTF-8") from None
