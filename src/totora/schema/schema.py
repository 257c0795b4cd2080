"""`Schema`: a description of how the values of a type are encoded, and of what they mean.

The digest covers only the encoding: kinds, constraints, tags and fields, but no class names, docstrings or defaults.
It does not depend on the versions of Python and msgspec: `tests/schema/test_schema.py` has known digests, which all
supported versions reproduce.
"""

import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final

import msgspec
from msgspec.structs import replace

from .defaults import COMPUTED

type Kind = str | int | Compound
"""A type without parameters ("int"), the index of a record in `Schema.records`, or any other type as a `Compound`."""


class Constant(msgspec.Struct, frozen=True, array_like=True):
    """A member of an enum.

    name: its name before any renaming.
    value: its value as JSON.
    since: the version of the program that added it.
    bits: for a flag, the bits that no earlier version has.
    """

    name: str
    value: str
    since: int = 1
    bits: int = 0

    def is_in(self, value: object) -> bool:
        """Whether a stored value is this member, or a combination of flags with it."""
        return bool(isinstance(value, int) and value & self.bits) or value == msgspec.json.decode(self.value)


class Compound(msgspec.Struct, frozen=True, omit_defaults=True):
    """A type with parameters, constraints or a fixed set of values.

    kind: "list", "set", "tuple", "dict", "union", "values" (a literal or an enum), or a type without parameters.
    of: the types of its elements or members.
    limits: constraints, such as "ge 0".
    values: the allowed values, as JSON.
    label, constants: the name and the members of an enum.
    """

    kind: str
    of: tuple[Kind, ...] = ()
    limits: tuple[str, ...] = ()
    values: tuple[str, ...] = ()
    label: str = ""
    constants: tuple[Constant, ...] = ()


class Field(msgspec.Struct, frozen=True, array_like=True):
    """The description of one field of a record.

    name: its name in stored data.
    optional: it may be missing.
    attribute: its name in the program.
    default: its encoded default, `COMPUTED` if that may vary, or None if it has none.
    since: the version of the program that added it.
    key: the name with which msgspec encodes it, if that is not `name`.
    """

    name: str
    kind: Kind
    optional: bool = False
    attribute: str = ""
    default: bytes | None = None
    since: int = 1
    key: str = ""

    def is_needed_from(self, written: Field | None) -> bool:
        """Whether a value that leaves out this field cannot be read.

        written: the same field in the writer's type, or None if that has none.

        A `COMPUTED` default, such as `uuid4`, cannot fill the gap, because each read would give another value. The
        exception is a field whose default is `COMPUTED` for the writer too. The writer omits such a field only if the
        default is really a constant, which the schema could not encode.
        """
        is_computed = self.default == COMPUTED and (written is None or written.default != COMPUTED)
        return is_computed or not self.optional


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    """A type with fields: a struct, a dataclass, a named tuple or a typed dictionary.

    in_order: the record is encoded as an array, so the order of its fields counts and their names do not.
    label: the name of the class.
    omits_defaults: fields that have their default are not encoded.
    is_closed: unknown fields are an error.
    since: the version of the program that added it to a union.
    removed: the stored name of each removed field, and the version that removed it.
    """

    fields: tuple[Field, ...] = ()
    in_order: bool = False
    tag_field: str | None = None
    tag: str | int | None = None
    label: str = ""
    omits_defaults: bool = False
    is_closed: bool = False
    since: int = 1
    removed: tuple[tuple[str, int], ...] = ()

    @property
    def is_call(self) -> bool:
        """Whether this record holds the arguments of a call. Such a record has a name like "object.method"."""
        return "." in self.label


