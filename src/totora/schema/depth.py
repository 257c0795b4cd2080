"""`is_too_deep`: the limit for the nesting of new values, which is the same on every version of Python.

Encoders and decoders are recursive. Python's own limit depends on its version and on the stack of the caller, so a
value close to it may be accepted once and be unreadable later. The depth is the number of arrays and maps around the
innermost item of the MessagePack encoding: 0 for `1`, 1 for `[]` and `[1]`, 2 for `{"a": [1]}`.
"""

from typing import Final

import msgspec

DEPTH_MAX: Final = 200

CALL_DEPTH_MAX: Final = DEPTH_MAX + 1
"""The nesting limit for a call, which has one more level because it is an array of its arguments."""

TOO_DEEP: Final = (
    f"is nested more than {DEPTH_MAX} levels deep, or contains itself: "
    "keep the items in a dictionary, and refer to them by keys"
)
"""The end of the error message for a value that exceeds `DEPTH_MAX`."""

_SPLIT_LEVELS: Final = 4
"""The number of outer levels of a value that the check of its depth lets msgspec split into items.

Each split reads the data again, but much faster than `_scan`.
"""

_ARRAYS: Final = frozenset((*range(0x90, 0xA0), 0xDC, 0xDD))
_MAPS: Final = frozenset((*range(0x80, 0x90), 0xDE, 0xDF))
_CONTAINERS: Final = _ARRAYS | _MAPS
_OTHER_BYTES: Final = bytes(byte for byte in range(256) if byte not in _CONTAINERS)

_COUNT_BYTES: Final = {0xDC: 2, 0xDD: 4, 0xDE: 2, 0xDF: 4}
_LENGTH_BYTES: Final = {0xC4: 1, 0xC5: 2, 0xC6: 4, 0xC7: 1, 0xC8: 2, 0xC9: 4, 0xD9: 1, 0xDA: 2, 0xDB: 4}
_FIXED_BYTES: Final = (
    # The first byte of a short string contains its length.
    {0xA0 + length: length for length in range(32)}
    # An extension of variable length has one byte for its type.
    | {0xC7: 1, 0xC8: 1, 0xC9: 1}
    | dict(zip(range(0xCA, 0xD9), (4, 8, 1, 2, 4, 8, 1, 2, 4, 8, 2, 3, 5, 9, 17), strict=True))
)
"""The size of the fixed part of a MessagePack item after its first byte, by that byte.

A length field, and the data that it counts, are not included.
"""

_FLOAT: Final = b"\xcb"
_FLOAT_BYTES: Final = 9

_SPLIT: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def is_too_deep(data: bytes | memoryview, depth_max: int = DEPTH_MAX) -> bool:
    """Whether an encoded value has more than `depth_max` levels. The answer does not depend on the stack of the caller.

    Other errors of the data are left to its decoder.
    """
    return len(data) > depth_max and _exceeds(bytes(data), depth_max)


def _exceeds(data: bytes, depth_max: int) -> bool:
    pending = [(data, 0)]
    while pending:
        value, level = pending.pop()
        left = depth_max - level
        if value[0] not in _CONTAINERS or (left and _has_only_floats(value)):
            continue
        # Each level of nesting needs a byte that begins an array or a map, so a value with few such bytes cannot be too
        # deep.
        if len(value.translate(None, _OTHER_BYTES)) <= left:
            continue
        items = _items_of(value) if level < min(_SPLIT_LEVELS, depth_max) else None
        if items is None:
            if _scan(value, left):
                return True
        elif max(map(len, items), default=0) >= left:
            pending += ((bytes(item), level + 1) for item in items if len(item) >= left)
    return False


def _has_only_floats(container: bytes) -> bool:
    """Whether an encoded array or map has only floats, which is quick to test because they all have the same size.

    The bytes of floats often look like the headers of arrays and maps, so they would otherwise force a slower check.
    """
    start = _header(container, 0)[1]
    return container.startswith(_FLOAT, start) and not container[start::_FLOAT_BYTES].strip(_FLOAT)


def _items_of(container: bytes) -> list[msgspec.Raw] | None:
    """Return the items of an array, or the keys and values of a map, or None if msgspec cannot read them."""
    try:
        if container[0] in _MAPS:
            count, start = _header(container, 0)
            container = b"\xdd" + count.to_bytes(4) + container[start:]
        return _SPLIT(container)
    except msgspec.DecodeError, OverflowError, RecursionError:
        return None


def _header(data: bytes, position: int) -> tuple[int, int]:
    """Return the number of items of the array or map at this position, and the position of the first one.

    Keys count as items.
    """
    first = data[position]
    start = position + 1 + _COUNT_BYTES.get(first, 0)
    count = int.from_bytes(data[position + 1 : start]) if first in _COUNT_BYTES else first & 0x0F
    return count * 2 if first in _MAPS else count, start


def _scan(data: bytes, depth_max: int) -> bool:
    """Whether an encoded value has more than `depth_max` levels, found in one pass over all items without recursion."""
    # For each array or map that the scan is inside of, `outer` has the number of items that follow it in its parent.
    outer: list[int] = []
    position, remaining = 0, 1
    while position < len(data):
        first = data[position]
        remaining -= 1
        if first in _CONTAINERS:
            if len(outer) == depth_max:
                return True
            outer.append(remaining)
            remaining, position = _header(data, position)
        else:
            position += 1
            if width := _LENGTH_BYTES.get(first):
                position += width + int.from_bytes(data[position : position + width])
            position += _FIXED_BYTES.get(first, 0)
        while not remaining:
            if not outer:
                return False
            remaining = outer.pop()
    return False


def array_head(count: int) -> bytes:
    """Return the shortest header of an array in MessagePack."""
    if count < 16:
        return bytes([0x90 + count])
    return b"\xdc" + count.to_bytes(2) if count < 1 << 16 else b"\xdd" + count.to_bytes(4)
