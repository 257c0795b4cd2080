"""Cursors for paging: the position in an index with a checksum, as text that can go into a URL."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from contextlib import suppress
from zlib import crc32

from ....errors import InvalidRequest
from .definitions import Definition


def cursor_of(index: Definition, entry: bytes) -> str:
    return urlsafe_b64encode(entry + crc32(entry, index.mark).to_bytes(4)).decode().rstrip("=")


def entry_of(index: Definition, cursor: object) -> bytes:
    """Decode a cursor into an index entry. Raises InvalidRequest unless `cursor_of` gives exactly this text."""
    if isinstance(cursor, str):
        with suppress(ValueError):
            entry = urlsafe_b64decode(cursor + "==")[:-4]
            if entry and cursor_of(index, entry) == cursor:
                return entry
    raise InvalidRequest(f"this is no cursor of {index.label}: pass `next` or `previous` of one of its pages")
