"""Checksums of states that are equal on correct replicas, also if their programs differ by an allowed edit.

Each attribute and each field has its own checksum: the sum of the hashes of its values, each hashed together
with the keys and positions that lead to it. So the order of sets, dictionaries and fields does not count, a
value can be added in pieces, and two programs compare the fields that both of them have.

Strict checksums also cover what may differ between equal replicas, such as the order of dictionaries.

A name covers the same values in every program that has it: those at one path of fields. A type that contains itself
has any number of paths, so its deep values share one checksum, whose name only programs with the same type have.

If a release adds a field to a record that is a key, the values are still compared, but not to which key each belongs. In a
recursive type, paths that repeat fields more than twice share one checksum.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice, repeat
from typing import Any, Final, NamedTuple
from zlib import crc32

from ...raft.wire.keyed import canonical_number
from ...schema.wide_values import encode_each
from ...state.machine.checksums import _ENCODE, _MASK, STRICT
from .hashed_keys import as_decoded, encoded_keys, key_fields
from .layout import Access, Branch, Layout, Variant, positions_by_class

CHUNK_VALUES_MAX: Final = 4_096

REPEATS_MAX: Final = 2
"""In a recursive type, a path of fields has its own checksum as long as it repeats fields at most this often."""

_BY_PATH: Final = "@path"
"""The suffix of the checksum names for fields of a recursive type.

