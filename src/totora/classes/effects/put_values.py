"""`PutFitting`: converts a value that a caller has encoded for a `Dict`, `Set` or `Queue` to its type in the log."""

from typing import Final

from msgspec.structs import replace

from ...schema.compatibility import SchemaComparison, Use
from ...schema.fitting import Fitting, Unfit, without_removed
from ...schema.matching import Matching, Purpose
from ...schema.schema import Field, Kind, Schema
from ...schema.translation import ARRAYS, MAPS


class PutFitting(Fitting):
    """Converts a caller's encoded value to the type that the log has recorded, or raises Unfit if it cannot.

    It changes as little as possible, because `swap` compares bytes. It changes nothing in a member of a set.
    """

    def __init__(self, written: Schema, agreed: Schema, is_set: bool) -> None:
        names = {field.name for each in written.records for field in each.fields}
        removed = {name for each in agreed.records for name, _ in each.removed}
        source = without_removed(written, agreed, kept=names - removed)
        found = SchemaComparison(written, agreed, Use.STATE)
        # A caller's encoding omits the defaults of fields that a version has added, and a struct may omit all defaults.
        # Readers would fill in their own, so the caller's are written out if the log's type (`agreed`) has other ones.
        # They are also written out if the log's type omits no defaults, because a later release may then change them.
        filled = {
            old
            for old, new in found.compared
            if (found.defaults and written.records[old].omits_defaults)
            or any(each.since > 1 for each in found.former_defaults.get(written.records[old], ()))
            or (not is_set and written.records[old].omits_defaults and not agreed.records[new].omits_defaults)
        }
        records = (replace(each, omits_defaults=at in filled) for at, each in enumerate(source.records))
        super().__init__(Schema(source.kind, tuple(records)), agreed)
        self._is_set: Final = is_set

    def _fit(self, source: Kind, target: Kind, data: bytes) -> bytes:
        fitted = super()._fit(source, target, data)
        # Refuse a scalar or a set member whose bytes the conversion changes, such as 1.0 for an `int`.
        if fitted != data and (self._is_set or data[0] not in (*ARRAYS, *MAPS)):
            raise Unfit
        return fitted


def lacked_fields(known: Schema, stored: Schema, version: int) -> set[tuple[str, str]]:
    """Return the fields of the type `stored` that the type `known` lacks, each with the name of its class.

    A field that `known` declares as removed counts too, if that removal takes effect only after `version`.
    `Matching.lacked` alone would leave it out.
    """
    records = (
        replace(each, removed=tuple(one for one in each.removed if one[1] <= version))
        for each in known.records
    )
    return Matching(Schema(known.kind, tuple(records)), stored, Purpose.STORED).lacked


def with_removed_fields(own: Schema) -> Schema:
    """Reconstruct a type as it was before its fields were removed, as far as `removed=` tells.

    That declaration names no default, so each value of such a field counts as set.
    """
    records = []
    for each in own.records:
        removed = (Field(name, "any", optional=True, attribute=name) for name, _ in each.removed)
        records.append(replace(each, fields=(*each.fields, *removed), removed=()))
    return Schema(own.kind, tuple(records))
