"""Checksums of states that are equal on correct replicas, also if their programs differ by an allowed edit.

Each attribute and each field has its own checksum: the sum of the hashes of its values, each hashed together
with the keys and positions that lead to it. So the order of sets, dictionaries and fields does not count, a
value can be added in pieces, and two programs compare the fields that both of them have.

Strict checksums also cover what may differ between equal replicas, such as the order of dictionaries.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice, repeat
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgspec
from msgspec import inspect as mi

from ...schema.field_types import as_text
from ...schema.type_info import RecordInfo, children, types_in
from ...wire.results import canonical_number
from ..encoding.layout import Access, Layout, Variant, positions_by_class
from .keys import as_decoded, encoded_keys, key_fields

CHUNK_VALUES_MAX: Final = 4_096

STRICT: Final = "~"
"""The names of strict checksums begin with this. So they come last, and are cut off first."""

_ENCODE: Final = msgspec.msgpack.Encoder(enc_hook=as_text).encode


def differing(one: Mapping[str, int], other: Mapping[str, int]) -> list[str]:
    """The names that both have, with different checksums."""
    return sorted(name for name in one.keys() & other.keys() if one[name] != other[name])


def fingerprint(result: Any, others: Iterable[Any] = ()) -> int:
    """A number that changes if results of this type get another encoding.

    others: the types whose records an untyped result may contain.
    """
    try:
        infos = types_in(result)
    except NameError:  # The annotation contains a name that exists only for type checkers.
        return 0
    if any(isinstance(info, mi.AnyType | mi.CustomType) for info in infos):
        infos += [info for other in others for info in types_in(other) if isinstance(info, RecordInfo)]
    return crc32(_ENCODE(sorted(set(map(_described, infos)))))


def _described(info: mi.Type) -> str:
    options = getattr(getattr(info, "cls", None), "__struct_config__", None)
    encoding = [getattr(options, name, None) for name in ("tag", "tag_field", "array_like", "omit_defaults")]
    fields = [field.encode_name for field in getattr(info, "fields", ())]
    return repr((type(info).__name__, len(list(children(info))), encoding, fields))


class _Column(NamedTuple):
    """Values that belong to one checksum.

    seeds: for each value, the hash of the way to it.
    above: the names of the fields on that way. A type that contains itself uses them again.
    is_ordered: positions in lists are part of that way. has_key_fields: so are the fields of records that are keys.
    """

    name: str
    layout: Layout
    values: Iterator[Any]
    seeds: Iterator[int]
    above: Mapping[object, str]
    is_ordered: bool
    has_key_fields: bool


def add_checksums(
    sums: dict[str, int], name: str, layout: Layout, value: Any, start: int | None, orders: dict[str, int]
) -> None:
    """Add a decoded value, or a piece of a collection, to the checksums.

    start: the number of items before this piece. None: the order of lists does not count, at any depth.
    orders: gets the checksums of the order of dictionaries.
    """
    for fields in sorted({"", ", ".join(key_fields(layout))}):
        # The checksums with the fields of keys have them in their names, because an edit may add one.
        label = f"{name}[{fields}]" if fields else name
        root = _Column(label, layout, iter([value]), iter([0]), {}, start is not None, bool(fields))
        _add_root(sums, orders, root, value, start or 0)


def _add_root(sums: dict[str, int], orders: dict[str, int], root: _Column, value: Any, start: int) -> None:
    sums.setdefault(root.name, 0)
    variant = root.layout.get(type(value))
    stack = (
        list(_inside(orders, root, variant, [value], [0], start))
        if variant and variant.is_collection
        else [root]
    )
    while stack:
        column = stack[-1]
        if values := list(islice(column.values, CHUNK_VALUES_MAX)):
            stack += _add_chunk(sums, orders, column, values, list(islice(column.seeds, len(values))))
        else:
            stack.pop()


def _add_chunk(
    sums: dict[str, int], orders: dict[str, int], column: _Column, values: list[Any], seeds: list[int]
) -> Iterator[_Column]:
    """Add the values themselves, and yield the columns inside them."""
    for kind, positions in positions_by_class(values).items():
        group, variant = list(map(values.__getitem__, positions)), column.layout.get(kind)
        hashes = list(map(crc32, _encoded(group, variant), map(seeds.__getitem__, positions)))
        sums[column.name] = (sums.get(column.name, 0) + sum(hashes)) & 0xFFFF_FFFF
        if variant is not None:
            yield from _inside(orders, column, variant, group, hashes)


def _encoded(values: Sequence[Any], variant: Variant | None) -> Iterator[bytes]:
    """What is hashed of values of one class, without the values inside them."""
    if variant is None:  # A missing field, or what `__post_init__` has made of one.
        return repeat(b"")
    if variant.branches or variant.record is not None:
        return repeat(_ENCODE([variant.tag]))
    return map(_ENCODE, map(canonical_number, values) if variant.kind is float else values)


def _inside(
    orders: dict[str, int],
    column: _Column,
    variant: Variant,
    values: Sequence[Any],
    hashes: Sequence[int],
    start: int = 0,
) -> Iterator[_Column]:
    for branch in variant.branches:
        name, above = column.name, column.above
        if branch.stored is None:
            owners = chain.from_iterable(map(repeat, hashes, map(len, values)))
            positions = chain.from_iterable(range(start, start + len(each)) for each in values)
            seeds: Iterator[int] = owners
            if branch.access is Access.VALUES:
                keys = encoded_keys(variant.branches[0], values, has_fields=column.has_key_fields)
                order = orders.get(f"{name} order", 0) + sum(map(crc32, keys, positions))
                orders[f"{name} order"], seeds = order & 0xFFFF_FFFF, map(crc32, keys, owners)
            elif branch.access is Access.ITEMS and column.is_ordered:
                seeds = map(crc32, map(_ENCODE, positions), owners)
        else:
            tag = "" if variant.tag is None else f".{variant.tag}"
            field = variant.record or branch, branch.stored
            name = above.get(field, f"{name}{tag}.{branch.stored}")
            above = {**above, field: name}
            seeds = map(crc32, repeat(_ENCODE(branch.stored)), hashes)
        inner = as_decoded(variant, branch, values)
        yield _Column(name, branch.layout, inner, seeds, above, column.is_ordered, column.has_key_fields)
