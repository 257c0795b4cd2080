"""`CatalogChanges`: the changes by which a leader updates the log's *catalog*, its list of objects and types.

They follow from the applied state, so all commands of the log must be applied. The release must be able to use that
state.

The leader appends removals and conversions to a `Table` when all members have its release, and its version is in force.
Only then can the catalog also end, for `execute_on="all"`. A release that would lose data at the entry that begins or
ends a catalog is refused until the previous release has applied that entry.
"""

import enum
from collections.abc import Callable, Container, Iterator
from typing import Final, NamedTuple, assert_never

from msgspec.structs import replace

from ...errors import VersionTooNew
from ...schema.additions import Additions, addable_objects, has_other_classes, with_added_fields
from ...schema.catalog import VALUES, Catalog
from ...schema.compatibility import SchemaComparison, Use
from ...schema.migration_history import MigrationHistory
from ...schema.schema import Schema
from ...version_numbers import program_of
from ..declaring.finished import call_hook
from ..declaring.metadata import lifetime_of
from ..declaring.tables.store import Store
from ..declaring.transaction_calls import atomic_transaction
from ..program.edits.judging import can_use
from ..program.edits.release_diff import lacked_names
from ..program.program import Program
from ..schema.reading import with_first_defaults
from ..store.changes import (
    Agreed,
    CatalogAgreed,
    Change,
    CopyBegun,
    FieldsRemoved,
    Name,
    NameRemoved,
    NumbersSkipped,
    RowsWritten,
    TableCleared,
    TypeAgreed,
    ValueStored,
)
from ..store.equal_rows import ALL, Extents
from ..store.parts import EncodedParts, StreamParts, head_of
from ..transactions.running import HERE
from .agreement import adopted, schemas_of
from .leader_state import LeaderState

READERS_MAX: Final = 8
"""How many of the types with which other leaders have declared an attribute stay in its `Agreed.readers`.

Members may still use these types, so added fields must be compatible with them. The oldest are dropped.
"""

LEADERS_MAX: Final = 64
"""How many releases of the user's program the log remembers as having run on a leader (`Catalog.leaders`).

The oldest are dropped.
"""


class _Update(enum.Enum):
    """A reason to record a new type for an attribute or collection in the log."""

    NEW_VERSION = enum.auto()
    """The cluster has activated the program version of this leader's release.

    The release's type replaces the type in the log. From then on, every release must have all parts of that type.
    """
    NEW_NAME = enum.auto()
    WIDER_TYPE = enum.auto()
    """A caller has tried to store a value that only the type of this release allows."""
    NEW_FIELDS = enum.auto()
    STORAGE = enum.auto()
    """The type stays, but this leader may store it in another way, for example as a table instead of a dictionary."""


class _TypeUpdate(NamedTuple):
    """A planned change of the type that the log records for one attribute or collection.

    before: the present type, or None if the name is new.
    now: the new type, to which `_for_leader` has yet to add how this leader stores it.
    """

    name: Name
    reason: _Update
    before: Agreed | None
    now: Agreed

    @property
    def changes_catalog(self) -> bool:
        if self.reason is _Update.NEW_FIELDS and self.before is not None:
            # A leader that has another value type for a `Dict`, `Set` or `Queue` must record it in the catalog.
            # Another type for an attribute is only listed in `Agreed.readers`, which needs no new catalog.
            is_values = self.name[1] == VALUES
            return self.before != (self.now if is_values else replace(self.now, readers=self.before.readers))
        return self.reason in (_Update.NEW_VERSION, _Update.NEW_NAME)


