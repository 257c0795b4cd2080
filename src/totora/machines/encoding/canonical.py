"""Encodings for values that each replica encodes itself: the timers, events and jobs of transactional commands."""

from __future__ import annotations

from typing import Any

from ...errors import InvalidRequest
from ...schema.depth import DEPTH_MAX, is_too_deep
from ...wire.entries import EntryCodec
from .unset_fields import completed
from .values import in_order


def encode_in_order(codec: EntryCodec[Any], value: Any, depth_max: int = DEPTH_MAX) -> bytes:
    """Bytes that decode to the same value on all replicas, even if a set is given for a list. Raises InvalidRequest."""
    encoded = codec.encode(value)
    if isinstance(value, str | bytes):
        return encoded
    if is_too_deep(
        encoded, depth_max
    ):  # Whether `in_order` has enough stack would depend on the version of Python.
        raise InvalidRequest(
            f"the value has more than {DEPTH_MAX} levels: refer to other records by their keys"
        )
    return codec.encode(in_order(value))


def encode_canonical(codec: EntryCodec[Any], value: Any) -> bytes:
    """The same bytes on all replicas, whichever fields are unset there, and whether a float is 1 or 1.0."""
    return codec.encode(in_order(completed(codec.decode(encode_in_order(codec, value)))))
