"""`conflicts`: the one function that decides whether a release can use the data of a log (docs/design/schemas.md).

It compares types, never values. `usability` checks the values about which types say too little.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final, NamedTuple, cast
from zlib import crc32

from msgspec.structs import replace

from ...core.version_numbers import program_of
from ...schema.additions import LEASES, Surplus, queues_in, replaced_additions, reused_parts, shared_parts
from ...schema.catalog import VALUES, Catalog
from ...schema.compatibility import Difference, SchemaComparison, Use, paired_fields
from ...schema.conflicts import Conflict, Missing
from ...schema.reading import lost_first_default
from ...schema.schema import Schema
from ...schema.upgrade import Upgrade
from ..classes.events import EventLog, event_log_at
from ..classes.metadata import lifetime_of
from ..classes.replicated import Replicated
from ..classes.tables.attribute import RowAttribute
from ..classes.tables.store import Store, stores_of
from ..snapshots.stored_types import gone_attribute
from ..store.changes import Agreed, Name
from ..store.database import key_class_of
from ..transactions.indexes.definitions import Definitions
from ..values.attributes import Attribute, state_of

NAMES_SHOWN_MAX: Final = 12


class Place(NamedTuple):
    """An attribute of a transactional object. It has either a store, or a log of events."""

    replica: Replicated
    attribute: Attribute
    store: Store | None
    log: EventLog | None

    @property
    def is_table(self) -> bool:
        return self.store is not None and self.store.table.is_table

    @property
    def hint(self) -> Any:
        """The annotation of one row or event."""
        return cast(RowAttribute, self.attribute).row_hint if self.log is None else self.log.event_type

    @property
    def indexes(self) -> Definitions | None:
        return self.attribute.indexes if isinstance(self.attribute, RowAttribute) else None

    def has_form_of(self, agreed: Agreed) -> bool:
        """Whether both are events or both rows. A table must also have the keys of what is stored."""
        has_keys = self.is_table or agreed.is_split
        is_same = not has_keys or key_class_of(agreed.schema) == key_class_of(self.attribute.schema)
        return is_same and agreed.has_rows == (self.store is not None)


class Release:
    """What one program declares about stored data."""

    def __init__(self, objects: Mapping[str, Replicated], catalog: Catalog) -> None:
        self.objects, self.catalog = dict(objects), catalog
        self.places: Final = {
            (name, each.stored): Place(
                replica, each, stores_of(replica).get(each.name), event_log_at(replica, each.stored)
            )
            for name, replica in objects.items()
            if replica.__totora_transactional__
            for each in state_of(type(replica)).attributes.values()
        }

    def storage_digest(self, *, runs_once: bool) -> int:
        """Covers what the stored types do not show: which dictionaries are tables, who executes commands, and how many
        classes each type has that do or do not forbid unknown fields.
        """
        tables = sorted(name for name, each in self.places.items() if each.is_table)
        types = {name: each.attribute.schema for name, each in self.places.items()}
        for owner, stored in self.catalog.objects.items():
            types.update(((owner, VALUES), each.schema) for each in stored.values)
        classes = [sorted(each.is_closed for each in types[name].records) for name in sorted(types)]
        return crc32(ascii((tables, runs_once, classes)).encode()) | 1

    def migrates(self, owner: str, version: int) -> bool:
        """Whether an object has a migration after this version."""
        return any(each > version for each in self.catalog.objects[owner].migrations)

    def removal_of(self, name: Name) -> int:
        """The version that removes this attribute; 0: none does."""
        if name[0] not in self.objects:
            return self.catalog.withdrawn.get(name[0], 0)
        declared = state_of(type(self.objects[name[0]])).removed
        return declared.get(name[1]) or self.catalog.withdrawn.get(".".join(name), 0)

    def removals(self) -> dict[str, int]:
        """The version of each declared removal, by names such as "Coupons" and "Ledger.visits"."""
        found = dict(self.catalog.withdrawn)
        for owner, replica in self.objects.items():
            found.update(
                (f"{owner}.{name}", each) for name, each in replica.__totora_changes__.removed.items()
            )
            if version := lifetime_of(replica).removed:
                found[owner] = version
        return found

    def catalog_at(self, version: int) -> Catalog:
        """With only the objects that this version of the program has."""
        lifetimes = ((name, lifetime_of(each)) for name, each in self.objects.items())
        names = (
            name
            for name, each in lifetimes
            if program_of(each.since) <= version and not each.is_removed(version)
        )
        return replace(self.catalog, objects={name: self.catalog.objects[name] for name in names})


def conflicts(catalog: Catalog, agreed: Mapping[Name, Agreed], release: Release) -> list[Conflict]:
    """Why a release cannot use the data with this catalog and these types. Empty: it can.

    It must read every value of the agreed types, unless a migration declares a later version. It may lack what was added since
    the version came into force, as after going back. But then it must add nothing, because that may be a rename.
    """
    version, present = catalog.version, release.catalog_at(catalog.version)
    found = [*reused_parts(catalog.required or catalog, present), *changed_types(catalog, release.catalog)]
    lacking = list[Conflict]()
    next_version = max(version + 1, present.version)
    if present.baseline <= version and catalog.objects:
        found += _reused_objects(catalog.required or catalog, release)
        found += stale_removals(catalog, release, release.objects)
        found += replaced_additions(catalog, release.catalog)
        required = catalog.required or catalog
        lacked = Surplus(required, release.catalog, version).names
        # A record that lacks a required field and has an added one is a part of only the whole catalog.
        if (
            lacked
            or Surplus(catalog, release.catalog, version).names - Surplus(catalog, required, version).names
        ):
            rest = Surplus(release.catalog, required, version).rest
            checked = {
                owner: replace(rest.objects[owner], values=())
                for owner, types in present.objects.items()
                if any(_has_led(each.schema, agreed.get((owner, VALUES))) for each in types.values)
            }
            rest = replace(rest, objects=rest.objects | checked)
            found += Upgrade(required, rest, version).removal_conflicts(lacked)
        for label in sorted(
            Surplus(catalog, present if present.needs_marks else release.catalog, version).names - lacked
        ):
            if remedy := _missing_removal(label, catalog, present, next_version):
                lacking.append(Conflict(f"{label} was added by another release, and is missing: {remedy}"))
    new = {
        name: each
        for name, each in release.places.items()
        if name not in agreed and name[0] in present.objects
    }
    added = Surplus(present, catalog, version).names | set(map(".".join, new))
    if present.version > version:
        added.add(f"version {present.version}")
    elif present.version == version and present.needs_marks:
        found += _reused_names(added - set(queues_in(present)), catalog)
    remedy = f"keep the former type, and fill a new field or attribute in a @migration({next_version})"
    for name, each in agreed.items():
        if name[1] == VALUES:
            found += _unread_values(name[0], each.schema, catalog, release.catalog)
        if name[1] == VALUES or name[0] not in release.objects:
            continue
        if (place := release.places.get(name)) is None:
            if (gone := _missing(name, each, release, new, catalog.version, next_version)) is not None:
                (found if each.required or release.removal_of(name) else lacking).append(gone)
            continue
        own, label = place.attribute.schema, place.attribute.label
        comparison = SchemaComparison(each.schema, own, Use.STATE, next_version, in_force=catalog.version)
        differences = comparison.conflicts or [
            *_other_form(each, place),
            *_losses(comparison, each, own, catalog.version, next_version),
            *(
                ()
                if release.migrates(name[0], catalog.version)
                else _unversioned(each.schema, own, next_version)
            ),
        ]
        if present.baseline <= version <= present.version and present.needs_marks:
            differences = differences or list(_reused_fields(comparison, each, own, version, next_version))
        found += (difference.conflict(label, remedy) for difference in differences)
        lacking += (loss.conflict(label, remedy) for loss in _undeclared(comparison))
        if _has_led(own, each):
            continue  # Its further fields are not new. They wait for all members.
        further = comparison.added and SchemaComparison(each.common or each.schema, own, Use.STATE).added
        added.update(f"{label}.{path}" for path in comparison.added & further)
    if added and lacking:
        names = _listed(lacked_names(catalog, agreed, release)), _listed(added)
        why = "it cannot lack {}, because it adds {}".format(*names)
        found += (lacking[0]._replace(text=f"{lacking[0].text}; {why}"), *lacking[1:])
    return list(dict.fromkeys(found))


def _has_led(own: Schema, agreed: Agreed | None) -> bool:
    """Whether a leader of this version had this type, so that it was accepted before the later additions."""
    return agreed is not None and any(each.digest == own.digest for each in agreed.readers)


def can_use(name: Name, agreed: Agreed, own: Schema, version: int) -> bool:
    """The part of `conflicts` that needs only the type of one name, for a release of the version in force."""
    if name[1] == VALUES:
        return not _unread(agreed.schema, own, version, is_set=False)
    comparison = SchemaComparison(agreed.schema, own, Use.STATE, version + 1)
    losses = _losses(comparison, agreed, own, version, version + 1)
    return not (comparison.conflicts or any(losses) or narrowed(agreed.schema, own))


def _reused_names(added: set[str], logged: Catalog) -> Iterator[Conflict]:
    """A member that still declares a name as removed could not keep the data of a new one."""
    for name, since in (logged.required or logged).withdrawn.items():
        if name in added and since <= logged.version:
            remedy = f"choose another name, or add it in a release with a @migration({logged.version + 1})"
            yield Conflict(f"{name} was removed in version {since}: {remedy}")


def _reused_objects(first: Catalog, release: Release) -> Iterator[Conflict]:
    """Every node executes the commands of a ready-made object, so the entries of a removed one must not reach a new one."""
    own, version = release.catalog, first.version
    names = (first.withdrawn.keys() & release.objects.keys()) - first.objects.keys() - {LEASES}
    for name in sorted(names) if own.needs_marks and own.version >= version else ():
        lifetime, removed = lifetime_of(release.objects[name]), first.withdrawn[name]
        is_part = name.rpartition(".")[0] in names
        if is_part or own.objects[name].is_transactional or lifetime.is_removed(version):
            continue
        if own.baseline < removed or program_of(lifetime.since) <= version:
            yield Conflict(
                f"{name} was removed in version {removed}: choose another name, or add Baseline({removed}) to "
                f"objects= and write Since({version + 1}, ...) around the new object"
            )


def stale_removals(logged: Catalog, release: Release, among: Collection[str]) -> Iterator[Conflict]:
    """The log lacks the commands of ready-made objects, but it has only the objects that its version has not removed."""
    names = (logged.objects.keys() & set(among)) - {LEASES}
    stale = {name for name in names if lifetime_of(release.objects[name]).is_removed(logged.version)}
    next_version = max(logged.version + 1, release.catalog.version)
    for name in sorted(stale):
        if name.rpartition(".")[0] not in stale:
            yield Conflict(
                f"{name} is in use in version {logged.version}: declare its removal for version {next_version}",
                (Missing("objects", name, "Removed"),),
            )


def late_marks(logged: Catalog, release: Release) -> Iterator[Conflict]:
    """The queues that are in use before the version of their `Since`. The release could not execute their commands."""
    own = release.catalog
    for name in queues_in(logged) if own.needs_marks and own.baseline <= logged.version else ():
        if name in release.objects and program_of(lifetime_of(release.objects[name]).since) > logged.version:
            yield Conflict(
                f"{name} is in use in version {logged.version}: leave Since() as it was; if a later version has "
                "removed that queue, add its Baseline() to objects= on all members"
            )


def _reused_fields(
    comparison: SchemaComparison, agreed: Agreed, own: Schema, version: int, next_version: int
) -> Iterator[Difference]:
    """The same for fields. Only the mark shows that a caller who has removed the former field lacks the new one."""
    first = {each.label: each.removed for each in (agreed.required or agreed.schema).records}
    for old, new in sorted(comparison.compared):
        before, now = agreed.schema.records[old], own.records[new]
        removed = dict(first.get(before.label, ()) + before.removed)
        stored = {each.name for each in before.fields}
        for field in now.fields:
            if field.name not in stored and field.since <= (since := removed.get(field.name, 0)) <= version:
                remedy = f"write @evolved(added={ {field.attribute: next_version} }) above {now.label}"
                missing = Missing("type", now.label, "added", field.attribute)
                yield Difference(field.attribute, f"was removed in version {since}", remedy, missing)


def _unread_values(owner: str, agreed: Schema, logged: Catalog, own: Catalog) -> Iterator[Conflict]:
    """No migration rewrites a `Dict` or `Set`, so its type never narrows. A job waits for a worker that can read it."""
    if owner in queues_in(logged) or owner not in own.objects:
        return
    for now in own.objects[owner].values:
        found = _unread(agreed, now.schema, logged.version, is_set=now.is_set)
        remedy = "keep the wider type, or copy the values to an object with another name"
        yield from (each.conflict(f"the values of {owner!r}", remedy) for each in found)


def _unread(agreed: Schema, own: Schema, version: int, *, is_set: bool) -> list[Difference]:
    comparison, found = SchemaComparison(agreed, own, Use.STATE, version + 1), narrowed(agreed, own)
    for old, new in sorted(comparison.compared):
        is_hashed = old in agreed.hashed_records and new in own.hashed_records
        if is_set or own.records[new].is_closed or is_hashed:
            found += filter(None, comparison.dropped.get(agreed.records[old], {}).values())
    return found


def _missing_removal(label: str, logged: Catalog, own: Catalog, next_version: int) -> str:
    """The remedy for a lacked name; empty: it is declared. Callers decode jobs and values, so their classes need the mark."""
    owner, _, name = label.rpartition(".")
    values = (each.schema for types in own.objects.values() for each in types.values)
    if (
        owner
        and label not in logged.commands
        and any(each.label == owner for kind in values for each in kind.records)
    ):
        return f"keep it, or discard it with @evolved(removed={ {name: next_version} }) above {owner}"
    if own.withdrawn.get(label, 0) > logged.version:
        return ""
    return f"keep it, or discard it with Removed({next_version}, {label!r}) in objects="


def _listed(names: Collection[str]) -> str:
    return ", ".join(sorted(names)[:NAMES_SHOWN_MAX]) + " and more" * (len(names) > NAMES_SHOWN_MAX)


def changed_types(logged: Catalog, own: Catalog) -> Iterator[Conflict]:
    """The conflicts in the commands, values and migrations that both have."""
    upgrade = Upgrade(*shared_parts(logged, own, logged.version), logged.version)
    yield from upgrade.snapshot_conflicts()
    has_commands = logged.commands and own.baseline <= logged.version
    yield from upgrade.conflicts() if has_commands else upgrade.object_conflicts()


def lacked_names(catalog: Catalog, agreed: Mapping[Name, Agreed], release: Release) -> tuple[str, ...]:
    """The objects, attributes, fields, commands and parameters of a log that a release does not have."""
    names = Surplus(catalog, release.catalog_at(catalog.version), catalog.version).names
    for name, each in agreed.items():
        if (place := release.places.get(name)) is not None:
            dropped = SchemaComparison(each.schema, place.attribute.schema, Use.STATE).dropped
            names.update(f"{record.label}.{field}" for record, fields in dropped.items() for field in fields)
        elif name[1] != VALUES and name[0] not in names:
            names.add(".".join(name))
    return tuple(sorted(names))


def narrowed(agreed: Schema, own: Schema) -> list[Difference]:
    """Where the agreed type has values that the other one does not decode."""
    return SchemaComparison(agreed, own, Use.RESTORED).conflicts


def _unversioned(agreed: Schema, own: Schema, next_version: int) -> Iterator[Difference]:
    for each in narrowed(agreed, own):
        remedy = (
            f"keep the wider type, or narrow it in a release whose class has a @migration({next_version})"
        )
        yield Difference(each.path, each.change, remedy)


def _undeclared(comparison: SchemaComparison) -> Iterator[Difference]:
    return (loss for fields in comparison.dropped.values() for loss in fields.values() if loss is not None)


def _other_form(agreed: Agreed, place: Place) -> Iterator[Difference]:
    if not place.has_form_of(agreed):
        own = place.attribute.schema
        yield Difference("", f"was {agreed.schema} and is now {own}, which is stored in another way")


def _losses(
    comparison: SchemaComparison, agreed: Agreed, own: Schema, version: int, next_version: int
) -> Iterator[Difference]:
    """The differences that not even a later version allows."""
    for record, _, required in paired_fields(agreed.required, agreed.schema) if agreed.required else ():
        if loss := comparison.dropped.get(record, {}).get(required.name):
            yield loss
    yield from (each for lost in comparison.lost.values() for each in lost.values() if each.missing)
    yield from _lost_default(own, agreed)
    for old, new in sorted(comparison.compared):
        record = own.records[new]
        for field, loss in comparison.dropped.get(agreed.schema.records[old], {}).items():
            if old in agreed.schema.hashed_records and new in own.hashed_records:
                yield Difference(
                    field, "was removed from a key or a member of a set, so different ones may become equal"
                )
            elif loss is not None and record.is_closed:
                yield loss
            elif 0 < dict(record.removed).get(field, 0) <= version:
                remedy = f"write @evolved(removed={ {field: next_version} }) above {record.label}"
                missing = Missing("type", record.label, "removed", field)
                yield Difference(field, f"is stored in version {version}, which is in force", remedy, missing)


def _lost_default(own: Schema, agreed: Agreed) -> Iterator[Difference]:
    if lost := lost_first_default(own, agreed.schema, agreed.common):
        change = f"would change the stored values that lack a field, because {lost} when all members had it"
        yield Difference(
            "", change, "keep a type and a default that allow this value, or give the field another name"
        )


def default_conflicts(agreed: Mapping[Name, Agreed], release: Release) -> Iterator[Conflict]:
    """The only conflicts of a running node before the first catalog, because release 0.5.0 has accepted the others."""
    for name, (_, attribute, _, _) in release.places.items():
        for each in _lost_default(attribute.schema, agreed[name]) if name in agreed else ():
            yield each.conflict(attribute.label, "")


def _missing(
    name: Name, agreed: Agreed, release: Release, new: dict[Name, Place], version: int, next_version: int
) -> Conflict | None:
    """The conflict for a stored attribute that a class lacks. new: loses the attribute that it has probably become."""
    replica = release.objects[name[0]]
    if not replica.__totora_transactional__:
        return Conflict(
            f"{name[0]} was transactional: run all members with execute_on='all' before it becomes a plain class"
        )
    if release.removal_of(name) > version:
        return None
    alike = (
        other
        for other, each in sorted(new.items(), key=lambda item: item[1].attribute.schema != agreed.schema)
        if other[0] == name[0]
        and all(
            found.missing
            for found in SchemaComparison(agreed.schema, each.attribute.schema, Use.STATE).conflicts
        )
    )
    successor = next(alike, None)
    return gone_attribute(replica, name[1], new.pop(successor).attribute if successor else None, next_version)