class Schema(msgspec.Struct, frozen=True, omit_defaults=True, dict=True):
    """The description of a type's encoding and meaning.

    Fields refer to records by index, because a type may contain itself.
    """

    kind: Kind
    records: tuple[Record, ...] = ()

    @cached_property
    def digest(self) -> bytes:
        """A hash of 16 bytes that identifies the encoding."""
        wire = self.wire
        form = _plain(wire.kind), [_plain_record(_without_names(record)) for record in wire.records]
        return hashlib.sha256(b"totora schema 1 " + _ENCODE(form)).digest()[:16]

    @cached_property
    def wire(self) -> Schema:
        """This schema reduced to its encoding, without class names, defaults or versions, in a canonical form."""
        return _merged(_wire_kind(self.kind), list(map(_wire_record, self.records)))

    @cached_property
    def versions(self) -> frozenset[int]:
        """Version 1, and the versions of the program that declarations in this type name."""
        found = {1, *_versions_in(self.kind), *self.removals}
        for record in self.records:
            found.add(record.since)
            found.update(each for field in record.fields for each in (field.since, *_versions_in(field.kind)))
        return frozenset(found)

    @property
    def removals(self) -> list[int]:
        """The versions of the program that removed fields."""
        return [version for record in self.records for _, version in record.removed]

    @property
    def is_recursive(self) -> bool:
        """Whether one of the records may contain itself."""
        left = {
            index: {each for field in record.fields for each in _records_in(field.kind)}
            for index, record in enumerate(self.records)
        }
        while leaves := [index for index, inner in left.items() if inner.isdisjoint(left)]:
            for index in leaves:
                del left[index]
        return bool(left)

    @cached_property
    def hashed_records(self) -> frozenset[int]:
        """The indexes of the records inside the keys of dictionaries and the members of sets."""
        kinds = [self.kind, *(field.kind for record in self.records for field in record.fields)]
        found: list[int] = []
        for kind in kinds:
            if isinstance(kind, Compound) and kind.of:
                kinds += kind.of
                found += _records_in(kind.of[0]) if kind.kind in ("dict", "set") else ()
        for index in found:
            found += (
                each
                for field in self.records[index].fields
                for each in _records_in(field.kind)
                if each not in found
            )
        return frozenset(found)

    def at(self, version: int) -> Schema:
        """Return this type without the additions of later versions of the program."""
        if max(self.versions) <= version:
            return self
        records = tuple(self._record_at(record, version) for record in self.records)
        return Schema(self._kind_at(self.kind, version), records)

    def _record_at(self, record: Record, version: int) -> Record:
        fields = (field for field in record.fields if field.since <= version)
        return replace(
            record, fields=tuple(replace(each, kind=self._kind_at(each.kind, version)) for each in fields)
        )

    def _kind_at(self, kind: Kind, version: int) -> Kind:
        if not isinstance(kind, Compound):
            return kind
        if kind.constants:
            constants = tuple(each for each in kind.constants if each.since <= version)
            return replace(
                kind, constants=constants, values=tuple(sorted({each.value for each in constants}))
            )
        of = [self._kind_at(inner, version) for inner in kind.of]
        if kind.kind == "union":
            known = [each for each in of if not isinstance(each, int) or self.records[each].since <= version]
            return known[0] if len(known) == 1 < len(of) else replace(kind, of=tuple(known))
        return replace(kind, of=tuple(of))

    def with_fields(self, fields: Mapping[int, Sequence[Field]], source: Schema) -> Schema:
        """Return this schema with fields of the schema `source` appended to its records.

        fields: the fields to append, by the index of the record that gets them.
        """
        records = list(self.records)
        shift = len(self.records).__add__
        for index, added in fields.items():
            shifted = _renumbered(Record(tuple(added)), shift)
            records[index] = replace(records[index], fields=records[index].fields + shifted.fields)
        records += (_renumbered(each, shift) for each in source.records)
        return _reachable(self.kind, records, range(len(records)))

    def parameter(self, position: int) -> Schema:
        """Return the schema of a collection's type parameter at this position, or "any" if there is none."""
        kind = self.kind
        is_collection = isinstance(kind, Compound) and kind.kind != "union" and position < len(kind.of)
        return Schema(
            kind.of[position] if isinstance(kind, Compound) and is_collection else "any", self.records
        )

    def format(self, kind: Kind) -> str:
        """Return one of the types in this schema as readable text."""
        return _format(self, kind)

    def __str__(self) -> str:
        """Return the type as readable text, similar to its annotation."""
        return _format(self, self.kind)

    @property
    def root(self) -> Record | None:
        """The record of the type itself, or None if the type is not a record."""
        return self.records[self.kind] if isinstance(self.kind, int) else None

    @property
    def members(self) -> tuple[Schema, ...]:
        """The members of a union, each as a schema. Any other type is its only member."""
        numbers = range(len(self.records))
        return tuple(_reachable(kind, self.records, numbers) for kind in members_of(self.kind))

    @property
    def declaration(self) -> str:
        """The fields with their types, like the parameters of a function.

        If the type is not a record, the type as text.
        """
        if self.root is None:
            return str(self)
        fields = (f"{field.name}: {_format(self, field.kind)}" for field in self.root.fields)
        return f"({', '.join(fields)})"


_ENCODE: Final = msgspec.json.Encoder().encode


