"""Encodes a large dictionary in steps, as the same bytes that msgspec writes at once."""

from __future__ import annotations

import struct
from collections.abc import Generator
from itertools import islice
from typing import Any, Final

import msgspec

from ..containers.buffer import BytesIO

__all__ = ["PIECE_ITEMS", "large_part"]

PIECE_ITEMS: Final = 8
"""So many items are encoded at once. Each can have 1 MiB. The header of so few is one byte."""

STEP_BYTES: Final = 8 << 10


def large_part(owner: str, name: str, value: dict[Any, Any]) -> Generator[None, None, bytes]:
    """The part of a snapshot with this attribute. The value must not change between the steps."""
    out = BytesIO()
    out.write(msgspec.msgpack.encode((owner, name, msgspec.Raw(_header(len(value))))))
    items, size_bytes = iter(value.items()), 0
    while piece := dict(islice(items, PIECE_ITEMS)):
        size_bytes += out.write(memoryview(msgspec.msgpack.encode(piece))[1:])
        if size_bytes >= STEP_BYTES:
            size_bytes = 0
            yield
    return out.getvalue()


def _header(count: int) -> bytes:
    """The shortest header of a map in MessagePack: fixmap, map 16 or map 32."""
    if count < 16:
        return bytes((0x80 | count,))
    return struct.pack(">BH", 0xDE, count) if count < 1 << 16 else struct.pack(">BI", 0xDF, count)