class CatalogChanges:
    """Computes the changes that create or update the log's catalog, its list of objects, commands and types.

    version: the version in force.
    leader: the digest of this release for `Catalog.leaders`, or 0 if it is recorded later.
    """

    def __init__(self, program: Program, version: int, leader: int = 0) -> None:
        self._leader: Final = leader
        self._program: Final = program
        self._database: Final = program.database
        self._places: Final = program.release.places
        self._version: Final = program_of(version) or 1
        self._release: Final = program.release.catalog_at(self._version)
        self._present: Final = self._release.objects
        self._own: Final = {
            name: schema for name, schema in schemas_of(program, has_catalog=True) if name[0] in self._present
        }

    def begin_copy(self) -> Iterator[Change]:
        """Yield the changes that precede the copy of all rows into the log, which gives all replicas equal bytes.

        All members must have this release.
        """
        yield from (NameRemoved(*name) for name in self._database.agreed if name not in self._own)
        for name in self._own:
            yield TypeAgreed(
                *name, self._for_leader(name, self._adopted(name, is_required=True), may_split=True)
            )
        yield CopyBegun()

    def uncopied(self, extents: Extents) -> dict[Name, Store]:
        """Return the attributes whose rows are not yet completely copied into the log."""
        stores = self._program.stores.items()
        return {name: each for name, each in stores if name in self._own and extents.get(name) != ALL}

    def end_copy(self, next_number: int) -> Iterator[Change]:
        """Yield the changes that first record the program's objects and types, after all rows were copied to the log.

        next_number: where numbers continue after the last restore from a backup, or 0.
        """
        yield CatalogAgreed(self._catalog().encode())
        for name, place in self._places.items():
            if name in self._own and place.log is not None:
                yield self._value(name)
            if name in self._own and place.attribute.schema.removals:
                yield FieldsRemoved(*name)
        yield from (NumbersSkipped(owner, next_number) for owner in sorted(self._present) if next_number)

    def due(self, *, have_types: bool, have_tables: bool, is_outnumbered: bool = False) -> Iterator[Change]:
        """Yield the changes that update the log's objects and types to this release, as far as the members allow.

        have_types, have_tables: whether all members have the types, or the tables, of this release, and their version
            is in force.
        is_outnumbered: whether fewer than a majority are known to run this release or one that the log records. Nothing
            is added then, because any addition could make the data unusable for an unknown release.
        """
        catalog = self._database.catalog
        assert catalog is not None, "the copy has ended"
        allowed = self._allowed_updates(catalog, have_types=have_types, is_outnumbered=is_outnumbered)
        updates = list(self._type_updates(allowed))
        if _Update.NEW_VERSION in allowed:
            yield from self._removals(catalog)
        for update in updates:
            yield from self._changes_of(update, may_split=have_tables)
        if _Update.NEW_VERSION in allowed:
            yield CatalogAgreed(self._catalog().encode())
        elif _Update.NEW_NAME in allowed and self._extends(catalog, updates, have_types=have_types):
            # Keep this version's first catalog as `required`, so that an earlier release knows which names it needs.
            # That is unnecessary with `--dev`, where no member runs an earlier release.
            required = (catalog.required or catalog) if self._release.needs_marks else None
            yield CatalogAgreed(replace(self._catalog(), required=required).encode())
        elif self._is_in_force(catalog) and not is_outnumbered and (led := self._as_led(catalog)) != catalog:
            yield CatalogAgreed(led.encode())

    # -- what the members allow

    def _allowed_updates(self, catalog: Catalog, *, have_types: bool, is_outnumbered: bool) -> set[_Update]:
        allowed = {_Update.STORAGE}
        if have_types:
            allowed.add(_Update.WIDER_TYPE)
        if have_types and catalog.version < self._version:
            allowed.add(_Update.NEW_VERSION)
        # New names and fields are logged without waiting for the other members, because a node can run without them. A
        # release logs all of them at once, so each logged schema extends the one before.
        if self._may_add(catalog) and not is_outnumbered:
            allowed |= {_Update.NEW_NAME, _Update.NEW_FIELDS}
        return allowed

    # -- what this release would change

    def _type_updates(self, allowed: set[_Update]) -> Iterator[_TypeUpdate]:
        for name in self._own:
            reason = next((each for each in self._possible_updates(name) if each in allowed), None)
            if reason is not None and (now := self._updated(name, reason)) is not None:
                yield _TypeUpdate(name, reason, self._database.agreed.get(name), now)

    def _possible_updates(self, name: Name) -> Iterator[_Update]:
        """Yield the reasons for which the log's type of an attribute or collection could change.

        The first allowed one applies.
        """
        is_new = name not in self._database.agreed
        # A `Set` gets no new fields within a version, because a release without them could not tell its members apart.
        is_set = any(each.is_set for each in self._present[name[0]].values)
        yield _Update.NEW_VERSION
        if is_new:
            yield _Update.NEW_NAME
        if name in self._program.too_narrow:
            yield _Update.WIDER_TYPE
        if not is_new and not is_set:
            yield _Update.NEW_FIELDS
            yield _Update.STORAGE

    def _updated(self, name: Name, reason: _Update) -> Agreed | None:
        match reason:
            case _Update.NEW_VERSION:
                return self._adopted(name, is_required=True)
            case _Update.NEW_NAME:
                return self._adopted(name, is_required=False)
            case _Update.WIDER_TYPE:
                return self.widened(name)
            case _Update.NEW_FIELDS:
                return _with_additions(name, self._database.agreed[name], self._own[name], self._version)
            case _Update.STORAGE:
                return self._database.agreed[name]
            case _:
                assert_never(reason)

    def _extends(self, catalog: Catalog, updates: list[_TypeUpdate], *, have_types: bool) -> bool:
        """Whether this release must replace `catalog`, the log's list of objects and types for the same version."""
        if any(update.changes_catalog for update in updates) or self._has_new_names(catalog):
            return True
        # Other differences from the logged catalog, such as a wider type, are logged only once all members have them.
        return have_types and _outline(self._catalog()) != _outline(catalog)

    def _has_new_names(self, catalog: Catalog) -> bool:
        return bool(Additions(self._release, catalog, self._version).names)

    # -- the changes for the log

    def _removals(self, catalog: Catalog) -> Iterator[Change]:
        for name in self._database.agreed:
            if name not in self._own and self._is_removed(name, catalog):
                yield NameRemoved(*name)

    def _changes_of(self, update: _TypeUpdate, *, may_split: bool) -> Iterator[Change]:
        name, reason, before, _ = update
        now = self._for_leader(name, update.now, may_split=may_split)
        if now == before:
            return
        yield TypeAgreed(*name, now)
        if name not in self._places:
            # For a built-in object such as a `Dict`, only the type is logged. Its stored values stay as they are.
            return
        if before is None:
            yield self._value(name)
        elif reason is _Update.NEW_VERSION and _drops_fields(before, self._own[name]):
            yield FieldsRemoved(*name)

    def widened(self, name: Name) -> Agreed | None:
        """Return this release's type for `name`, to replace a logged type that is too narrow for a new value.

        The leader logs that type only once all members have the types of this release.

        Returns None if the type must stay as it is.
        """
        catalog = self._database.catalog
        if catalog is None or name not in self._own or self._version < self._release.version:
            return None
        # Until the version rises, a release must not replace the type if it lacks fields that another has added.
        if catalog.version >= self._version and not self.knows_all:
            return None
        return self._adopted(name, is_required=False)

    def _is_in_force(self, catalog: Catalog) -> bool:
        return catalog.version == self._version >= self._release.version

    def _may_add(self, catalog: Catalog) -> bool:
        return self._is_in_force(catalog) and self.knows_all

    def _as_led(self, catalog: Catalog) -> Catalog:
        """Return a copy of the catalog which records that this release has run on a leader (`Catalog.leaders`).

        The history of migrations is added too if it is missing, as it is if release 0.6.0 wrote the catalog.
        """
        led = replace(catalog, leaders=self._leaders())
        # A release that lacks an object does not know which migrations that object has had.
        if catalog.history is None and self.knows_all:
            return replace(led, history=self._history())
        return led

    def _history(self) -> MigrationHistory:
        former = self._database.catalog or Catalog()
        return self._release.history_after(former.history, former.version)

    def _leaders(self) -> tuple[int, ...]:
        catalog = self._database.catalog
        former = catalog.leaders if catalog and catalog.version == self._version else ()
        return former if self._leader in (0, *former) else (*former, self._leader)[-LEADERS_MAX:]

    @property
    def adds_names(self) -> bool:
        """Whether this release has new objects, commands or other names that it may add to the log's catalog.

        Unlike `due`, this does not consider which releases the other members run.
        """
        catalog = self._database.catalog or Catalog()
        return self._may_add(catalog) and self._has_new_names(catalog)

    @property
    def knows_all(self) -> bool:
        """Whether this release has all stored names and fields, so that its objects could hold the state."""
        return not lacked_names(
            self._database.catalog or Catalog(), self._database.agreed, self._program.release
        )

    def _is_removed(self, name: Name, catalog: Catalog) -> bool:
        release = self._program.release
        if 0 < release.removal_of(name) <= self._version:
            return True
        if name[0] in release.objects:
            return name[0] not in self._present
        # This release does not mention the object at all.
        # That counts as a removal if its `Baseline` is after the log's version, because a program may delete the
        # declarations of removals up to its baseline.
        return catalog.version < release.catalog.baseline

    def _adopted(self, name: Name, *, is_required: bool) -> Agreed:
        place = self._places.get(name)
        is_table = place is not None and place.is_table
        own = Agreed(
            self._own[name], self._version, name in self._program.stores, is_table, is_split=is_table
        )
        agreed = adopted(own, self._database.agreed.get(name))
        return replace(agreed, required=agreed.schema, history=0, readers=()) if is_required else agreed

    def _for_leader(self, name: Name, agreed: Agreed, *, may_split: bool) -> Agreed:
        """Return the type to log for an attribute, completed with how this leader stores the attribute.

        That is whether it is a table, how many events it keeps, and the fingerprint of the code that decodes it.

        Each leader records this before it writes. None of it prevents a rollback to the previous release.
        """
        if (place := self._places.get(name)) is None:
            return agreed
        # `code` tells later leaders that the stored rows have passed a check with this decoding code.
        # Leave it 0 while some rows lack indexed fields, so that the next leader decodes these rows too.
        has_unindexed_rows = place.store is not None and bool(place.store.unindexed)
        return replace(
            agreed,
            is_table=place.is_table,
            is_split=place.is_table and (agreed.is_split or may_split),
            history=max(agreed.history, place.log.limit if place.log else 0),
            code=0 if has_unindexed_rows else self._program.usability.code_of(name),
        )

    def _value(self, name: Name) -> ValueStored:
        place = self._places[name]
        start = len(head_of(*name))
        encoded = (
            EncodedParts(name, self._program.stores[name].settled(), is_table=place.is_table)
            if place.log is None
            else StreamParts(name, place.log.stream(place.replica))
        )
        return ValueStored(*name, [part[start:] for part, _ in encoded.parts()])

    def _catalog(self) -> Catalog:
        own = self._release
        former = self._database.catalog or Catalog()
        objects = {
            name: replace(each, values=each.after(former.objects.get(name, each)).values)
            for name, each in own.objects.items()
        }
        names = sorted(addable_objects(own) & objects.keys())
        first = {name: self._first_version(name) for name in names if not objects[name].is_transactional}
        return replace(
            own,
            objects=objects,
            version=self._version,
            withdrawn=self._program.release.removals(),
            leaders=self._leaders(),
            first_versions=first,
            history=self._history(),
        )

    def _first_version(self, name: str) -> int:
        """Return the first version of the program in which entries may have used this object.

        Until the log lists the program's objects, only the object's `Since` keeps entries from using it.
        """
        if (catalog := self._database.catalog) is None:
            return program_of(lifetime_of(self._program.objects[name]).since) or 1
        return catalog.first_versions.get(name, self._version)


