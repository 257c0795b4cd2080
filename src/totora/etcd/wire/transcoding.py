"""Converts encoded responses to JSON. A large one is decoded in portions, so only its JSON needs memory."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from .gateway_json import to_json
from .message import Kind, Message, fields_of
from .protobuf import decode, field_spans

__all__ = ["append_json"]

WHOLE_BYTES_MAX: Final = 256 << 10
"""A message up to this size is decoded at once."""


def append_json(out: bytearray, kind: type[Message], data: bytes | memoryview, start: bytes = b"") -> None:
    """Append the JSON of a valid message. start: small fields of the message that precede `data`."""
    if len(data) <= WHOLE_BYTES_MAX:
        out += to_json(decode(kind, start + data))
        return
    view = memoryview(data)
    nested = {field.number: field for field in fields_of(kind) if field.kind is Kind.MESSAGE}
    scalars, present = bytearray(start), set[int]()
    for number, whole, _ in field_spans(view):
        if number in nested:
            present.add(number)
        else:
            scalars += view[whole]
    out += to_json(decode(kind, bytes(scalars)))[:-1]
    for number in sorted(present):
        field = nested[number]
        out += b'%s"%s":' % (b"" if out.endswith(b"{") else b",", field.label.encode())
        out += b"[" if field.is_list else b""
        for content in _contents(view, number):
            append_json(out, field.content, content)
            out += b","
        out[-1:] = b"]" if field.is_list else b""
    out += b"}"


def _contents(view: memoryview, number: int) -> Iterator[memoryview]:
    return (view[content] for found, _, content in field_spans(view) if found == number)
