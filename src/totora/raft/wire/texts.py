"""Makes the texts of errors encodable. Python's texts may have lone surrogates, for example from `json.loads`; UTF-8 has none."""

from __future__ import annotations

from typing import Any, TypeVar

import msgspec

from ...schema.copies import with_fields

T = TypeVar("T")


def escaped(value: T) -> T:
    """Return a text or a message with an escape sequence in place of each lone surrogate."""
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
