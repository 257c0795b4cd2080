"""Wide values: integers beyond 64 bits, and texts with lone surrogates.

MessagePack has neither, but a command can compute them.

Only snapshots and their checksums contain them, as an extension with the type of a timestamp and a length that no
timestamp has. So each usual decoder fails at one, also where any type is allowed, and none can return another value in
its place.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any, Final

import msgspec

from .copies import with_fields
from .field_types import as_text
from .models import encode, is_model, model_data
from .type_info import fields_of

WIDE_ERRORS: Final = (OverflowError, UnicodeEncodeError)
"""The errors that msgspec's encoder raises for an integer beyond 64 bits or a text with a lone surrogate."""

_TIMESTAMP: Final = -1
_PREFIX: Final = b"totora wide value "
_MARK: Final = b"\xff" + _PREFIX
"""The bytes by which an encoded oversized integer or text with lone surrogates is recognized.

They are the type of its MessagePack extension, and the prefix of its data.
"""
_INTEGER, _TEXT = b"i", b"s"
_HEAD_BYTES: Final = {0xC7: 3, 0xC8: 4, 0xC9: 6}
"""The size of the header of a MessagePack extension, by its first byte."""


def wide_pieces(value: Any, usual: Callable[[Any], bytes] = encode) -> Iterator[bytes]:
    """Encode a value in chunks, even if it has integers beyond 64 bits or texts with lone surrogates.

    All other parts get their encoding from `usual`. Each chunk takes little work in Python. Empty ones stand for the
    work on the fields of a record.
    """
    if (data := _usual_or_none(usual, value)) is not None:
        yield data
    elif isinstance(value, int):
        yield _extension(_INTEGER + value.to_bytes(value.bit_length() // 8 + 1, signed=True))
    elif isinstance(value, str):
        yield _extension(_TEXT + value.encode(errors="surrogatepass"))
    elif isinstance(value, dict | list | tuple | set | frozenset):
        is_mapping = isinstance(value, dict)
        yield (b"\xdf" if is_mapping else b"\xdd") + len(value).to_bytes(4)
        for item in chain.from_iterable(value.items()) if isinstance(value, dict) else value:
            yield from wide_pieces(item, usual)
    elif is_model(type(value)):
        yield from wide_pieces(model_data(value), usual)
    elif (text := as_text(value)) is not value:
        yield from wide_pieces(text, usual)
    else:
        yield from _record_pieces(value, usual)


def _record_pieces(record: Any, usual: Callable[[Any], bytes]) -> Iterator[bytes]:
    """Encode a record in chunks, if it contains an integer beyond 64 bits or a text with a lone surrogate.

    Only the fields with such a value are encoded beforehand. The others stay as they are, because the record may leave
    them out.
    """
    encoded: dict[int, msgspec.Raw] = {}
    for field in (getattr(record, name, None) for name in fields_of(type(record))):
        if is_wide(field, usual):
            data = bytearray()
            for piece in wide_pieces(field, usual):
                data += piece
                yield b""
            encoded[id(field)] = msgspec.Raw(data)
    yield usual(with_fields(record, lambda field: encoded.get(id(field), field)))


def _usual_or_none(usual: Callable[[Any], bytes], value: Any) -> bytes | None:
    try:
        return usual(value)
    except WIDE_ERRORS:
        return None


def is_wide(value: Any, usual: Callable[[Any], bytes] = encode) -> bool:
    """Whether a value is or contains an integer beyond 64 bits or a text with a lone surrogate."""
    try:
        return _usual_or_none(usual, value) is None
    except TypeError:
        # Some values, such as msgspec's UNSET, cannot be encoded outside of their record.
        return False


def _extension(data: bytes) -> bytes:
    return encode(msgspec.msgpack.Ext(_TIMESTAMP, _PREFIX + data))


def encode_wide(value: Any, usual: Callable[[Any], bytes] = encode) -> bytes:
    """Encode a value in one step, even if it has integers beyond 64 bits or texts with lone surrogates."""
    return b"".join(wide_pieces(value, usual))


def encode_each(values: Sequence[Any], usual: Callable[[Any], bytes]) -> list[bytes]:
    """Encode each value, even oversized integers and lone surrogates. Without any of these, the loop runs in C."""
    try:
        return list(map(usual, values))
    except WIDE_ERRORS:
        return [encode_wide(value, usual) for value in values]


def exceeds_floats(number: int) -> bool:
    """Whether the conversion of this integer to a float fails."""
    return abs(number) > sys.float_info.max


def may_be_wide(data: Any) -> bool:
    """Whether encoded data may have an integer beyond 64 bits or a lone surrogate. Only False is certain."""
    # Searching a copy as `bytes` is several times faster than using a regular expression on the original buffer.
    return _MARK in bytes(data)


def decode_wide(data: Any) -> int | str | None:
    """Decode an integer beyond 64 bits or a text with a lone surrogate. Returns None if the bytes are anything else."""
    view = memoryview(data)
    start = _HEAD_BYTES.get(view[0])
    if start is None or view[start - 1 : (end := start + len(_PREFIX))] != _MARK:
        return None
    kind, rest = view[end : end + 1], bytes(view[end + 1 :])
    return int.from_bytes(rest, signed=True) if kind == _INTEGER else rest.decode(errors="surrogatepass")
