"""Encodes and decodes messages as JSON, in the form of etcd's gateway.

Bytes are Base64 text, 64-bit numbers are text, and enumeration values are names. Fields with their default values are
left out. Requests may also contain 64-bit numbers and enumeration values as numbers, and field names in camel case.
"""

import json
import re
from base64 import b64decode, b64encode
from binascii import Error
from collections.abc import Iterator
from functools import cache
from typing import Any, Final

import msgspec
from msgspec.structs import astuple

from .kv import Compare, RequestOp, WatchRequest
from .message import Field, InvalidMessage, Kind, Message, fields_of
from .protobuf import DEPTH_MAX

STREAM_REQUESTS_MAX: Final = 1_024
"""Maximum number of requests in one body."""

_ONE_OF: Final = (Compare, RequestOp, WatchRequest)
"""Requests whose optional fields exclude each other."""

_NOT_SPACE: Final = re.compile(r"[^ \t\r\n]")
_ENCODE: Final = msgspec.json.Encoder().encode
_LIMITS: Final = {Kind.INT: (-(1 << 63), 1 << 63), Kind.UINT: (0, 1 << 64), Kind.UINT_32: (0, 1 << 32)}


def to_json(message: Message) -> bytes:
    """Encode a message."""
    return _ENCODE(plain(message))


def plain(message: Message) -> dict[str, Any]:
    """Return the message as a dictionary of values that JSON supports."""
    found: dict[str, Any] = {}
    for field, value in zip(fields_of(type(message)), astuple(message), strict=True):
        if value or (value is not None and field.is_optional):
            found[field.label] = (
                [_plain(field.kind, each) for each in value] if field.is_list else _plain(field.kind, value)
            )
    return found


def _plain(kind: Kind, value: Any) -> Any:
    match kind:
        case Kind.BYTES:
            return b64encode(value).decode()
        case Kind.INT | Kind.UINT:
            return str(value)
        case Kind.ENUM:
            return getattr(value, "name", value)
        case Kind.MESSAGE:
            return plain(value)
        case _:
            return value


def from_json[M: Message](kind: type[M], data: bytes) -> M:
    """Decode a message.

    Unknown fields are ignored, and empty data is a message without fields. Raises InvalidMessage for invalid data.
    """
    try:
        value = msgspec.json.decode(data or b"{}")
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidMessage(f"invalid JSON: {error}") from None
    except RecursionError:
        raise InvalidMessage(f"more than {DEPTH_MAX} messages within each other") from None
    return _message(kind, value, "the request", DEPTH_MAX)


def requests_from_json[M: Message](kind: type[M], body: bytes, *, is_stream: bool) -> list[M]:
    """Decode the requests in the body of a call. Raises InvalidMessage if one is invalid.

    is_stream: the body may contain several requests.
    """
    parts = list(_split(body)) if is_stream else []
    requests = [from_json(kind, part) for part in parts or [body]]
    for request in requests:
        _check_one_of(request)
    return requests


def _split(body: bytes) -> Iterator[bytes]:
    """Yield the JSON values that follow each other in a body. Raises InvalidMessage if they are invalid or too many."""
    # Latin-1 has one character for each byte, so offsets in the text equal those in the body.
    text, end = body.decode("latin-1"), 0
    for _ in range(STREAM_REQUESTS_MAX + 1):
        if (first := _NOT_SPACE.search(text, end)) is None:
            return
        try:
            end = json.JSONDecoder().raw_decode(text, first.start())[1]
        except (ValueError, RecursionError) as error:
            raise InvalidMessage(f"invalid JSON: {error}") from None
        yield body[first.start() : end]
    raise InvalidMessage(f"a body contains at most {STREAM_REQUESTS_MAX:,} requests")


def _check_one_of(message: Message) -> None:
    """Check that at most one field of each `oneof` is set, because another would be ignored.

    Raises InvalidMessage if several are.
    """
    given = [
        pair for pair in zip(fields_of(type(message)), astuple(message), strict=True) if pair[1] is not None
    ]
    chosen = [field.label for field, _ in given if field.is_optional]
    if len(chosen) > 1 and isinstance(message, _ONE_OF):
        raise InvalidMessage(f"only one of {', '.join(chosen)} may be set")
    for field, value in given:
        if field.kind is Kind.MESSAGE:
            for inner in value if field.is_list else (value,):
                _check_one_of(inner)


def _message[M: Message](kind: type[M], value: Any, label: str, depth: int) -> M:
    if type(value) is not dict:
        raise InvalidMessage(f"{label} must be an object")
    if depth <= 0:
        raise InvalidMessage(f"more than {DEPTH_MAX} messages within each other")
    found = _by_label(kind)
    fields: dict[str, Any] = {}
    for name, content in value.items():
        field = found.get(name)
        if field is None or content is None:
            continue
        if not field.is_list:
            fields[field.name] = _value(field, content, depth)
        elif type(content) is list:
            fields[field.name] = [_value(field, each, depth) for each in content]
        else:
            raise InvalidMessage(f"{field.label} must be a list")
    return kind(**fields)


@cache
def _by_label(kind: type[Message]) -> dict[str, Field]:
    """Return the fields by the names that JSON may contain."""
    labels: dict[str, Field] = {}
    for field in fields_of(kind):
        labels[field.label] = field
        labels[re.sub("_(.)", lambda found: found[1].upper(), field.label)] = field
    return labels


def _value(field: Field, value: Any, depth: int) -> Any:
    match field.kind:
        case Kind.MESSAGE:
            return _message(field.content, value, field.label, depth - 1)
        case Kind.BYTES:
            return _bytes(field.label, value)
        case Kind.TEXT:
            return _of_type(field.label, value, str, "text")
        case Kind.BOOL:
            return _of_type(field.label, value, bool, "true or false")
        case Kind.ENUM:
            return _enum(field, value)
        case Kind.INT | Kind.UINT | Kind.UINT_32:
            return _number(field, value)


def _of_type[T](label: str, value: Any, kind: type[T], type_name: str) -> T:
    if type(value) is not kind:
        raise InvalidMessage(f"{label} must be {type_name}")
    return value


def _bytes(label: str, value: Any) -> bytes:
    """Decode Base64, also with the URL-safe alphabet or without padding."""
    text = _of_type(label, value, str, "Base64 text").rstrip("=")
    text = text.replace("-", "+").replace("_", "/")
    try:
        return b64decode(text + "=" * (-len(text) % 4), validate=True)
    except Error, ValueError:
        raise InvalidMessage(f"{label} is not valid Base64") from None


def _enum(field: Field, value: Any) -> Any:
    if type(value) is str:
        member = field.content.__members__.get(value)
        if member is None:
            raise InvalidMessage(f"{field.label} has no value {value!r}")
        return member
    number = _number(field, value)
    return next((member for member in field.content if member == number), number)


def _number(field: Field, value: Any) -> int:
    """Decode a number, or text that contains one."""
    number = value
    if (type(value) is str and re.fullmatch(r"-?[0-9]{1,20}", value)) or (
        type(value) is float and value.is_integer()
    ):
        number = int(value)
    if type(number) is not int:
        raise InvalidMessage(f"{field.label} must be a whole number")
    low, high = _LIMITS.get(field.kind, (-(1 << 31), 1 << 31))
    if not low <= number < high:
        raise InvalidMessage(f"{field.label} is out of range")
    return number
