"""Encodes a large dictionary in steps, as the same bytes that msgspec writes at once."""

from __future__ import annotations

import struct
from collections.abc import Generator
from typing import Any, Final

import msgspec

from ..containers.buffer import BytesIO
from ..steps import portions

__all__ = ["LARGE_COUNT", "large_part"]

LARGE_COUNT: Final = 4_096
"""Dictionaries with fewer items are encoded at once."""


def large_part(owner: str, name: str, value: dict[Any, Any]) -> Generator[None, None, bytes]:
    """The part of a snapshot with this attribute. The value must not change between the steps."""
    out = BytesIO()
    out.write(msgspec.msgpack.encode((owner, name, msgspec.Raw(_header(len(value))))))
    for items in portions(value.items()):
        out.write(memoryview(msgspec.msgpack.encode(dict(items)))[len(_header(len(items))) :])
        yield
    return out.getvalue()


def _header(count: int) -> bytes:
    """The shortest header of a map in MessagePack: fixmap, map 16 or map 32."""
    if count < 16:
        return bytes((0x80 | count,))
    return struct.pack(">BH", 0xDE, count) if count < 1 << 16 else struct.pack(">BI", 0xDF, count)
