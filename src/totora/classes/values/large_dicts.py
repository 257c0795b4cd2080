"""Encodes a large dictionary or list in steps, as the same bytes that msgspec writes at once."""

import struct
from collections import defaultdict
from collections.abc import Generator, Iterable, Iterator
from itertools import batched, chain
from typing import Any, Final

import msgspec

from ...schema.models import encode
from ..store.containers.buffer import BytesIO

PIECE_ITEMS: Final = 8
"""The number of items that are encoded at once.

It is small because each item can have 1 MiB, and because `dict_pieces` relies on a header of one byte.
"""

STEP_BYTES: Final = 8 << 10
STEP_PIECES: Final = 1_024


def large_part(owner: str, name: str, pieces: Iterable[bytes | memoryview]) -> Generator[None, None, bytes]:
    """Join the pieces of an attribute's value into a snapshot part, in steps during which it must not change."""
    out, size_bytes = BytesIO(), 0
    out.write(shortest_head(3, is_list=True) + encode(owner) + encode(name))
    for count, piece in enumerate(pieces, 1):
        size_bytes += out.write(piece)
        if size_bytes >= STEP_BYTES or count % STEP_PIECES == 0:
            size_bytes = 0
            yield
    return out.getvalue()


def dict_pieces(value: dict[Any, Any]) -> Iterator[bytes | memoryview]:
    """Yield the encoding of a ready-made object's dictionary, a few items at a time."""
    yield shortest_head(len(value), is_list=False)
    for items in batched(value.items(), PIECE_ITEMS, strict=False):
        yield memoryview(msgspec.msgpack.encode(dict(items)))[1:]


def model_pieces(value: Any) -> Iterator[bytes]:
    """Yield the encoding of nested lists, tuples and dictionaries of pydantic models, which are converted in Python."""
    if (kind := type(value)) in (list, tuple, dict, defaultdict):
        is_list = kind in (list, tuple)
        yield shortest_head(len(value), is_list=is_list)
        for item in value if is_list else chain.from_iterable(value.items()):
            yield from model_pieces(item)
    else:
        yield encode(value)


def shortest_head(count: int, *, is_list: bool) -> bytes:
    """Return the shortest header of an array or a map in MessagePack."""
    fixed, short, long = (0x90, 0xDC, 0xDD) if is_list else (0x80, 0xDE, 0xDF)
    if count < 16:
        return bytes((fixed | count,))
    return struct.pack(">BH", short, count) if count < 1 << 16 else struct.pack(">BI", long, count)
