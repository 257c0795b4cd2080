"""Compares the named checksums of two states."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, Final, get_args
from zlib import crc32

import msgspec
from msgspec import inspect as mi

from ...schema.field_types import as_text
from ...schema.type_info import RecordInfo, children, class_of, types_in, walk

OF_ROW: Final = "@row"

OF_ROWS: Final = "@rows"
"""The suffixes of the names of checksums that cover the bytes of an attribute and of a table (`equal_rows`)."""

_MASK: Final = 0xFFFF_FFFF

STRICT: Final = "~"
"""The prefix of the names of strict checksums, which may differ even between correct replicas.

It sorts last, so these checksums are cut off first if an entry has no room for all.
"""

DERIVED: Final = f"{STRICT}\0"
"""The prefix of the checksums of stored values that a database has computed from others, as in generated columns."""

COPIES_DERIVED: Final = f"{DERIVED}are copied"
"""The name of a constant checksum, by which a node says that its snapshots contain those values.

Only nodes of release 0.19.0 read it. Without it, they would not repair a difference in those values.
"""

ONLY_NAMED: Final = f"{STRICT}\1"
"""The prefix of a part of the data that is not compared, but counts in the checksum of all parts' names.

Nodes of release 0.19.0 and the checksums in older logs count that name, so they would differ if it were missing.
"""

_ENCODE: Final = msgspec.msgpack.Encoder(enc_hook=as_text).encode


class Checksums(dict[str, int]):
    """The checksums of a state, by their names.

    former: for each attribute with a recursive type, its checksums as totora 0.3.0 computes them, for comparisons with
        that release. There, the values of a field that recurs count in the checksum of its first occurrence. So only
        the sum of these checksums is independent of the classes.
    """

    def __init__(self, sums: Mapping[str, int], former: Mapping[str, Mapping[str, int]]) -> None:
        super().__init__(sums)
        self.former = former


def differing(
    theirs: Mapping[Any, int], mine: Mapping[str, int], key: Callable[[str], object] = str
) -> list[str]:
    """Return the names for which both sides have a checksum, but not the same one.

    key: converts a name to its key in `theirs`.
    """
    names = {name for name, checksum in mine.items() if theirs.get(key(name), checksum) != checksum}
    former = mine.former if isinstance(mine, Checksums) else {}
    # For an attribute with a recursive type, release 0.3.0 can be compared only by the sum of its fields' checksums.
    # The two sums cover the same values only if neither side has a field that the other lacks.
    if former and theirs.keys() <= set(map(key, chain(mine, *former.values()))):
        names.update(
            label
            for label, sums in former.items()
            if all(key(name) in theirs for name in sums)
            and sum(theirs[key(name)] - checksum for name, checksum in sums.items()) & _MASK
        )
    return sorted(names)


def shown(name: str) -> str:
    """Return the name of a checksum as messages show it, without its internal prefix and suffix."""
    return name.removeprefix(DERIVED).removeprefix(STRICT).removesuffix(OF_ROWS).removesuffix(OF_ROW)


def fingerprint(result: Any, others: Iterable[Any] = ()) -> int:
    """Return a number that changes if results of this type get another encoding.

    others: the types whose records an untyped result may contain.
    """
    try:
        infos = _types_in_result(result)
    except NameError:  # The annotation contains a name that exists only for type checkers.
        return 0
    if any(isinstance(info, mi.AnyType | mi.CustomType) for info in infos):
        infos += [info for other in others for info in types_in(other) if isinstance(info, RecordInfo)]
    return _fingerprint_of(map(_described, infos))


def fingerprints_before_additions(result: Any) -> Iterator[tuple[list[str], int]]:
    """Yield fields that a release may have added to one record in a result, and the `fingerprint` without them.

    The candidates are each single field, and each number of last fields. The record may have got `omit_defaults` too.
    """
    try:
        infos = types_in(result)
    except NameError:
        return
    for record in [each for each in infos if isinstance(each, RecordInfo)]:
        fields = record.fields
        for start, end in {(at, end) for at in range(len(fields)) for end in (at + 1, len(fields))}:
            record.fields = fields[:start] + fields[end:]
            others = [_described(each) for each in walk(infos[0]) if each is not record]
            names = [f"{class_of(record).__name__}.{each.name}" for each in fields[start:end]]
            yield names, _fingerprint_of([*others, _described(record)])
            yield names, _fingerprint_of([*others, _described(record, omit_defaults=False)])
        record.fields = fields


def _fingerprint_of(descriptions: Iterable[str]) -> int:
    return crc32(_ENCODE(sorted(set(descriptions))))


def hides_fields(result: Any) -> bool:
    """Whether results of this type can get a field without a change of its `fingerprint`."""
    try:
        infos = _types_in_result(result)
    except NameError:
        return True
    is_open = any(isinstance(info, mi.AnyType | mi.CustomType | mi.DictType | mi.RawType) for info in infos)
    has_subclass = any(type.__subclasses__(class_of(info)) for info in infos if isinstance(info, RecordInfo))
    return is_open or has_subclass or not types_in(result)


def _types_in_result(hint: Any) -> list[mi.Type]:
    """Return the types that occur in the annotation of a result.

    A node only encodes results, so this also accepts a type that cannot be decoded, such as a union of two models.
    """
    return types_in(hint) or [info for inner in get_args(hint) for info in _types_in_result(inner)]


def _described(info: mi.Type, **replaced_options: object) -> str:
    options = getattr(getattr(info, "cls", None), "__struct_config__", None)
    names = "tag", "tag_field", "array_like", "omit_defaults"
    encoding = [replaced_options.get(name, getattr(options, name, None)) for name in names]
    fields = [field.encode_name for field in getattr(info, "fields", ())]
    return repr((type(info).__name__, len(list(children(info))), encoding, fields))
