"""`ReleaseDiff`: finds how a release differs from the objects, commands and types that a log has recorded.

It compares types, never values. `usability` checks the values about which types say too little.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from ....schema.additions import LEASES, Additions, queues_in, shared_parts
from ....schema.catalog import VALUES, Catalog, ValueType
from ....schema.compatibility import SchemaComparison, Use
from ....schema.record_pairs import RecordPair
from ....schema.schema import Field, Record, Schema
from ....schema.upgrade import Upgrade
from ....version_numbers import program_of
from ...declaring.metadata import lifetime_of
from ...snapshots.gone_attributes import probable_successors
from ...store.changes import Agreed, Name
from ...values.attributes import Attribute
from ..release import Release
from . import kinds
from .type_diff import TypeDiff, has_led, unreadable_values


class ReleaseDiff:
    """Compares a release with the objects and commands (`logged`) and the stored types (`agreed`) of a log."""

    def __init__(self, logged: Catalog, agreed: Mapping[Name, Agreed], release: Release) -> None:
        self._logged: Final = logged
        self._agreed: Final = agreed
        self._release: Final = release
        self._version: Final = logged.version
        self._required: Final = logged.required or logged
        """The objects, commands and types with which the version came into force. No release may lack any of them."""
        self._present: Final = release.catalog_at(logged.version)
        """The objects, commands and types of the release, without the objects of other program versions."""

    def edits(self) -> Iterator[kinds.Edit]:
        """Yield all differences between the release and the log.

        Their order matters, because a start shows only the first message.
        """
        if self._must_respect_removals:
            yield from self._reused_leases()
            yield from self._reused_value_fields()
        yield from upgrade_conflicts(self._logged, self._release.catalog)
        # If the log has not recorded its objects yet, `_logged` is an empty stand-in, and these checks do not apply.
        if self._has_code_of_version and self._logged.objects:
            if self._must_respect_removals:
                yield from self._reused_ready_made_objects()
            yield from early_removals(self._logged, self._release, self._release.objects)
            yield from self._replaced_additions()
            yield from self._missing_names()
        yield from self._added_names()
        for name in self._agreed:
            yield from self._edits_of(name)

    @property
    def _has_code_of_version(self) -> bool:
        """Whether the release still has the code for the program version that the cluster uses now.

        A release with a later `Baseline` declares that it has dropped that version, so it may lack any of that code.
        """
        return self._present.baseline <= self._version

    @property
    def _must_respect_removals(self) -> bool:
        """Whether the release is forbidden to add something under a name that a program version has removed.

        There is no such restriction if no other release runs at the same time, as with `totora run --dev`, or if this
        release is older than the version that the cluster uses.
        """
        return self._present.needs_marks and self._present.version >= self._version

    def _names_in(self, catalog: Catalog, *, not_in: Catalog) -> set[str]:
        return Additions(catalog, not_in, self._version).names

    # -- removed names that are used again

    def _reused_leases(self) -> Iterator[kinds.Edit]:
        """Report a release that adds a queue or lock after a version has removed the last one.

        That removal has also removed the internal object that keeps their leases. A member without that object could
        not execute the commands of the new queue or lock.
        """
        if LEASES in self._required.objects or LEASES not in self._present.objects:
            return
        removed_in = self._required.withdrawn.get(LEASES, 0)
        is_free = self._present.version > self._version and self._present.baseline >= removed_in
        if removed_in and not is_free:
            yield kinds.LeasesReused()

    def _reused_value_fields(self) -> Iterator[kinds.Edit]:
        """Find new fields of jobs or `Dict` values that take the place of removed ones.

        Nothing rewrites such values, so not even a later version frees their fields.
        """
        for owner in sorted(self._required.objects.keys() & self._present.objects.keys()):
            stored = self._required.objects[owner].values
            for values in self._present.objects[owner].values:
                for field in _fields_over_removed_ones(stored, values.schema):
                    yield kinds.ValueFieldReused(owner, field.name)

    def _reused_ready_made_objects(self) -> Iterator[kinds.Edit]:
        """Find the ready-made objects that have the name of a removed one.

        Every node executes their commands, so the entries of the removed object must not reach the new one.
        """
        removed = self._required.withdrawn.keys() - self._required.objects.keys() - {LEASES}
        for name in _without_parts(removed & self._release.objects.keys()):
            lifetime = lifetime_of(self._release.objects[name])
            if self._release.catalog.objects[name].is_transactional or lifetime.is_removed(self._version):
                continue
            removed_in = self._required.withdrawn[name]
            is_free = program_of(lifetime.since) > self._version and self._present.baseline >= removed_in
            if not is_free:
                yield kinds.ReadyMadeObjectReused(name, removed_in)

    def _reused_names(self, added: set[str]) -> Iterator[kinds.Edit]:
        """Find the added names that an earlier version, or the one in force, has removed.

        A member that still declares a name as removed could not keep the data of the new one.
        """
        # `_reused_ready_made_objects` has a stricter rule for queues.
        names = added.difference(queues_in(self._present))
        for name, removed_in in self._required.withdrawn.items():
            if name in names and removed_in <= self._version:
                yield kinds.NameReused(name, removed_in)

    # -- objects, commands and their fields

    def _replaced_additions(self) -> Iterator[kinds.Edit]:
        """Find the fields of array-like records that have the position of another release's addition.

        Another name in a position is usually a rename. But after a rollback, it may be a different addition.
        """
        if self._logged.required is None or not self._present.needs_marks:
            return
        required = _types_in(self._required)
        now = _types_in(self._release.catalog)
        for name, logged in _types_in(self._logged).items():
            if name in now and now[name] != logged:
                yield from _replaced_fields(required.get(name, Schema("any")), logged, now[name])

    def _missing_names(self) -> Iterator[kinds.Edit]:
        whole = self._release.catalog
        required = self._names_in(self._required, not_in=whole)
        if required or self._lacks_more_than_additions():
            upgrade = Upgrade(
                self._required,
                self._without_additions(),
                self._version,
                is_logged=True,
                is_last_program=False,
            )
            yield from map(kinds.UpgradeConflict, upgrade.removal_conflicts(required))
        # With `totora run --dev` (no `needs_marks`), no other release runs at the same time.
        # An object then counts as present, whichever program version it belongs to.
        compared = self._present if self._present.needs_marks else whole
        for name in sorted(self._names_in(self._logged, not_in=compared) - required):
            record, _, field = name.rpartition(".")
            is_removed_later = self._present.withdrawn.get(name, 0) > self._version
            if name not in self._logged.commands and self._is_class_of_values(record):
                # The missing field belongs to a job or a stored value, which callers decode with their own class.
                # So that class must declare the removal. Naming the field in `Removed` does not suffice.
                yield kinds.ValueFieldMissing(record, field)
            elif not is_removed_later:
                yield kinds.AdditionMissing(name)

    def _lacks_more_than_additions(self) -> bool:
        """Whether the release lacks a name that the log has had since the current program version began.

        Names that were added later within that version do not count. Still, the release is compared with all logged
        names, because only that shows the loss if a record lacks an original field and has an added one.
        """
        lacked = self._names_in(self._logged, not_in=self._release.catalog)
        return bool(lacked and lacked - self._names_in(self._logged, not_in=self._required))

    def _without_additions(self) -> Catalog:
        """Return the release's schemas without whatever was added since the current program version began.

        The result can be compared with the schemas from that time. Types of jobs and values that a leader of this
        version has used are left out too, because they were accepted already.
        """
        rest = Additions(self._release.catalog, self._required, self._version).rest
        objects = dict(rest.objects)
        for owner, types in self._present.objects.items():
            agreed = self._agreed.get((owner, VALUES))
            if agreed is not None and any(has_led(values.schema, agreed) for values in types.values):
                objects[owner] = replace(objects[owner], values=())
        return replace(rest, objects=objects)

    def _is_class_of_values(self, label: str) -> bool:
        schemas = (values.schema for types in self._present.objects.values() for values in types.values)
        return bool(label) and any(record.label == label for schema in schemas for record in schema.records)

    def _added_names(self) -> Iterator[kinds.Edit]:
        names = self._names_in(self._present, not_in=self._logged)
        names.update(".".join(name) for name in self._new_attributes())
        yield from map(kinds.NameAdded, names)
        if self._present.version > self._version:
            yield kinds.VersionAdded(self._present.version)
        elif self._must_respect_removals:
            yield from self._reused_names(names)

    def _new_attributes(self) -> dict[Name, Attribute]:
        return {
            name: place.attribute
            for name, place in self._release.places.items()
            if name not in self._agreed and name[0] in self._present.objects
        }

    # -- stored names

    def _edits_of(self, name: Name) -> Iterator[kinds.Edit]:
        owner, stored = name
        if owner not in self._release.objects:
            return  # `_missing_names` covers the whole object.
        if stored == VALUES:
            yield from self._edits_of_values(owner)
        elif name in self._release.places:
            yield from self._edits_of_attribute(name)
        else:
            yield from self._missing_attribute(name)

    def _edits_of_values(self, owner: str) -> Iterator[kinds.Edit]:
        if owner in queues_in(self._logged):
            # The type of a queue needs no check, because a job waits for a worker that can read it.
            return
        agreed = self._agreed[owner, VALUES].schema
        for values in self._release.catalog.objects[owner].values:
            for difference in unreadable_values(agreed, values.schema, self._version, is_set=values.is_set):
                yield kinds.ValuesUnreadable(owner, difference)

    def _edits_of_attribute(self, name: Name) -> Iterator[kinds.Edit]:
        attribute = self._release.places[name].attribute
        next_version = self._release.next_version(self._version)
        diff = TypeDiff(attribute.label, self._agreed[name], attribute.schema, self._version, next_version)
        # Only the first kind of type change that is found is reported, because it may be the cause of the later ones.
        problems = list(diff.changed_types()) or list(self._lost_values(name, diff))
        if not problems and self._has_code_of_version and self._must_respect_removals:
            problems = list(diff.reused_fields())
        yield from problems
        yield from diff.missing_fields()
        yield from diff.added_fields()

    def _lost_values(self, name: Name, diff: TypeDiff) -> Iterator[kinds.Problem]:
        place = self._release.places[name]
        agreed = self._agreed[name]
        if not place.has_form_of(agreed):
            yield kinds.FormChanged(place.attribute.label, agreed.schema, place.attribute.schema)
        yield from diff.losses()
        # If the release has a migration, a narrower type is not refused here: `usability` checks the stored values.
        if not self._release.migrates(name[0], self._version):
            yield from diff.narrowed_types()

    def _missing_attribute(self, name: Name) -> Iterator[kinds.Edit]:
        owner, stored = name
        replica = self._release.objects[owner]
        is_required = self._agreed[name].required is not None or self._release.removal_of(name) > 0
        if not replica.__totora_transactional__:
            yield kinds.MadePlain(owner, is_required)
        elif self._is_gone(name):
            yield kinds.AttributeMissing(replica, stored, self._successors(owner).get(stored), is_required)

    def _is_gone(self, name: Name) -> bool:
        """Whether the release lacks a stored attribute, and no later version removes it."""
        if name[1] == VALUES or name in self._release.places:
            return False
        return self._release.removal_of(name) <= self._version

    def _successors(self, owner: str) -> dict[str, Attribute]:
        gone = {
            name[1]: each.schema
            for name, each in self._agreed.items()
            if name[0] == owner and self._is_gone(name)
        }
        new = [attribute for name, attribute in self._new_attributes().items() if name[0] == owner]
        return probable_successors(gone, new)


def upgrade_conflicts(logged: Catalog, now: Catalog) -> Iterator[kinds.UpgradeConflict]:
    """Yield the incompatible changes of the commands, values and migrations that both the log and the release have."""
    shared = shared_parts(logged, now, logged.version)
    upgrade = Upgrade(*shared, logged.version, is_logged=True, is_last_program=False)
    yield from map(kinds.UpgradeConflict, upgrade.snapshot_conflicts())
    has_commands = bool(logged.commands) and now.baseline <= logged.version
    yield from map(kinds.UpgradeConflict, upgrade.conflicts() if has_commands else upgrade.object_conflicts())


def early_removals(logged: Catalog, release: Release, among: Iterable[str]) -> Iterator[kinds.Problem]:
    """Find the objects in `among` that the release marks as removed, although the version in force uses them.

    An object counts as used if `logged`, the log's description of the program, lists it. Its commands cannot decide
    that, because `logged` has none for ready-made objects such as queues.
    """
    in_use = (name for name in among if name in logged.objects and name != LEASES)
    removed = {name for name in in_use if lifetime_of(release.objects[name]).is_removed(logged.version)}
    yield from map(kinds.ObjectRemovedTooEarly, _without_parts(removed))


def late_marks(logged: Catalog, release: Release) -> Iterator[kinds.Problem]:
    """Yield the queues that the log uses already, although the release's `Since` adds them in a later version.

    The release could not execute their commands.
    """
    if not release.catalog.needs_marks or release.catalog.baseline > logged.version:
        return
    for name in queues_in(logged):
        queue = release.objects.get(name)
        if queue is not None and program_of(lifetime_of(queue).since) > logged.version:
            yield kinds.QueueAddedTooLate(name)


def lacked_names(logged: Catalog, agreed: Mapping[Name, Agreed], release: Release) -> tuple[str, ...]:
    """Return the objects, attributes, fields, commands and parameters of a log that a release does not have."""
    names = Additions(logged, release.catalog_at(logged.version), logged.version).names
    for name, each in agreed.items():
        if (place := release.places.get(name)) is not None:
            dropped = SchemaComparison(each.schema, place.attribute.schema, Use.STATE).dropped
            names.update(f"{record.label}.{field}" for record, fields in dropped.items() for field in fields)
        elif name[1] != VALUES and name[0] not in names:
            names.add(".".join(name))
    return tuple(sorted(names))


def _without_parts(names: set[str]) -> list[str]:
    """Sort these names of objects, leaving out the helper objects of any queue that is itself among them."""
    return sorted(name for name in names if name.rpartition(".")[0] not in names)


def _types_in(catalog: Catalog) -> dict[str, Schema]:
    """Return the types of the user's commands, attributes and values."""
    types = {name: each.schema for name, each in catalog.commands.items() if not each.is_builtin}
    for owner, stored in catalog.objects.items():
        types.update((f"{owner}.{name}", schema) for name, schema in stored.attributes.items())
        types.update((owner, values.schema) for values in stored.values)
    return types