def _drops_fields(before: Agreed, now: Schema) -> bool:
    """Whether stored rows may have fields that this type lacks."""
    return any(SchemaComparison(each, now, Use.STATE).dropped for each in (before.schema, *before.earlier))


def _with_additions(name: Name, agreed: Agreed, own: Schema, version: int) -> Agreed:
    """Extend a type in the log with the fields that this release's type `own` adds.

    Members may still run the releases of earlier leaders. If the new fields would make the data unusable for one of
    those, they are left out until all members have them.
    """
    if own == agreed.schema:
        return agreed
    extended = with_first_defaults(own, agreed.schema, agreed.common)
    readers = dict.fromkeys((*agreed.readers, agreed.schema, own))
    in_use = [each for each in (*readers, agreed.required) if each is not None]

    def usable_with(schema: Schema, candidates: list[Schema]) -> list[Schema]:
        return [each for each in candidates if can_use(name, replace(agreed, schema=schema), each, version)]

    def grown(former: Schema) -> Schema:
        merged = with_added_fields(former, extended)
        if merged == former:
            return former
        usable = usable_with(former, in_use)
        # If the merged type and the leader's own type have the same encoding, try the leader's first.
        # With its own type in the log, the leader need not check that each written value fits.
        for schema in (extended, merged) if merged.digest == extended.digest else (merged,):
            if usable_with(schema, usable) == usable:
                return schema
        return former

    now = replace(agreed, schema=grown(agreed.schema), common=agreed.common and grown(agreed.common))
    if not has_other_classes(agreed.schema, own):
        return now
    others = tuple(each for each in readers if each not in (now.schema, now.required))
    return replace(now, readers=others[-READERS_MAX:])


