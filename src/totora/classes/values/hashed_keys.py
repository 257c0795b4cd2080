"""The keys of dictionaries in checksums: equal keys have equal encodings, in every program that allows them."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, repeat
from typing import Any, Final

import msgspec

from ...raft.wire.keyed import canonical_number
from ...schema.field_types import as_text
from ...schema.wide_values import encode_each
from .layout import Access, Branch, Layout, Variant, positions_by_class
from .unset_fields import class_defaults, decoded_default

DEPTH_MAX: Final = 32
"""The nesting depth up to which checksums cover the fields of records inside a dictionary key."""

_ENCODE: Final = msgspec.msgpack.Encoder(enc_hook=as_text).encode


def key_fields(layout: Layout) -> list[str]:
    """Return the stored names of the fields of all records that are keys, or inside keys, at any depth."""
    keys = (
        branch.layout for each in layout.within() for branch in each.branches if branch.access is Access.KEYS
    )
    records = {each for key in keys for each in key.within() if each.record is not None}
    return sorted(str(branch.stored) for each in records for branch in each.branches)


def hashes_records(layout: Layout) -> bool:
    """Whether records are keys or members of sets, so that decoding merges those that have become equal."""
    branches = (branch for each in layout.within() for branch in each.branches)
    hashed = (branch.layout for branch in branches if branch.access in (Access.KEYS, Access.MEMBERS))
    return any(each.record is not None for inner in hashed for each in inner.within())


def encoded_keys(branch: Branch, dictionaries: Sequence[Any], *, has_fields: bool) -> list[bytes]:
    """Encode the keys of these dictionaries for checksums, so that equal keys have equal bytes.

    has_fields: include the fields of keys that are records. Then only programs with the same `key_fields` get the same
        bytes.
    """
    keys = list(branch.take(dictionaries))
    if any(each.record is not None or each.kind in (float, frozenset) for each in branch.layout.within()):
        keys = _canonical(keys, branch.layout, DEPTH_MAX if has_fields else 0)
    return encode_each(keys, _ENCODE)


def _canonical(keys: list[Any], layout: Layout, depth: int) -> list[Any]:
    """Convert keys into plain values that do not depend on the order of fields and set members.

    depth: the number of levels of nested records whose fields are included.
    """
    found: list[Any] = [None] * len(keys)
    for kind, positions in positions_by_class(keys).items() if keys else ():
        group = list(map(keys.__getitem__, positions))
        if (variant := layout.get(kind)) is not None:
            for position, each in zip(positions, _canonical_group(group, variant, depth), strict=False):
                found[position] = each
    return found


def _canonical_group(keys: list[Any], variant: Variant, depth: int) -> Iterable[Any]:
    """Convert keys of one class into plain values that do not depend on the order of fields and set members.

    Scalars, and tuples of them, keep their usual encodings.
    """
    branches = variant.branches
    if variant.record is not None:
        branches = tuple(sorted(branches, key=lambda branch: str(branch.stored))) if depth else ()
        depth -= 1
    columns = [_canonical(list(as_decoded(variant, each, keys)), each.layout, depth) for each in branches]
    if variant.record is not None:
        return zip(repeat(variant.tag), *columns)
    if variant.is_collection:
        items = iter(columns[0])
        lists = (list(islice(items, len(key))) for key in keys)
        return (
            lists
            if variant.branches[0].access is Access.ITEMS
            else (sorted(encode_each(each, _ENCODE)) for each in lists)
        )
    if columns:
        return zip(*columns, strict=True)
    return map(canonical_number, keys) if variant.kind is float else keys


def as_decoded(variant: Variant, branch: Branch, values: Sequence[Any]) -> Iterator[Any]:
    """Take a field or the items from all these values, with defaults as decoding would give them.

    Otherwise an unset field would give the default in its class, such as 0 where a stored one gives 0.0.
    """
    default = class_defaults(variant.kind).get(branch.name, msgspec.UNSET)
    if default is msgspec.UNSET or (decoded := decoded_default(variant.kind, branch.name)) is default:
        return branch.take(values)
    return (decoded if each is default else each for each in branch.take(values))
