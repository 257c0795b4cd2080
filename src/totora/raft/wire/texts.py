"""Prepares the texts that nodes and clients exchange, such as those of errors."""

from typing import Any

import msgspec

from ...schema.copies import with_fields
from ...types import LockHolder


def escaped[T](value: T) -> T:
    """Return a text or a message with an escape sequence in place of each lone surrogate.

    Python's texts may have those, for example from `json.loads`, but UTF-8 cannot encode them.
    """
    found: Any = value
    if isinstance(value, str):
        found = str.encode(value, errors="backslashreplace").decode()
    elif type(value) in (list, tuple):
        found = type(found)(map(escaped, found))
    elif type(value) is dict:
        found = dict(map(escaped, found.items()))
    elif isinstance(value, msgspec.Struct):
        found = with_fields(value, escaped)
    result: T = found
    return result


def printable(text: str) -> str:
    """Escape line breaks and other control characters, so that a user's text cannot forge a line or control a terminal."""
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


def describe_waiting(writers: int) -> str:
    """Return how many writers wait for the write lock, as in "2 writers wait"."""
    return "1 writer waits" if writers == 1 else f"{writers:,} writers wait"


def describe_holder(holder: LockHolder) -> str:
    """Return a sentence about the holder of the write lock, without its statement."""
    client = "" if holder.client is None else f" of {holder.client}"
    return f"{holder.name}{client} has held the write lock for {holder.duration_s:,.1f} s (ID {holder.id})"