def _record_pairs(former: Schema, now: Schema) -> list[RecordPair]:
    return SchemaComparison(former, now, Use.STATE).record_pairs


def _replaced_fields(required: Schema, logged: Schema, now: Schema) -> Iterator[kinds.Edit]:
    required_counts = {pair.now_index: len(pair.former.fields) for pair in _record_pairs(required, logged)}
    for pair in _record_pairs(logged, now):
        if not pair.now.in_order:
            continue
        start = required_counts.get(pair.former_index, 0)
        for added, field in zip(pair.former.fields[start:], pair.now.fields[start:], strict=False):
            if added.optional and added.name != field.name:
                yield kinds.AdditionReplaced(pair.now.label, added, field)


def _fields_over_removed_ones(stored: tuple[ValueType, ...], now: Schema) -> Iterator[Field]:
    """Yield the new fields of a type that would read the data of a removed field.

    stored: the types with which values were stored, the latest one last.
    """
    if not stored:
        return
    added = {field for _, field in _added_fields(stored[-1].schema, now)}
    if not added:
        return
    for values in stored:
        for record, field in _added_fields(values.schema, now):
            removed = dict(record.removed)
            # If a record is encoded as an array, a new field of any name takes the position of a removed one.
            replaces_removed = bool(removed) if record.in_order else field.name in removed
            if replaces_removed and field in added:
                yield field


def _added_fields(former: Schema, now: Schema) -> Iterator[tuple[Record, Field]]:
    """Yield each field that `now` adds, with the former record type that lacks it.

    A field that has only changed its position is left out, because another check has a more exact message for it.
    """
    for pair in _record_pairs(former, now):
        yield from ((pair.former, field) for field in pair.new_fields if not pair.is_moved(field))
