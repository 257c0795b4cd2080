"""Frames of HTTP/2 (RFC 9113, sections 4, 6 and 7)."""

from enum import IntEnum
from functools import lru_cache
from struct import Struct
from typing import Final

from .header_blocks import Fields, encode_fields

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The bytes with which a client begins a connection with HTTP/2."""

FRAME: Final = Struct(">HBBBI")
"""The first nine bytes of a frame: the length (24 bits), the type, the flags, and the stream."""

FRAME_BYTES_MAX: Final = 16_384
"""The maximum size of a frame's payload, unless a setting allows more."""

# These numbers are the types of frames.
DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = (
    range(10)
)

# These bits are the flags of a frame. Their meaning depends on its type.
END_STREAM = ACK = 1
END_HEADERS, PADDED, WITH_PRIORITY = 4, 8, 32


class ErrorCode(IntEnum):
    """Reasons for the end of a stream or a connection."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    SETTINGS_TIMEOUT = 4
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    CONNECT_ERROR = 10
    ENHANCE_YOUR_CALM = 11


def frame(kind: int, flags: int, id: int, data: bytes) -> bytes:
    """Encode a frame of this kind for the stream `id`."""
    return FRAME.pack(len(data) >> 8, len(data) & 255, kind, flags, id) + data


@lru_cache(maxsize=1_024)
def header_frames(status: int, fields: Fields, flags: int = 0, start: bytes = b"") -> tuple[bytes, ...]:
    """Encode the headers of a response, or its trailers, as frames. They often repeat, so the result is cached.

    Join the returned parts with the number of the stream.

    status: 0 for trailers.
    start: precedes the fields.

    Raises ValueError if a name or value contains invalid characters.
    """
    block = start + encode_fields(((":status", str(status)), *fields) if status else fields)
    parts, kind = [b""], HEADERS
    while True:
        part, block = block[:FRAME_BYTES_MAX], block[FRAME_BYTES_MAX:]
        parts[-1] += len(part).to_bytes(3, "big") + bytes((kind, flags | (0 if block else END_HEADERS)))
        parts.append(part)
        if not block:
            return tuple(parts)
        kind, flags = CONTINUATION, 0
