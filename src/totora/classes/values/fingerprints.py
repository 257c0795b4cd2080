"""The digests by which a retry with an idempotency key is recognised. They are equal in every process and program version.

A call has up to three. Its *fingerprint* is that of release 0.3.0, which never changes, because keys outlive an upgrade and
clients of both releases may send the same call. It depends on the order of items in some places: in the values of ready-made
objects, and in and around keys that are sets or records. Its *digest* depends on no order. The third also leaves out all
defaults, so that it stays after an unmarked addition. A retry matches if any of them is known.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from hashlib import blake2b
from itertools import groupby
from typing import Any, Final, Self

import msgspec
from msgspec.structs import replace

from ...errors import VersionTooNew
from ...raft.schema.copies import with_fields
from ...raft.schema.field_types import as_text
from ...raft.schema.models import UNSET_KEY, encode, encode_member
from ...raft.schema.schema import Schema
from ...raft.schema.translation import ToStored
from ...raft.schema.type_info import SetField, set_any_field
from ...raft.wire.results import canonical_number
from .hints import in_order

FINGERPRINT_BYTES: Final = 16


class KeyWithValues(str):
    """An idempotency key for a command whose arguments of type `bytes` are encoded values, as in `Dict.put`.

    values: the `Fingerprints.canonical` forms of each. Only the caller has them, because a set is encoded like a list.
    """

    __slots__ = ("values",)

    values: Sequence[tuple[bytes, bytes]]

    def __new__(cls, key: str, values: Sequence[tuple[bytes, bytes]]) -> Self:
        self = super().__new__(cls, str.__str__(key))
        self.values = values
        return self


class Fingerprints:
    """The digests and canonical forms for one type. may_grow: another release may have more or fewer fields with defaults."""

    def __init__(self, schema: Schema, *, may_grow: bool = False) -> None:
        self._without_defaults: Final = ToStored(
            _with_marked_defaults(schema) if may_grow else Schema("any"), 1
        )
        self._forms: Final = [ToStored(schema, each, is_strict=True) for each in sorted(schema.versions)]

    def of_call(self, message: Any, key: str, assign: SetField) -> list[bytes]:
        """The digests of a call in that order, without those that equal the one before."""
        if isinstance(key, KeyWithValues):
            forms = [
                self._encoded(_with_values(message, each, assign))
                for each in dict.fromkeys(zip(*key.values, strict=True))
            ]
        else:
            forms = list(self.canonical(message, assign))
        return [
            _hashed(each) for each, _ in groupby((self._encoded(in_order(message, assign=assign)), *forms))
        ]

    def canonical(self, value: Any, assign: SetField = set_any_field) -> tuple[bytes, bytes]:
        """An encoding that does not depend on the order of any set or dictionary, and the same without defaults."""
        whole, shorten = self._encoded(ordered := _sorted(value, assign)), self._without_defaults
        return whole, _normalized(shorten(encode(ordered))) if shorten.is_needed else whole

    def _encoded(self, value: Any) -> bytes:
        encoded = encode(value)
        for to_stored in self._forms:  # The earliest version that can express it.
            with suppress(VersionTooNew):
                encoded = to_stored(encoded)
                break
        return _normalized(encoded)


def _with_values(message: Any, values: Sequence[bytes], assign: SetField) -> Any:
    rest = iter(values)
    return _sorted(with_fields(message, lambda field: next(rest) if type(field) is bytes else field), assign)


def _normalized(encoded: bytes) -> bytes:
    with suppress(TypeError, ValueError):  # For example, records are the keys of a dictionary.
        encoded = encode(_canonical(msgspec.msgpack.decode(encoded)))
    return encoded


def _with_marked_defaults(schema: Schema) -> Schema:
    """This type as if version 2 had added each field that has a default."""
    records = (
        replace(record, fields=tuple(replace(each, since=2 if each.default else 1) for each in record.fields))
        for record in schema.records
    )
    return Schema(schema.kind, tuple(records))


def _hashed(encoded: bytes) -> bytes:
    return blake2b(encoded, digest_size=FINGERPRINT_BYTES).digest()


def _rank(value: Any) -> bytes:
    return encode_member(as_text(value))


def _sorted(value: Any, assign: SetField) -> Any:
    """A copy with sorted dictionaries, and sorted sequences in place of sets. What was hashable still is."""
    if isinstance(value, Enum):
        return value
    sort = partial(_sorted, assign=assign)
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
    """A decoded value with sorted dictionaries, without `model_fields_set`, and with 1 in place of 1.0."""
    if type(value) is dict:
        items = (
            (encode(_canonical(key)), _canonical(inner)) for key, inner in value.items() if key != UNSET_KEY
        )
        return dict(sorted(items, key=lambda item: item[0]))
    if type(value) in (list, tuple):
        return list(map(_canonical, value))
    return canonical_number(value) if type(value) is float else value
