"""Splits a large encoded collection into pieces, so that memory never contains a decoded copy of all of it.

msgspec cannot decode a part of a collection. But if more bytes follow a value, its error contains the position where the value
ends. So each piece is read as a separate collection, together with the bytes after it, and the next piece begins at that
position.
"""

import re
import struct
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

LARGE_BYTES: Final = 128 << 10
"""Values with fewer bytes are decoded at once."""

WINDOW_BYTES: Final = 64 << 10
"""How many bytes of a large collection are read to split off its next items. A larger item is split off alone."""

_END: Final = re.compile(r"trailing characters \(byte (\d+)\)")
_SKIP: Final = msgspec.msgpack.Decoder(msgspec.Raw).decode
_ITEMS: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def split(value: memoryview) -> Iterator[tuple[int, bytes | memoryview]]:
    """Split an encoded list or mapping into smaller ones, and yield each with the number of items before it.

    Any other value is one piece. Raises ValueError if the items end before or after the bytes.
    """
    if (head := _read_head(value)) is None:
        yield 0, value
        return
    is_mapping, total, at = head
    left = total
    window_bytes, count = WINDOW_BYTES, left
    while left and at < len(value):
        mean_bytes = (len(value) - at) / left
        count = max(1, min(left, 2 * count, int(0.8 * window_bytes / mean_bytes)))
        window = value[at : at + window_bytes]
        while (size_bytes := _size_bytes(window, is_mapping, count)) is None and count > 1:
            count //= 2  # These items are larger than the average.
        if size_bytes is None and len(window) == window_bytes:
            window_bytes *= 4
            continue
        if size_bytes is None:
            # This version of msgspec does not report where the items end, so the rest becomes one piece.
            count, size_bytes = left, len(window)
        yield total - left, collection_head(is_mapping, count) + window[:size_bytes]
        at, left, window_bytes = at + size_bytes, left - count, WINDOW_BYTES
    if left or at != len(value):
        raise msgspec.DecodeError("the size of a collection does not match its items")


def split_stream(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Split an encoded list or mapping that arrives in chunks into smaller encoded collections.

    The boundaries of the chunks have no influence on the pieces. If the number of items does not match the bytes, the
    decoder of the last piece notices that.
    """
    buffer = bytearray()

    def beginning(size_bytes: int) -> memoryview:
        while len(buffer) < size_bytes and (chunk := next(chunks, None)) is not None:
            buffer.extend(chunk)
        return memoryview(buffer[:size_bytes])

    if not (window := beginning(WINDOW_BYTES)) or (head := _read_head(window)) is None:
        yield b"".join((buffer, *chunks))
        return
    is_mapping, left, at = head
    del buffer[:at]
    window_bytes, count = WINDOW_BYTES, 1
    while len(window := beginning(window_bytes)) == window_bytes and left > 1:
        count = min(left - 1, 2 * count)
        while (size_bytes := _size_bytes(window, is_mapping, count)) is None and count > 1:
            count //= 2
        if size_bytes is None:
            window_bytes *= 4
            continue
        yield collection_head(is_mapping, count) + window[:size_bytes]
        del buffer[:size_bytes]
        left, window_bytes = left - count, WINDOW_BYTES
    yield b"".join((collection_head(is_mapping, left), buffer, *chunks))


def join(pieces: Sequence[bytes]) -> bytes:
    """Join the pieces that `split` has made into one encoded value."""
    if len(pieces) == 1:
        return pieces[0]
    heads = [head for piece in pieces if (head := _read_head(memoryview(piece)))]
    items = (piece[at:] for piece, (_, _, at) in zip(pieces, heads, strict=True))
    return b"".join((collection_head(heads[0][0], sum(count for _, count, _ in heads)), *items))


def items_of(value: bytes | memoryview | msgspec.Raw) -> tuple[bool, list[msgspec.Raw]] | None:
    """Return whether an encoded collection is a mapping, and its encoded items.

    The keys and values of a mapping alternate. Returns None if the value is no collection.
    """
    view = memoryview(value)
    if (head := _read_head(view)) is None:
        return None
    is_mapping, count, at = head
    return is_mapping, _ITEMS(collection_head(False, 2 * count if is_mapping else count) + view[at:])


def first_key(beginning: memoryview) -> memoryview | None:
    """Return the encoded first key of a mapping that begins with these bytes, or None if they do not contain it."""
    if not beginning or (head := _read_head(beginning)) is None:
        return None
    items = beginning[head[2] :]
    size_bytes = _size_bytes(items, False, 1)
    return None if size_bytes is None else items[:size_bytes]


def collection_head(is_mapping: bool, count: int) -> bytes:
    """Return the beginning of an encoded list or mapping with this many items."""
    return struct.pack(">BI", 0xDF if is_mapping else 0xDD, count)


def _size_bytes(window: memoryview, is_mapping: bool, count: int) -> int | None:
    """Return the size of the first `count` items in bytes, or None if they do not fit into the window."""
    head = collection_head(is_mapping, count)
    try:
        _SKIP(head + window)
    except msgspec.DecodeError as error:
        end = _END.search(str(error))
        return None if end is None else int(end[1]) - len(head)
    return len(window)


def _read_head(value: memoryview) -> tuple[bool, int, int] | None:
    """Read the MessagePack header of a list or mapping.

    Returns whether it is a mapping, the number of items and the offset of the first, or None for any other value.
    """
    match value[0]:
        case 0xDC | 0xDE:
            return value[0] == 0xDE, int.from_bytes(value[1:3], "big"), 3
        case 0xDD | 0xDF:
            return value[0] == 0xDF, int.from_bytes(value[1:5], "big"), 5
        case first if 0x80 <= first < 0xA0:
            return first < 0x90, first & 0x0F, 1
        case _:
            return None