Without it, they would be compared with checksums of release 0.3.0 that have the same names but cover other values.
"""


class _Place(NamedTuple):
    """The checksum that a value belongs to.

    name: the name of that checksum.
    path: the fields that lead to the value.
    former: the name of the checksum in release 0.3.0.
    above: the former names of the fields on the path.
    repeats: how often the path has passed one of those fields again.
    deep: the name for the values beyond `REPEATS_MAX`, or None if the type is not recursive.
    """

    name: str
    path: str
    former: str
    above: Mapping[object, str]
    repeats: int
    deep: str | None

    def of_field(self, variant: Variant, branch: Branch) -> _Place:
        step = f".{branch.stored}" if variant.tag is None else f".{variant.tag}.{branch.stored}"
        path, field = self.path + step, (variant.record or branch, branch.stored)
        if self.deep is None:
            return _Place(path, path, path, self.above, 0, None)
        former, repeats = self.above.get(field, self.former + step), self.repeats + (field in self.above)
        name = path + _BY_PATH if repeats <= REPEATS_MAX else self.deep
        return _Place(name, path, former, {**self.above, field: former}, repeats, self.deep)


class _Column(NamedTuple):
    """Values that belong to one checksum.

    seeds: for each value, the hash of the keys, positions and fields that lead to it.
    is_ordered: whether the seeds include positions in lists.
    has_key_fields: whether they include the fields of records that are dictionary keys.
    start: the position of the first item of the outermost collections.
    """

    place: _Place
    layout: Layout
    values: Iterator[Any]
    seeds: Iterator[int]
    is_ordered: bool
    has_key_fields: bool
    start: int


class _Sums(NamedTuple):
    """The checksums that `add_checksums` fills: of values, of the order of dictionaries, and for release 0.3.0."""

    values: dict[str, int]
    orders: dict[str, int]
    former: dict[str, int]

    def add_values(self, place: _Place, total: int) -> None:
        _add(self.values, place.name, total)
        if place.name != place.former:
            _add(self.former, place.former, total)

    def add_order(self, place: _Place, total: int) -> None:
        _add(self.orders, f"{place.name} order", total)
        if place.name != place.former:
            _add(self.former, f"{STRICT}{place.former} order", total)


def _add(sums: dict[str, int], name: str, total: int) -> None:
    sums[name] = (sums.get(name, 0) + total) & _MASK


def add_checksums(
    sums: dict[str, int],
    name: str,
    layout: Layout,
    value: Any,
    start: int | None,
    orders: dict[str, int],
    former: dict[str, int] | None = None,
) -> None:
    """Add a decoded value, or a piece of a collection, to the checksums. They are sums modulo 2**32.

    start: the number of items before this piece, also if it is a field of the value.
        None: the order of lists does not count, at any depth.
    orders: gets the checksums of the order of dictionaries.
    former: gets the checksums that release 0.3.0 has instead for a recursive type, with `STRICT` before an order.
    """
    all_sums = _Sums(sums, orders, {} if former is None else former)
    for place in _roots(name, layout):
        root = _Column(
            place, layout, iter([value]), iter([0]), start is not None, place.name != name, start or 0
        )
        _add_root(all_sums, root, value)


def _roots(name: str, layout: Layout) -> Iterator[_Place]:
    shape = _recursive_shape(layout)
    for fields in sorted({"", ", ".join(key_fields(layout))}):
        # A checksum that covers the fields of keys lists them in its name, because a later release may add a field.
        label = f"{name}[{fields}]" if fields else name
        yield _Place(label, label, label, {}, 0, None if shape is None else f"{label}...@{shape:08x}")


def checksums_of(name: str, sums: Mapping[str, int]) -> dict[str, int]:
    """Select the checksums of one attribute and of its fields."""
    prefixes = tuple(name + end for end in ".[@")
    return {each: total for each, total in sums.items() if f"{each}.".startswith(prefixes)}


def are_of_layout(sums: Mapping[str, int], name: str, layout: Layout) -> bool:
    """Whether `add_checksums` can continue these checksums of an attribute.

    It cannot if they cover bytes, have a field that this type lacks, or have the names of an earlier release.
    """
    roots = list(_roots(name, layout))
    return all(root.name in sums for root in roots) and all(
        any(each == root.deep or _has_name(root, layout, each) for root in roots) for each in sums
    )


def _has_name(place: _Place, layout: Layout, name: str) -> bool:
    """Whether the values at this place, or those inside them, have a checksum with this name."""
    if place.name == name or not name.startswith(f"{place.path}."):
        return place.name == name
    variants = list(layout.values())
    # The items of a collection count towards the same checksum as the collection itself.
    for variant in variants:
        for branch in variant.branches:
            if branch.stored is None:
                variants += [each for each in branch.layout.values() if each not in variants]
            elif _has_name(place.of_field(variant, branch), branch.layout, name):
                return True
    return False


def subtract_checksums(sums: dict[str, int], removed: Mapping[str, int]) -> None:
    """Take the checksums of values that no longer exist out of the sums."""
    for name, total in removed.items():
        _add(sums, name, -total)


def _recursive_shape(layout: Layout) -> int | None:
    """Return a checksum of the classes and fields of a recursive type, or None if no field contains itself."""
    if not layout.is_recursive:
        return None
    numbers = {variant: number for number, variant in enumerate(dict.fromkeys(layout.within()))}
    fields = ((each, branch) for each in numbers for branch in each.branches if branch.stored is not None)
    if not any(each in branch.layout.within() for each, branch in fields):
        return None
    shape = [
        (
            getattr(each.record, "__name__", None),
            each.tag,
            [
                (branch.stored, [numbers[inner] for inner in branch.layout.values()])
                for branch in each.branches
            ],
        )
        for each in numbers
    ]
    return crc32(_ENCODE(shape))


def _add_root(sums: _Sums, root: _Column, value: Any) -> None:
    sums.add_values(root.place, 0)
    variant = root.layout.get(type(value))
    stack = list(_inside(sums, root, variant, [value], [0])) if variant and variant.is_collection else [root]
    while stack:
        column = stack[-1]
        if values := list(islice(column.values, CHUNK_VALUES_MAX)):
            stack += _add_chunk(sums, column, values, list(islice(column.seeds, len(values))))
        else:
            stack.pop()


def _add_chunk(sums: _Sums, column: _Column, values: list[Any], seeds: list[int]) -> Iterator[_Column]:
    """Add the hashes of these values to their checksum, and yield the fields and items inside them to add next."""
    for kind, positions in positions_by_class(values).items():
        group, variant = list(map(values.__getitem__, positions)), column.layout.get(kind)
        hashes = list(map(crc32, _encoded(group, variant), map(seeds.__getitem__, positions), strict=False))
        sums.add_values(column.place, sum(hashes))
        if variant is not None:
            yield from _inside(sums, column, variant, group, hashes)


def _encoded(values: Sequence[Any], variant: Variant | None) -> Iterable[bytes]:
    """Return the bytes to hash for each of these values of one class, without the values inside them."""
    if variant is None:
        # The field is missing, or `__post_init__` has given it a class that its annotation does not name.
        return repeat(b"")
    if variant.branches or variant.record is not None:
        return repeat(_ENCODE([variant.tag]))
    return (
        map(_ENCODE, map(canonical_number, values)) if variant.kind is float else encode_each(values, _ENCODE)
    )


def _inside(
    sums: _Sums,
    column: _Column,
    variant: Variant,
    values: Sequence[Any],
    hashes: Sequence[int],
) -> Iterator[_Column]:
    start = column.start
    for branch in variant.branches:
        place = column.place
        if branch.stored is None:
            owners = chain.from_iterable(map(repeat, hashes, map(len, values), strict=False))
            positions = chain.from_iterable(range(start, start + len(each)) for each in values)
            seeds: Iterator[int] = owners
            if branch.access is Access.VALUES:
                keys = encoded_keys(variant.branches[0], values, has_fields=column.has_key_fields)
                sums.add_order(place, sum(map(crc32, keys, positions, strict=False)))
                seeds = map(crc32, keys, owners, strict=False)
            elif branch.access is Access.ITEMS and column.is_ordered:
                seeds = map(crc32, map(_ENCODE, positions), owners, strict=False)
        else:
            place = place.of_field(variant, branch)
            seeds = map(crc32, repeat(_ENCODE(branch.stored)), hashes)
        inner = as_decoded(variant, branch, values)
        yield _Column(
            place,
            branch.layout,
            inner,
            seeds,
            column.is_ordered,
            column.has_key_fields,
            0 if branch.stored is None else start,
        )
