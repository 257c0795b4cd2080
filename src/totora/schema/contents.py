"""`content_of`: the data in a value, in a form that can be compared without running any `__eq__` of the user."""

from collections import deque
from collections.abc import Hashable, Iterable
from enum import Enum
from math import isnan
from typing import Any, Final, cast

from .type_info import MAPS, field_values_of

ATTRIBUTE_LEVELS_MAX: Final = 6
"""The depth up to which attributes that are not fields are compared.

It is limited, because such an attribute may be a graph with very many paths.
"""

_SCALARS: Final = (str, bytes, int, type(None))
_MODULES_OF_SCALARS: Final = ("datetime", "decimal", "uuid", "pathlib", "ipaddress")
"""The modules whose classes count as scalars.

They are given by name, because state machines must import no clock and no randomness.
"""


def content_of(value: Any, skipped: set[int], levels: int = ATTRIBUTE_LEVELS_MAX) -> Hashable:
    """Copy the scalars in a value into a form that can be compared later. Other objects count only with their type.

    The order of sets and dictionaries does not count.

    skipped: the IDs of collections and records to leave out. It includes those that contain this value, so that the
        recursion ends at a cycle.
    levels: the number of nested collections and records that are entered.
    """
    kind: type = type(value)  # `isinstance` would evaluate a lazy object.
    if issubclass(kind, Enum):
        return kind, value.name
    if issubclass(kind, _SCALARS):
        return cast(Hashable, value)
    if issubclass(kind, float) and not isnan(value):
        return cast(Hashable, value)  # Decoding makes 6.0 of 6, and they must stay equal.
    if issubclass(kind, float | bytearray) or kind.__module__ in _MODULES_OF_SCALARS:
        # The text is compared, because NaN would not equal itself.
        return repr(value)
    if id(value) in skipped or levels <= 0:
        return cast(Hashable, (kind, None))
    parts: Iterable[Any]
    if issubclass(kind, MAPS):
        parts = list(value.items())
    elif issubclass(kind, list | tuple | set | frozenset | deque):
        parts = value
    else:
        parts = field_values_of(value).values()
    skipped.add(id(value))
    contents = [content_of(part, skipped, levels - 1) for part in parts]
    skipped.remove(id(value))
    is_unordered = issubclass(kind, (*MAPS, set, frozenset))
    return cast(Hashable, (kind, frozenset(contents) if is_unordered else tuple(contents)))
