"""Finds how a release changes the stored type of one attribute, or of the values of a `Dict` or `Set`."""

from collections.abc import Iterator
from typing import Final

from ....schema.compatibility import Difference, SchemaComparison, Use, paired_fields
from ....schema.schema import Schema
from ...schema.reading import lost_first_default
from ...store.changes import Agreed
from ..release import narrowed
from . import kinds


class TypeDiff:
    """Finds how the type of an attribute in a release differs from the type that the log has recorded.

    attribute: the label of the attribute, such as "Shop.orders".
    version: the version in force.
    next_version: the version that a new declaration, such as `removed=`, must name.
    """

    def __init__(self, attribute: str, agreed: Agreed, now: Schema, version: int, next_version: int) -> None:
        self._attribute: Final = attribute
        self._agreed: Final = agreed
        self._now: Final = now
        self._version: Final = version
        self._comparison: Final = SchemaComparison(
            agreed.schema, now, Use.STATE, next_version, in_force=version
        )

    def changed_types(self) -> Iterator[kinds.Problem]:
        for difference in self._comparison.conflicts:
            yield kinds.TypeChanged(self._attribute, difference)

    def narrowed_types(self) -> Iterator[kinds.Problem]:
        required = self._agreed.required
        for difference in narrowed(self._agreed.schema, self._now):
            was_widened = required is None or not narrowed(required, self._now)
            yield kinds.NarrowedWithoutMigration(self._attribute, difference, was_widened)

    def losses(self) -> Iterator[kinds.Problem]:
        """Yield the changes of the type that lose stored data even if the release has a migration."""
        yield from self._missing_required_fields()
        yield from self._renamed_members()
        yield from lost_defaults(self._attribute, self._agreed, self._now)
        yield from self._wrongly_dropped_fields()

    def _missing_required_fields(self) -> Iterator[kinds.Problem]:
        if self._agreed.required is None:
            return
        for record, _, field in paired_fields(self._agreed.required, self._agreed.schema):
            if loss := self._comparison.dropped.get(record, {}).get(field.name):
                yield kinds.RequiredFieldMissing(self._attribute, loss)

    def _renamed_members(self) -> Iterator[kinds.Problem]:
        """Find the enum members whose number has another name without a declaration of the rename.

        A member that is simply gone only narrows the type.
        """
        for members in self._comparison.lost.values():
            for difference in members.values():
                if difference.missing:
                    yield kinds.TypeChanged(self._attribute, difference)

    def _wrongly_dropped_fields(self) -> Iterator[kinds.Problem]:
        for pair in self._comparison.record_pairs:
            removals = dict(pair.now.removed)
            for field, loss in self._comparison.dropped.get(pair.former, {}).items():
                if pair.stays_hashed:
                    yield kinds.KeyFieldMissing(self._attribute, field)
                elif loss is not None and pair.now.is_closed:
                    yield kinds.RequiredFieldMissing(self._attribute, loss)
                elif 0 < removals.get(field, 0) <= self._version:
                    yield kinds.FieldRemovedTooEarly(self._attribute, pair.now.label, field)

    def reused_fields(self) -> Iterator[kinds.Problem]:
        """Find the fields that reuse the name of a removed field without being declared for a later version.

        Without that declaration, the two fields could not be told apart for a caller whose release has removed the old
        field and lacks the new one. All fields are checked, not just new ones, because in a record that is encoded as
        an array, an existing field may have been given the removed name.
        """
        first = self._agreed.required or self._agreed.schema
        first_removals = {record.label: record.removed for record in first.records}
        for pair in self._comparison.record_pairs:
            removals = dict(first_removals.get(pair.former.label, ()) + pair.former.removed)
            for field in pair.now.fields:
                removed_in = removals.get(field.name, 0)
                if field.since <= removed_in <= self._version and not pair.had_name(field.name):
                    yield kinds.FieldReused(self._attribute, pair.now.label, field.attribute, removed_in)

    def missing_fields(self) -> Iterator[kinds.Problem]:
        for loss in self._comparison.undeclared_drops:
            yield kinds.FieldMissing(self._attribute, loss)

    def added_fields(self) -> Iterator[kinds.Addition]:
        # If an earlier leader already ran with this type, its fields were accepted then, and do not count as new.
        # The log's type only lacks them until all members have them.
        if not self._comparison.added or has_led(self._now, self._agreed):
            return
        # A field is new only if it is also missing from `common`, the last type that all members had.
        common = self._agreed.common or self._agreed.schema
        for path in self._comparison.added & SchemaComparison(common, self._now, Use.STATE).added:
            yield kinds.NameAdded(f"{self._attribute}.{path}")


def has_led(schema: Schema, agreed: Agreed) -> bool:
    """Whether the log lists `schema` as the type of an earlier leader in this version, so it was accepted then."""
    return any(reader.digest == schema.digest for reader in agreed.readers)


def lost_defaults(attribute: str, agreed: Agreed, now: Schema) -> Iterator[kinds.Problem]:
    if reason := lost_first_default(now, agreed.schema, agreed.common):
        yield kinds.FirstDefaultLost(attribute, reason)


def unreadable_values(agreed: Schema, now: Schema, version: int, *, is_set: bool) -> list[Difference]:
    """Find the changes with which the type `now` could not read the stored values of a `Dict` or `Set`.

    No migration rewrites those values, so their type may never narrow.
    """
    differences = narrowed(agreed, now)
    comparison = SchemaComparison(agreed, now, Use.STATE, version + 1)
    for pair in comparison.record_pairs:
        # Only set members, keys and classes that forbid unknown fields need every field. Other classes ignore those
        # that they lack.
        needs_all_fields = is_set or pair.stays_hashed or pair.now.is_closed
        if needs_all_fields:
            differences += filter(None, comparison.dropped.get(pair.former, {}).values())
    return differences
