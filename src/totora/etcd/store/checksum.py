"""Checksums of all keys. They are computed in steps, so that a node can do other work in between."""

from collections.abc import Iterator
from typing import Final
from zlib import crc32

from .history import History
from .ranges import END

STEP_KEYS: Final = 1_000
STEP_BYTES: Final = 1 << 20
"""A step of the checksum ends when it has read this many bytes, or `STEP_KEYS` keys."""


def checksums(history: History, revision: int) -> Iterator[int]:
    """Compute the checksum of all keys at a revision, and yield it after each step. The last value is the result.

    The history may change between two steps, but it must still contain the revision.
    """
    checksum = 0
    begin: str | None = ""
    while begin is not None:
        size_bytes, following = 0, None
        for count, name in enumerate(history.all_names(begin, END), 1):
            if (version := history.at(name, revision)) is not None:
                checksum = crc32(version.data, checksum)
                size_bytes += len(version.data)
            if count == STEP_KEYS or size_bytes >= STEP_BYTES:
                following = name + "\0"
                break
        yield checksum
        begin = following
