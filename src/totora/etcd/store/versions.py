"""Versions of keys. Each contains its key-value pair in the encoding of the API, so that responses only join bytes."""

from collections.abc import Iterable
from functools import lru_cache

import msgspec

from ..wire.protobuf import varint


class Version(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key after a change.

    data: the length of the encoded `KeyValue`, and the encoded `KeyValue`. That of a deletion has only a key and `changed`.
    created: the revision that created the key.
    changed: the revision of the change.
    count: the number of changes since the key was created; 0: the change deleted it.
    lease: the lease that the key depends on; 0: none.
    number: the number of the change among all changes of the store, from 0 on. A revision can have several changes.
    """

    data: bytes
    created: int
    changed: int
    count: int
    lease: int
    number: int


def version_of(
    key: bytes, value: bytes, created: int, changed: int, count: int, lease: int, number: int
) -> Version:
    """Create the `Version` that records a key's value and revisions after a put."""
    changed_data = varint(changed)
    head = b"".join(
        (
            b"\n",
            varint(len(key)),
            key,
            b"\x10",
            changed_data if created == changed else varint(created),
            b"\x18",
            changed_data,
            b"\x20",
            varint(count),
        )
    )
    if value:
        head += b"\x2a" + varint(len(value))
    tail = b"\x30" + varint(lease) if lease else b""
    data = b"".join((varint(len(head) + len(value) + len(tail)), head, value, tail))
    return Version(data, created, changed, count, lease, number)


def deletions(names: Iterable[str], changed: int, number: int) -> list[Version]:
    """Create the versions that record the deletion of these keys at revision `changed`.

    names: the keys as text in the encoding Latin-1.
    number: the number of the first deletion among all changes of the store.
    """
    tail = b"\x18" + varint(changed)
    return [
        Version(_head(len(name), len(tail)) + name.encode("latin-1") + tail, 0, changed, 0, 0, each)
        for each, name in enumerate(names, number)
    ]


@lru_cache(maxsize=1_024)
def _head(key_bytes: int, tail_bytes: int) -> bytes:
    """Return the bytes that precede the key in the encoded version of a deleted key."""
    size = varint(key_bytes)
    return varint(1 + len(size) + key_bytes + tail_bytes) + b"\n" + size


def pair_of(data: bytes) -> memoryview:
    """Return the encoded `KeyValue` in a `Version.data`."""
    return memoryview(data)[_after(data, 0) :]


def key_of(data: bytes) -> bytes:
    """Return the key in a `Version.data`."""
    size, at = _number(data, _after(data, 0) + 1)
    return data[at : at + size]


def value_of(data: bytes) -> bytes:
    """Return the value in a `Version.data`."""
    at = _value_at(data)
    if data[at : at + 1] != b"\x2a":
        return b""
    size, at = _number(data, at + 1)
    return data[at : at + size]


def without_value(version: Version) -> bytes:
    """Return a `Version.data` with its value left out."""
    data = version.data
    head = data[_after(data, 0) : _value_at(data)]
    tail = b"\x30" + varint(version.lease) if version.lease else b""
    return b"".join((varint(len(head) + len(tail)), head, tail))


def _value_at(data: bytes) -> int:
    """Return the offset of the value in a version's data, which follows the key and three numeric fields."""
    size, at = _number(data, _after(data, 0) + 1)
    at += size
    for _ in range(3):
        at = _after(data, at + 1)
    return at


def _after(data: bytes, at: int) -> int:
    """Return the offset after the protobuf varint that begins at `at`."""
    while data[at] > 127:
        at += 1
    return at + 1


def _number(data: bytes, at: int) -> tuple[int, int]:
    """Decode the protobuf varint at offset `at`, and return it with the offset after it."""
    number = shift = 0
    while (byte := data[at]) > 127:
        number |= (byte & 127) << shift
        shift += 7
        at += 1
    return number | byte << shift, at + 1
