"""`Reading`: gives a stored value the meaning that it had for the releases that wrote it.

See docs/appendix/design/stored-types.md.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from ...schema.compatibility import SchemaComparison, Use, paired_fields
from ...schema.defaults import are_equal, format_default
from ...schema.fitting import Fitting, Unfit
from ...schema.schema import Compound, Field, Record, Schema, members_of
from ...schema.translation import FromStored, Rewriter, ToStored

LEFT_OUT: Final = (
    "older values that lack this field get its former default: give it a value, or keep that default"
)
"""The explanation for the error message when `Reading.written` refuses a value that omits a field."""

type FieldName = tuple[Record, str]


class _Default(NamedTuple):
    """The constant default that a field had in a former type.

    `value` is its stored form, and `fits` tells whether the present type can read that value.
    """

    value: bytes
    fits: bool


def _stored_defaults(schema: Schema) -> Callable[[Field], bytes | None]:
    """Return a function that gives the constant default of a field in its stored form, or None if it has none.

    The result includes the defaults that structs inside it omit.
    """
    to_stored, complete = ToStored(schema).rewrite, Fitting(schema, schema).convert
    return lambda field: (
        complete(field.kind, field.kind, to_stored(field.kind, field.default)) if field.default else None
    )


def _defaults(former: Schema, now: Schema) -> Iterator[tuple[Record, Field, _Default]]:
    """Yield each field of `now` for which `former` has a constant default, with its record."""
    default_of, fitting = _stored_defaults(former), Fitting(former, now)
    for record, old, new in paired_fields(former, now):
        if (value := default_of(old)) is not None:
            yield record, new, _Default(value, fitting.keeps(old.kind, new.kind, value))


def absent_values(own: Schema, agreed: Schema, common: Schema | None) -> dict[FieldName, bytes]:
    """Return the value to assume for each missing field of a stored record, where the program's default differs.

    A missing field means the default that the log first recorded for it, even if the program has changed that since.

    own: the type in this program.
    agreed, common: the types that the log has recorded; see `classes.store.changes.Agreed`.
    """
    found: dict[tuple[Record, Field], bytes] = {}
    for former in filter(None, (agreed, common)):
        for record, field, default in _defaults(former, own):
            if default.fits or former is agreed:
                found.setdefault((record, field), default.value)
    default_of = _stored_defaults(own)
    return {
        (record, field.name): value
        for (record, field), value in found.items()
        if not are_equal(value, default_of(field))
    }


def lost_first_default(own: Schema, agreed: Schema, common: Schema | None) -> str | None:
    """Describe a field whose original default does not fit the program's type `own`, or return None.

    The original default matters because it is the field's value in all rows that lack the field. This checks only the
    fields that are in `common`, the last type that all members had, but not in `agreed`, the type of the stored values.
    """
    if common is None:
        return None
    agreed_fields = {(record, new) for record, _, new in paired_fields(agreed, own)}
    stored = {own.records[new] for _, new in SchemaComparison(agreed, own, Use.STATE).compared}
    kept = agreed_fields | {
        (record, field) for record, field, default in _defaults(common, own) if default.fits
    }
    for record, old, new in paired_fields(common, own):
        if record in stored and (record, new) not in kept and (old.default or new.default):
            return f"`{new.attribute}` had the default {format_default(old.default)}"
    return None


def with_first_defaults(own: Schema, agreed: Schema, common: Schema | None) -> Schema:
    """Return the program's type `own`, with each default replaced by the one that the log first recorded.

    agreed, common: the types that the log has recorded; see `classes.store.changes.Agreed`.
    """
    absent, from_stored = absent_values(own, agreed, common), FromStored(own).rewrite

    def kept(record: Record, field: Field) -> Field:
        value = absent.get((record, field.name))
        return field if value is None else replace(field, default=from_stored(field.kind, value))

    records = (
        replace(each, fields=tuple(kept(each, field) for field in each.fields)) for each in own.records
    )
    return Schema(own.kind, tuple(records))


class _Completion(Rewriter):
    """Adds the fields that a record lacks, from `values`. Raises Unfit if a missing field has None there."""

    def __init__(self, own: Schema, schema: Schema, values: Mapping[FieldName, bytes | None]) -> None:
        default_of = _stored_defaults(own)

        def missing(record: Record) -> Iterator[tuple[Field, bytes | None]]:
            for field in record.fields:
                if (record, field.name) in values:
                    yield field, values[record, field.name]
                elif record.in_order and field.default:
                    # A record that is encoded as an array needs every field, or the later ones would move.
                    yield field, default_of(field)

        changed = {record for record, _ in values}
        self._edits: Final = {id(each): list(missing(each)) for each in schema.records if each in changed}
        super().__init__(schema)

    def _selects(self, kind: Record | Compound | str) -> bool:
        return id(kind) in self._edits

    def _ends_with_fields(self, record: Record) -> bool:
        return False

    def _edit(self, record: Record, values: dict[str, bytes]) -> dict[str, bytes]:
        for field, value in self._edits.get(id(record), ()):
            if field.name not in values:
                if value is None:
                    raise Unfit(f".{field.attribute}")
                values[field.name] = value
        for field in record.fields:
            if field.name in values:
                values[field.name] = self.rewrite(field.kind, values[field.name])
        return values


class Reading(_Completion):
    """Prepares stored values for the decoder of one program. Its input and output are both in the stored encoding.

    It adds the fields that a record lacks if this program has other defaults for them. It never changes a field that is
    there.

    own: the type of the attribute in this program.
    values: the part of it that describes one row or event.
    agreed, common: see `classes.store.changes.Agreed`.
    written: completes a new value with the defaults of this program, so that reading adds nothing to it. Raises Unfit
        if such a field is left out and has no default.
    """

    def __init__(self, own: Schema, values: Schema, agreed: Schema, common: Schema | None) -> None:
        absent, default_of = absent_values(own, agreed, common), _stored_defaults(own)
        defaults = {
            (record, field.name): default_of(field)
            for record in own.records
            for field in record.fields
            if (record, field.name) in absent
        }
        super().__init__(own, values, absent)
        self.written: Final[Callable[[bytes], bytes]] = _Completion(own, values, defaults)

    def is_like(self, other: Reading) -> bool:
        """Whether another `Reading` for the same type gives the same results."""
        return self._edits == other._edits

    def effect_on(self, attributes: Collection[str]) -> list[object]:
        """List the edits, such as filling in a default, that this object makes to these fields of a stored record.

        Only the fields of the outermost record are listed. Equal lists mean equal effects, and an empty list means
        none. If the record is encoded as an array, all its edits count, because each may move the other fields.
        """
        records = (
            self._schema.records[each] for each in members_of(self._schema.kind) if isinstance(each, int)
        )
        return [
            (field, absent)
            for record in records
            for field, absent in self._edits.get(id(record), ())
            if record.in_order or field.attribute in attributes
        ]