def members_of(kind: Kind) -> tuple[Kind, ...]:
    """Return the members of a union. Any other type is its only member."""
    return kind.of if isinstance(kind, Compound) and kind.kind == "union" else (kind,)


def _records_in(kind: Kind) -> Iterator[int]:
    if isinstance(kind, int):
        yield kind
    elif isinstance(kind, Compound):
        for inner in kind.of:
            yield from _records_in(inner)


def _versions_in(kind: Kind) -> Iterator[int]:
    if isinstance(kind, Compound):
        yield from (constant.since for constant in kind.constants)
        for inner in kind.of:
            yield from _versions_in(inner)


# -- the same schema for equal types


def _wire_kind(kind: Kind) -> Kind:
    if not isinstance(kind, Compound):
        return kind
    return Compound(kind.kind, tuple(map(_wire_kind, kind.of)), kind.limits, kind.values)


def _wire_record(record: Record) -> Record:
    fields = [Field(field.name, _wire_kind(field.kind), field.optional) for field in record.fields]
    if not record.in_order:
        fields.sort(key=lambda field: field.name)
    return Record(tuple(fields), record.in_order, record.tag_field, record.tag)


def _merged(root: Kind, records: Sequence[Record]) -> Schema:
    """Merge records with the same encoding, and number the records in the order in which they are found from the root.

    Each step puts records into different groups if their own contents or the groups of their fields' types differ. The
    last step is the one that finds no new differences. This also works for types that contain themselves.
    """
    unnamed = [_without_names(record) for record in records]
    groups = [0] * len(records)
    while True:
        shapes = [_renumbered(record, groups.__getitem__) for record in unnamed]
        numbers = {shape: number for number, shape in enumerate(dict.fromkeys(shapes))}
        if len(numbers) == len(set(groups)):
            return _reachable(root, records, groups)
        groups = [numbers[shape] for shape in shapes]


def _reachable(root: Kind, records: Sequence[Record], groups: Sequence[int]) -> Schema:
    """Return a schema with only the records that `root` contains, merging those with equal numbers in `groups`."""
    numbers: dict[int, int] = {}
    kept: list[int] = []

    def number(old: int) -> int:
        if groups[old] not in numbers:
            numbers[groups[old]] = len(kept)
            kept.append(old)
        return numbers[groups[old]]

    kind = _renumbered_kind(root, number)
    # `kept` grows while the records in it are renumbered.
    return Schema(kind, tuple(_renumbered(records[old], number) for old in kept))


def _renumbered(record: Record, number: Callable[[int], int]) -> Record:
    fields = (replace(field, kind=_renumbered_kind(field.kind, number)) for field in record.fields)
    return replace(record, fields=tuple(fields))


def _renumbered_kind(kind: Kind, number: Callable[[int], int]) -> Kind:
    if isinstance(kind, int):
        return number(kind)
    if isinstance(kind, str):
        return kind
    return replace(kind, of=tuple(_renumbered_kind(inner, number) for inner in kind.of))


def _without_names(record: Record) -> Record:
    """Remove the field names from a record that is encoded as an array, because they are not encoded."""
    if not record.in_order:
        return record
    return replace(record, fields=tuple(replace(field, name="") for field in record.fields))


def _plain(kind: Kind) -> object:
    """Convert a kind to lists, text and numbers for the digest, because their JSON is always the same."""
    if isinstance(kind, str | int):
        return kind
    return kind.kind, list(map(_plain, kind.of)), kind.limits, kind.values


def _plain_record(record: Record) -> object:
    fields = [(field.name, _plain(field.kind), field.optional) for field in record.fields]
    return record.in_order, record.tag_field, record.tag, fields


def _format(schema: Schema, kind: Kind) -> str:
    """Return a type as readable text. A record is shown with the names of its fields only."""
    if isinstance(kind, str):
        return kind
    if isinstance(kind, int):
        record = schema.records[kind]
        names = [field.name for field in record.fields]
        if record.tag is not None:
            names.insert(0, f"{record.tag_field}={record.tag!r}" if record.tag_field else repr(record.tag))
        return f"[{', '.join(names)}]" if record.in_order else f"{{{', '.join(names)}}}"
    of = [_format(schema, inner) for inner in kind.of]
    match kind.kind:
        case "union":
            text = " | ".join(of)
        case "values":
            text = f"one of {', '.join(kind.values)}"
        case _:
            text = f"{kind.kind}[{', '.join(of)}]" if of else kind.kind
    return f"{text} ({', '.join(kind.limits)})" if kind.limits else text
