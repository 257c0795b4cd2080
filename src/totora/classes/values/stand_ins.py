"""Replaces *wide values* (huge integers and lone surrogates), to verify the `Builder` against msgspec.

Only the builder can decode a wide value, so it also decodes what contains one. msgspec decodes the same bytes with an
ordinary value in place of each wide one. If the results differ in anything else, the snapshot fails.
"""

from typing import Any, Final

import msgspec

from ...schema.field_types import as_text
from ...schema.models import is_model
from ...schema.type_info import fields_of
from ...schema.wide_values import decode_wide, may_be_wide
from ..store.pieces import collection_head, items_of

_PRIVATE_USE: Final = {code: code + 0xF0000 for code in range(0xD800, 0xE000)}


def _stand_in(value: int | str) -> int | str:
    """Return an ordinary value in place of a huge integer, or of a text with a lone surrogate.

    It has the same sign or length, for the sake of constraints. An ordinary value is returned as it is.
    """
    if isinstance(value, str):
        return value if value.isascii() else value.translate(_PRIVATE_USE)
    if -(2**63) <= value < 2**64:
        return value
    return hash(value) + (2**62 if value > 0 else -(2**62))


def with_stand_ins(data: Any) -> bytes:
    """Return an encoded value with a stand-in for each huge integer and each text with a lone surrogate."""
    if not may_be_wide(data):
        return bytes(data)
    if (found := items_of(data)) is None:
        wide = decode_wide(data)
        return bytes(data) if wide is None else msgspec.msgpack.encode(_stand_in(wide))
    is_mapping, items = found
    head = collection_head(is_mapping, len(items) // 2 if is_mapping else len(items))
    return b"".join((head, *map(with_stand_ins, items)))


def outline(value: Any) -> tuple[Any, ...]:
    """Describe the classes, values and order in a decoded value as nested tuples, for a comparison.

    A huge integer or a text with a lone surrogate gets the same description as its stand-in.
    """
    kind: Any = type(value)
    if kind in (int, str):
        return kind, _stand_in(value)
    if isinstance(value, set | frozenset):
        return kind, frozenset(map(outline, value))
    if isinstance(value, dict):
        return kind, *map(outline, value), *map(outline, value.values())
    if isinstance(value, list | tuple):
        return kind, *map(outline, value)
    names = (*fields_of(kind), "model_fields_set") if is_model(kind) else fields_of(kind)
    if names:
        return kind, *map(outline, [getattr(value, name, msgspec.UNSET) for name in names])
    if (text := as_text(value)) is not value:
        return kind, outline(text)
    # Other values are compared by their encoding. `==` would fail for NaN, and for records without fields that are
    # compared by identity.
    try:
        return kind, msgspec.msgpack.encode(value)
    except TypeError:
        # UNSET has no encoding, and an object that a record's code has created may have none. Only their class counts.
        return (kind,)
