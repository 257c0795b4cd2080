"""Converts encoded responses to JSON. A large one is decoded in portions, which need little memory."""

from base64 import b64encode
from collections.abc import Iterator
from typing import Final

from .gateway_json import to_json
from .message import Field, Kind, Message, fields_of
from .protobuf import decode, field_spans

WHOLE_BYTES_MAX: Final = 256 << 10
"""A message up to this size is decoded at once."""


def json_parts(kind: type[Message], data: bytes | memoryview, start: bytes = b"") -> Iterator[bytes]:
    """Yield the JSON of a valid message.

    start: small fields of the message that precede `data`.
    """
    nested = (
        {field.number: field for field in fields_of(kind) if _can_be_large(field)}
        if len(data) > WHOLE_BYTES_MAX
        else {}
    )
    if not nested:
        yield to_json(decode(kind, start + data))
        return
    view, others, present = memoryview(data), bytearray(start), set[int]()
    for number, whole, _ in field_spans(view):
        if number in nested:
            present.add(number)
        else:
            others += view[whole]
    yield (head := to_json(decode(kind, bytes(others)))[:-1])
    for index, number in enumerate(sorted(present)):
        yield b'%s"%s":' % (b"," if index or head != b"{" else b"", nested[number].label.encode())
        yield from _value_parts(nested[number], _contents(view, number))
    yield b"}"


def _can_be_large(field: Field) -> bool:
    return field.kind is Kind.MESSAGE or (field.kind is Kind.BYTES and field.is_list)


def _value_parts(field: Field, contents: Iterator[memoryview]) -> Iterator[bytes]:
    separator, end = (b"[", b"]") if field.is_list else (b"", b"")
    for content in contents:
        yield separator
        if field.kind is Kind.MESSAGE:
            yield from json_parts(field.content, content)
        else:
            yield b'"%s"' % b64encode(content)
        separator = b","
    yield end


def _contents(view: memoryview, number: int) -> Iterator[memoryview]:
    return (view[content] for found, _, content in field_spans(view) if found == number)
