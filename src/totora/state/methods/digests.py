"""`Digests`: recognises a retry with an idempotency key, in every process and version of a program."""

from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from functools import partial
from hashlib import blake2b
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ...errors import VersionTooNew
from ...raft.wire.keyed import canonical_number
from ...schema.copies import with_fields
from ...schema.field_types import as_text
from ...schema.models import UNSET_KEY, encode, encode_member
from ...schema.schema import Schema
from ...schema.translation import ToStored
from ...schema.type_info import SetField, set_any_field

FINGERPRINT_BYTES: Final = 16


class Digests:
    """Encodes the values of one type canonically, so that a retry gets the same digest as the first call.

    may_grow: another release may have more or fewer fields with defaults.
    """

    def __init__(self, schema: Schema, *, may_grow: bool = False) -> None:
        self._without_defaults: Final = ToStored(
            _with_marked_defaults(schema) if may_grow else Schema("any"), 1
        )
        self._forms: Final = [ToStored(schema, each, is_strict=True) for each in sorted(schema.versions)]

    def canonical(self, value: Any, assign: SetField = set_any_field) -> tuple[bytes, bytes]:
        """Return two encodings of a value that do not depend on the order of any set or dictionary.

        The first is complete. If the type may grow, the second leaves out the fields that have their defaults.
        """
        whole, shorten = self._encoded(ordered := sorted_copy(value, assign)), self._without_defaults
        return whole, _normalized(shorten(encode(ordered))) if shorten.is_needed else whole

    def _encoded(self, value: Any) -> bytes:
        encoded = encode(value)
        for to_stored in self._forms:  # Use the earliest version that can express the value.
            with suppress(VersionTooNew):
                encoded = to_stored(encoded)
                break
        return _normalized(encoded)


def _normalized(encoded: bytes) -> bytes:
    # The encoding stays as it is if it cannot be normalized, for example because records are the keys of a dictionary.
    with suppress(TypeError, ValueError):
        encoded = encode(_canonical(msgspec.msgpack.decode(encoded)))
    return encoded


def _with_marked_defaults(schema: Schema) -> Schema:
    """Return a schema with which values can be encoded without the fields that have their default values.

    The schema pretends that version 2 has added each field with a default. The ordinary conversion to version 1 then
    leaves these defaults out.
    """
    records = (
        replace(record, fields=tuple(replace(each, since=2 if each.default else 1) for each in record.fields))
        for record in schema.records
    )
    return Schema(schema.kind, tuple(records))


def hashed(encoded: bytes) -> bytes:
    return blake2b(encoded, digest_size=FINGERPRINT_BYTES).digest()


def _rank(value: Any) -> bytes:
    return encode_member(as_text(value))


def sorted_copy(value: Any, assign: SetField) -> Any:
    """Return a copy with sorted dictionaries, and sorted sequences in place of sets. What was hashable still is."""
    if isinstance(value, Enum):
        return value
    sort = partial(sorted_copy, assign=assign)
    if isinstance(value, set | frozenset):
        members = sorted(map(sort, value), key=_rank)
        return tuple(members) if isinstance(value, frozenset) else members
    if isinstance(value, dict):
        items = zip(map(sort, value), map(sort, dict.values(value)), strict=True)
        return dict(sorted(items, key=lambda item: _rank(item[0])))
    if isinstance(value, list | tuple):
        kind: Callable[[Any], Any] = list if isinstance(value, list) else tuple
        return kind(map(sort, value))
    return with_fields(value, sort, assign)


def _canonical(value: Any) -> Any:
    """Return a decoded value with sorted dictionaries, without `model_fields_set`, and with 1 in place of 1.0."""
    if type(value) is dict:
        items = (
            (encode(_canonical(key)), _canonical(inner)) for key, inner in value.items() if key != UNSET_KEY
        )
        return dict(sorted(items, key=lambda item: item[0]))
    if type(value) in (list, tuple):
        return list(map(_canonical, value))
    return canonical_number(value) if type(value) is float else value


def overlap(first: bytes, retry: bytes) -> bool:
    """Whether a call with an idempotency key is a retry of the first: their concatenated digests have one in common."""
    size = FINGERPRINT_BYTES
    known, given = ({each[at : at + size] for at in range(0, len(each), size)} for each in (first, retry))
    return bool(known & given)
