"""`checked_size`: refuses a value that is far too large, before it is encoded or copied.

The encoder of msgspec has no limit, and a small list may refer to one large text many times.
`encode_small` gives it a limit, and so needs no walk over the value in Python.
"""

from collections.abc import Collection
from enum import Enum
from typing import Any, Final

import msgspec
from msgspec.structs import astuple

from ..config import BATCH_BYTES_MAX, ENTRY_BYTES_MAX
from ..errors import EntryTooLarge
from .analyses import once_per_type
from .copies import CONSTANT
from .signatures import function_signature
from .type_info import MAPS, field_values_of

ENCODED_BYTES_MAX: Final = 2 * BATCH_BYTES_MAX + ENTRY_BYTES_MAX
"""The size beyond which a request is refused without being encoded.

It is above all limits, also that of a query, so that the error for a small excess has the exact size.
"""

SMALL_BYTES_MAX: Final = 8 << 10
"""The size limit of `encode_small`.

Each call creates a buffer of this size, so a larger one would slow down the usual values.
"""

_ENCODE_INTO: Final = msgspec.msgpack.Encoder().encode_into
_COLLECTIONS: Final = (list, tuple, set, frozenset)
_TEXTS: Final = (str, bytes, bytearray, memoryview, msgspec.Raw)


def encode_small(value: object) -> bytes:
    """Encode a value whose size was not checked.

    Raises BufferError beyond SMALL_BYTES_MAX, and the errors of msgspec.
    """
    buffer = bytearray(SMALL_BYTES_MAX)
    # The view enforces the size limit, because Python raises BufferError instead of enlarging a buffer that has a view.
    view = memoryview(buffer)
    _ENCODE_INTO(value, buffer)
    del view
    return bytes(buffer)


def checked_size(value: object) -> int:
    """Return a lower bound of a value's encoded size in bytes.

    Raises EntryTooLarge beyond `ENCODED_BYTES_MAX`, and RecursionError if the value is too deep or contains itself.
    """
    return _add((value,), 0)


def _add(values: Collection[Any], size_bytes: int) -> int:
    size_bytes += len(values)
    for value in values:
        kind: Any = type(value)
        if kind is str or kind is bytes:
            size_bytes += len(value)
        elif kind in CONSTANT:
            continue
        elif isinstance(value, msgspec.Struct):
            fields = _without_defaults(value) if kind.__struct_config__.omit_defaults else astuple(value)
            size_bytes = _add(fields, size_bytes)
        elif isinstance(value, _COLLECTIONS):
            size_bytes = _add(value, size_bytes)
        elif isinstance(value, MAPS):
            size_bytes = _add((*value, *value.values()), size_bytes)
        elif isinstance(value, _TEXTS):
            size_bytes += len(value)
        elif not isinstance(value, Enum):
            size_bytes = _add(field_values_of(value).values(), size_bytes)
    if size_bytes > ENCODED_BYTES_MAX:
        raise EntryTooLarge(size_bytes, ENTRY_BYTES_MAX, is_partial=True)
    return size_bytes


def _without_defaults(record: msgspec.Struct) -> list[Any]:
    defaults = _default_ids(type(record))
    return [field for field in astuple(record) if id(field) not in defaults]


@once_per_type
def _default_ids(kind: Any) -> frozenset[int]:
    return frozenset(id(each.default) for each in function_signature(kind).parameters.values())