def _outline(catalog: Catalog) -> object:
    """Reduce the description of a release to its version and the digests of its schemas, for a comparison.

    Whole catalogs of equal releases can differ, because a process may compute its defaults.
    """
    schemas = {
        name: (
            {stored: schema.digest for stored, schema in each.attributes.items()},
            {one.schema.digest for one in each.values},
        )
        for name, each in catalog.objects.items()
    }
    return catalog.version, schemas, {name: each.schema.digest for name, each in catalog.commands.items()}


def unskipped(program: Program, next_number: int) -> list[Name]:
    """Return this release's attributes for which `skip_numbers` has not run since the last restore from a backup."""
    database = program.database
    return [
        name
        for name in (program.stores if database.catalog else ())
        if name in database.agreed
        and all(database.skipped.get(each, 0) < next_number for each in (name[0], ".".join(name)))
    ]


def skip_numbers(state: LeaderState, next_number: int, on_error: Callable[[Exception], None]) -> None:
    """Call the objects' `skip_numbers` hooks, which advance their counters after a restore from a backup.

    Each hook runs like a command, so call this within a new `CurrentCall`.

    A hook runs again later if it raises VersionTooNew, or if this release lacks some of the object's attributes. The
    later run changes only the attributes that were left out, because it could set the others back.
    """
    HERE.call.rows = state.rows
    HERE.call.new_command = state.new_transaction
    due = unskipped(state.program, next_number)
    for owner in sorted({name[0] for name in due}):
        _skip_numbers_of(owner, due, state, next_number, on_error)


def _skip_numbers_of(
    owner: str, due: list[Name], state: LeaderState, next_number: int, on_error: Callable[[Exception], None]
) -> None:
    program = state.program
    stored = {name for name, each in program.database.agreed.items() if name[0] == owner and each.has_rows}
    done = {name: each.table for name, each in program.stores.items() if name in stored and name not in due}
    rows_before = {table: state.rows[table].copy() for table in done.values()}
    start = len(state.changes)
    replica = program.objects[owner]
    try:
        atomic_transaction(replica).run(call_hook, (replica, "skip_numbers", next_number))
    except VersionTooNew as error:
        on_error(error)
        return
    except Exception as error:
        on_error(error)
    # Undo the hook's changes to attributes whose numbers an earlier run has advanced. It may have set them back.
    state.rows.update(rows_before)
    state.changes[start:] = [each for each in state.changes[start:] if not _writes_to(done, each)]
    has_all_attributes = stored <= program.stores.keys()
    names = [owner] if has_all_attributes else [".".join(name) for name in due if name in stored]
    state.changes += (NumbersSkipped(name, next_number) for name in names)


def _writes_to(names: Container[Name], change: Change) -> bool:
    return isinstance(change, RowsWritten | TableCleared) and (change.owner, change.attribute) in names
