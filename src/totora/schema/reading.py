"""`Reading`: gives a stored value the meaning that it had for the releases that wrote it (docs/design/schemas.md)."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from .compatibility import paired_fields
from .defaults import are_equal
from .fitting import Fitting
from .schema import Compound, Field, Record, Schema, members_of
from .translation import ARRAYS, MAPS, FromStored, Rewriter, ToStored, is_default

_DECODE: Final = msgspec.msgpack.Decoder().decode

FieldName: TypeAlias = tuple[Record, str]


class _Default(NamedTuple):
    """The constant default that one type has for a field of another.

    field, value: the field that has it, and its stored form. fits: the other type reads this value.
    """

    field: Field
    value: bytes
    fits: bool


def _defaults(former: Schema, now: Schema) -> Iterator[tuple[Record, Field, _Default]]:
    """Each field of `now` for which `former` has a constant default, with its record."""
    to_stored, fitting = ToStored(former).rewrite, Fitting(former, now)
    for record, old, new in paired_fields(former, now):
        if old.default:
            value = to_stored(old.kind, old.default)
            yield record, new, _Default(old, value, fitting.keeps(old.kind, new.kind, value))


def absent_values(own: Schema, agreed: Schema, common: Schema | None) -> dict[FieldName, bytes]:
    """The values of fields that a record lacks, where those differ from the defaults of `own`."""
    found: dict[tuple[Record, Field], bytes] = {}
    for former in filter(None, (agreed, common)):
        for record, field, default in _defaults(former, own):
            if default.fits or former is agreed:
                found.setdefault((record, field), default.value)
    to_stored = ToStored(own).rewrite
    return {
        (record, field.name): value
        for (record, field), value in found.items()
        if not (field.default and are_equal(value, to_stored(field.kind, field.default)))
    }


def with_first_defaults(own: Schema, agreed: Schema, common: Schema | None) -> Schema:
    """The type `own`, in which each field has the default that the other types give it."""
    absent, from_stored = absent_values(own, agreed, common), FromStored(own).rewrite

    def kept(record: Record, field: Field) -> Field:
        value = absent.get((record, field.name))
        return field if value is None else replace(field, default=from_stored(field.kind, value))

    records = (
        replace(each, fields=tuple(kept(each, field) for field in each.fields)) for each in own.records
    )
    return Schema(own.kind, tuple(records))


def other_defaults(own: Schema, others: Iterable[Schema]) -> dict[FieldName, list[Field]]:
    """The fields that other types have in place of those of `own`, with their defaults in the stored form."""
    found: dict[FieldName, list[Field]] = {}
    for other in others:
        for record, field, default in _defaults(other, own):
            found.setdefault((record, field.name), []).append(replace(default.field, default=default.value))
    return found


def _abandoned(own: Schema, agreed: Schema, writers: Iterable[Schema]) -> dict[FieldName, list[Field]]:
    """Like `other_defaults`, for those that neither this type nor the agreed one reads."""
    found: dict[FieldName, list[Field]] = {}
    for writer in writers:
        kept = [default.field for _, _, default in _defaults(writer, agreed) if default.fits]
        for record, field, default in _defaults(writer, own):
            if not default.fits and not any(each is default.field for each in kept):
                found.setdefault((record, field.name), []).extend(
                    replace(default.field, default=value) for value in _forms(default)
                )
    return found


def _forms(default: _Default) -> Iterator[bytes]:
    """The default 0 of a float is 0.0 after it was read once."""
    yield default.value
    if "float" in members_of(default.field.kind) and type(number := _DECODE(default.value)) is int:
        yield msgspec.msgpack.encode(float(number))


class Reading(Rewriter):
    """Prepares stored values for the decoder of one program. Both forms are stored forms.

    It adds the fields that a record lacks if this program has other defaults for them. It leaves out the default that an
    abandoned release has written for a field, if this program has given that field another type.

    own: the type of the attribute in this program. values: the part of it that describes one row or event.
    agreed, common, writers: see `machines.changes.Agreed`.
    """

    def __init__(
        self, own: Schema, values: Schema, agreed: Schema, common: Schema | None, writers: Iterable[Schema]
    ) -> None:
        absent, abandoned = absent_values(own, agreed, common), _abandoned(own, agreed, writers)
        to_stored = ToStored(own).rewrite

        def absent_value(record: Record, field: Field) -> bytes | None:
            """A positional record needs all fields, because each one gives the next its position."""
            default = to_stored(field.kind, field.default) if record.in_order and field.default else None
            return absent.get((record, field.name), default)

        changed = {record for record, _ in (*absent, *abandoned)}
        self._edits: Final = {
            id(record): [
                (field, absent_value(record, field), abandoned.get((record, field.name), ()))
                for field in record.fields
            ]
            for record in values.records
            if record in changed
        }
        super().__init__(values)

    def is_like(self, other: Reading) -> bool:
        """Whether another one for the same type has the same results."""
        return self._edits == other._edits

    def effect_on(self, attributes: Collection[str]) -> list[object]:
        """What this does to some fields of the outermost record. Empty: nothing. Equal results mean equal effects.

        In a positional record, each edit may move the other fields.
        """
        records = (
            self._schema.records[each] for each in members_of(self._schema.kind) if isinstance(each, int)
        )
        return [
            (field, absent, abandoned)
            for record in records
            for field, absent, abandoned in self._edits.get(id(record), ())
            if record.in_order or (field.attribute in attributes and (absent is not None or abandoned))
        ]

    def _selects(self, kind: Record | Compound | str) -> bool:
        return id(kind) in self._edits

    def _ends_with_fields(self, record: Record) -> bool:
        return False

    def _edit(self, record: Record, values: dict[str, bytes]) -> dict[str, bytes]:
        for field, absent, abandoned in self._edits.get(id(record), ()):
            value = values.get(field.name)
            if value is None or any(_is_exactly(each, value) for each in abandoned):
                if absent is None:
                    values.pop(field.name, None)
                else:
                    values[field.name] = absent
        for field in record.fields:
            if field.name in values:
                values[field.name] = self.rewrite(field.kind, values[field.name])
        return values


def _is_exactly(field: Field, value: bytes) -> bool:
    """Whether a value is the default, and no equal number of another type."""
    return is_default(field, value) if value[0] in ARRAYS or value[0] in MAPS else value == field.default
