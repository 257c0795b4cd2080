"""`Usability`: whether this release can use a database, after each of its changes.

`release.conflicts` decides by types. But a release whose version is not in force may have a narrower type, and no type shows
what `__post_init__` does. Only in these cases are values read: all of them once, and then each one that another release writes.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from ...core.batch import Batch
from ...core.version_numbers import program_of
from ...errors import InvalidRequest
from ...schema.additions import addable_objects, shared_parts
from ...schema.catalog import VALUES, Catalog
from ...schema.compatibility import SchemaComparison, Use
from ...schema.conflicts import Conflict
from ...schema.fitting import Fitting, Unfit, shared_part
from ...schema.models import encode
from ...schema.schema import Schema
from ...schema.translation import ToStored
from ...schema.upgrade import Upgrade
from ..snapshots.agreed_values import reading_of, values_of
from ..store.changes import (
    CatalogAgreed,
    CatalogChange,
    Change,
    EventEmitted,
    Name,
    NameChange,
    RowsWritten,
    TableCleared,
)
from ..store.containers.rows import Rows
from ..store.database import Database, StoredTable, lost_in_conversion
from ..store.effects import EffectsReader, RowRange
from ..store.steps import Steps, finish
from ..values.layout import layout_of
from ..values.row_codec import RowCodec
from ..values.stored_fields import is_changed
from ..values.written.check import Checks
from .release import Place, Release, changed_types, conflicts, default_conflicts, lacked_names, narrowed


class Findings:
    """What reading the values of one name has shown.

    rejected: the keys or positions of those that this release would not keep, each with the reason.
    unindexed: the keys of the rows in which decoding fills one of the indexed `fields`.
    """

    def __init__(self, other: Findings | None = None) -> None:
        self.rejected: Final[dict[Any, str]] = dict(other.rejected) if other else {}
        self.unindexed: Final[dict[Any, None]] = dict(other.unindexed) if other else {}
        self.fields: Final[set[str]] = set(other.fields) if other else set()


class Usability:
    """code_of: gives the fingerprint of the code that decodes the values of a name; 0: there is none.
    is_edited: whether the other members have another release. A new host has no former program that would show this.
    findings: for each name whose values are all known to this release.
    """

    def __init__(self, release: Release, database: Database) -> None:
        self._release, self._database = release, database
        self.code_of: Callable[[Name], int] = lambda name: 0
        self.findings: dict[Name, Findings] = {}
        self.is_edited: Callable[[], bool] = lambda: False
        self._compared: object = None
        self._was_edited = False
        self._conflicts: list[Conflict] = []
        self.lacked: tuple[str, ...] = ()
        """The stored names that the release lacks, as of the last call of `conflicts`."""

    def conflicts(self) -> list[Conflict]:
        """Empty: the release can use the data. This is cheap while the types stay."""
        database = self._database
        is_edited = database.catalog is None and bool(database.agreed) and self.is_edited()
        if database.agreed is not self._compared or is_edited != self._was_edited:
            self._compared, self._was_edited, catalog = database.agreed, is_edited, database.catalog
            both = database.agreed, self._release
            self._conflicts = conflicts(catalog, *both) if catalog else list(default_conflicts(*both))
            self._conflicts += self._with_all_required(self._release.places) if is_edited else ()
            self.lacked = () if catalog is None else lacked_names(catalog, database.agreed, self._release)
        return (self._conflicts or list(self._of_values())) if database.observers else self._conflicts

    def early_conflicts(self, former: Mapping[str, Mapping[str, Schema]]) -> list[Conflict]:
        """Before the first catalog, a node cannot keep what it lacks. So an edited release needs all of the agreed types.

        former: the schemas of the previous program. Release 0.5.0 may have accepted it although it lacks some.
        """
        before = {
            (owner, stored): each.digest
            for owner in former
            for stored, each in former[owner].items()
            if stored
        }
        now = {name: each.attribute.schema.digest for name, each in self._release.places.items()}
        # Those of removed objects stay agreed.
        names = [
            name for name in self._database.agreed if name in before and name[0] in self._release.objects
        ]
        if self._database.catalog or all(before[name] == now.get(name) for name in names):
            return []
        return self._with_all_required(names)

    def _with_all_required(self, names: Container[Name]) -> list[Conflict]:
        agreed = {
            name: replace(each, required=each.schema)
            for name, each in self._database.agreed.items()
            if name in names
        }
        version = max((each.version for each in agreed.values()), default=1)
        return conflicts(Catalog(version=version), agreed, self._release)

    def index_filler(self, name: Name) -> Callable[[Any, bytes], bytes] | None:
        """For the copy before the first catalog, because release 0.5.0 asked for no migration. None: no row needs it."""
        place, agreed = self._release.places[name], self._database.agreed.get(name)
        if agreed and agreed.required and not agreed.earlier and place.indexes and self.code_of(name):
            return _Reader(self._database, name, place, Findings(), rounds=False).filled
        return None

    def require_held(self) -> None:
        """The catalog ends, so only what the objects hold remains. Raises ConfigurationError unless that is all.

        The leader has checked the releases that the members had then. A node may apply that entry with a later one.
        """
        if self._database.catalog is None:
            return
        for name, agreed in self._database.agreed.items():
            if (place := self._release.places.get(name)) is None:
                is_queue = name[1] == VALUES and name[0] in self._release.objects
                is_lost = not is_queue and not self._release.removal_of(name)
            else:
                dropped = SchemaComparison(agreed.schema, place.attribute.schema, Use.STATE).dropped
                is_lost = any(any(fields.values()) for fields in dropped.values())
            if is_lost:
                raise lost_in_conversion(".".join(name))
        for conflict in self.conflicts():
            raise lost_in_conversion(f"values ({conflict.text})")

    def _of_values(self) -> Iterator[Conflict]:
        version = self._database.catalog.version if self._database.catalog else 0
        for name in self._database.observers:
            found, label = self.findings[name], self._release.places[name].attribute.label
            if first := next(iter(found.rejected.items()), None):
                yield Conflict(
                    f"this program would not keep {label}[{first[0]!r:.100}], because {first[1]}: keep the former type and "
                    "__post_init__ until a command or a @migration has changed such values"
                )
            elif found.unindexed and not self._release.migrates(name[0], version):
                yield Conflict(
                    f"{label} has an index of `{min(found.fields)}`, which stored rows lack and __post_init__ fills: add a "
                    f"@migration({max(version + 1, self._release.catalog.version)}), which stores it"
                )

    def follow(self, change: CatalogChange | None = None) -> Steps[None]:
        """The database has got this change; None: it was restored."""
        database = self._database
        if database.catalog is None or change is None:
            self.findings = {}
        if database.catalog is not None:
            unknown = [name for name in self._release.places if name not in self.findings]
            for name in [(change.owner, change.attribute)] if isinstance(change, NameChange) else unknown:
                yield from self._observe(name)

    def _observe(self, name: Name) -> Steps[None]:
        database, place, agreed = (
            self._database,
            self._release.places.get(name),
            self._database.agreed.get(name),
        )
        database.observers.pop(name, None)
        known = self.findings.pop(name, None)
        if place is None or agreed is None or not (name in database.tables or name in database.streams):
            return
        comparison = SchemaComparison(agreed.schema, place.attribute.schema, Use.STATE)
        if comparison.conflicts or not place.has_form_of(agreed):
            return
        runs_code = self.code_of(name) not in (0, agreed.code)
        is_observed = runs_code or comparison.rounded or narrowed(agreed.schema, place.attribute.schema)
        found = self.findings[name] = Findings(known if is_observed else None)
        if place.store is not None and database.views:
            place.store.unindexed = found.fields
        if is_observed:
            reader = _Reader(database, name, place, found, rounds=bool(comparison.rounded))
            yield from reader.read(None if known is None or known.rejected else ())
            database.observers[name] = lambda keys: finish(reader.read(keys))

    def after(self, batches: Iterable[Batch]) -> Usability:
        """The same for the end of a log whose remaining batches these are. It applies them to a copy."""
        later, reader = Usability(self._release, database := self._database.copy()), EffectsReader()
        later.code_of, later.findings = self.code_of, dict(self.findings)
        for name in self.findings:
            finish(later._observe(name))
        for batch in batches:
            migrations = reader.of_migrations(batch)
            for item in (*(reader.read(batch) or migrations or ()), *reader.ranges):
                if isinstance(item, RowRange):
                    database.replace(item)
                elif item is not None:
                    later._apply([item] if isinstance(item, NameChange) else item.changes)
        return later

    def _apply(self, changes: list[Change]) -> None:
        database = self._database
        for change in changes:
            if isinstance(change, RowsWritten):
                database.write(change)
            elif isinstance(change, TableCleared):
                database.clear(change)
            elif isinstance(change, EventEmitted) and (change.owner, change.stream) in database.streams:
                database.emit(change)
            elif isinstance(change, CatalogAgreed) and not change.catalog:
                self.require_held()
                database.reset()
                self.findings = {}
            elif isinstance(change, CatalogChange):
                finish(database.change(change))
                finish(self.follow(change))

    def corrected(self, former: Catalog) -> Catalog:
        """The catalog of a data directory, without what its programs had and their cluster never did."""
        logged = self.catalog
        assert logged is not None, "the log decides"
        # An addition without a mark holds no data until the log has it.
        unused = (addable_objects(former) - logged.objects.keys()) & {
            name.rpartition(".")[0]
            for name, each in former.commands.items()
            if program_of(each.since) <= logged.version and not each.removed
        }
        commands = {
            name: each for name, each in former.commands.items() if name.rpartition(".")[0] not in unused
        }
        for name, each in commands.items():
            is_kept = each.is_builtin and name.rpartition(".")[0] in logged.objects
            if is_kept and 0 < each.removed <= logged.version:  # A new host has recorded a stale mark.
                commands[name] = replace(each, removed=0)
        objects = {name: each for name, each in former.objects.items() if name not in unused}
        for name in objects.keys() & logged.objects.keys():
            values = logged.objects[name].values
            earlier = (each for each in objects[name].unlogged if each not in values)
            objects[name] = replace(objects[name], values=(*earlier, *values))
        others = {name: each for name, each in former.commands.items() if not each.is_builtin}
        if any(changed_types(logged, replace(former, commands=others))):
            commands = {name: each for name, each in commands.items() if each.is_builtin} | logged.commands
            objects |= {name: each for name, each in logged.objects.items() if each.is_transactional}
        return replace(former, commands=commands, objects=objects)

    def conflicts_at_start(self, former: Catalog, own: Catalog, version: int) -> list[Conflict]:
        """`conflicts`, and those in what only the catalog of the data directory has. version: the one in force.

        That is the ready-made objects, and the commands of a version that has no catalog in the log yet.
        """
        assert self.catalog is not None, "the log decides"
        former = _with_marks_of(own, self.corrected(former), self.catalog)
        former, own = shared_parts(former, own, program_of(version) or 1)
        if self.catalog.version >= program_of(version):
            former, own = _ready_made(former), _ready_made(own)
        return [*self.conflicts(), *Upgrade(former, own, version).conflicts()]

    @property
    def catalog(self) -> Catalog | None:
        return self._database.catalog


def _with_marks_of(own: Catalog, former: Catalog, logged: Catalog) -> Catalog:
    """A queue needs no mark, so members may differ in it. Each mark is right with which a node can execute the whole log."""
    commands = dict(former.commands)
    for name in commands.keys() & own.commands.keys():
        since, first = own.commands[name].since, logged.first_versions.get(name.rpartition(".")[0])
        if first is not None and program_of(since) <= first:
            commands[name] = replace(commands[name], since=since)
    return replace(former, commands=commands)


def _ready_made(catalog: Catalog) -> Catalog:
    return replace(
        catalog, commands={name: each for name, each in catalog.commands.items() if each.is_builtin}
    )


class _Reader:
    """Decodes values of one name as this release would, and keeps its findings up to date. rounds: an int became a float."""

    def __init__(
        self, database: Database, name: Name, place: Place, found: Findings, *, rounds: bool
    ) -> None:
        self._database, self._name, self._store, self._found = database, name, place.store, found
        attribute, agreed = place.attribute, database.agreed[name]
        own = values_of(attribute, attribute.schema)
        self._codec, self._layout = RowCodec(place.hint), layout_of(place.hint)
        self._reading, self._to_stored = reading_of(attribute, agreed), ToStored(own)
        self._fitting = (
            Fitting(shared_part(values_of(attribute, agreed.schema), own), own) if rounds else None
        )
        self._indexes = place.indexes

    def read(self, keys: Iterable[Any] | None) -> Steps[None]:
        """keys: those that have changed; None: all."""
        found, table = self._found, self._database.tables.get(self._name)
        if table is not None and self._store is not None and table.is_table != self._store.table.is_table:
            whole, table, keys = table.whole(), StoredTable(Rows(), self._store.table.key_class), None
            table.load(whole)
        if keys is None:
            found.rejected.clear()
            found.unindexed.clear()
        for key, value in self._events(keys) if table is None else _rows(table, keys):
            found.rejected.pop(key, None)
            found.unindexed.pop(key, None)
            if value and (reason := self._rejection(key, value)):
                found.rejected[key] = reason
            yield 1
        if not found.unindexed:
            found.fields.clear()

    def filled(self, key: Any, row: bytes) -> bytes:
        """A row with the indexed fields that decoding gives it."""
        if self._store and not self._rejection(key, row) and key in self._found.unindexed:
            with suppress(InvalidRequest):
                return self._store.encode(key, self._store.codec.decode(row), Checks.EITHER)
        return row

    def _events(self, latest: Iterable[int] | None) -> Iterator[tuple[int, bytes | None]]:
        stream, rejected = self._database.streams[self._name], self._found.rejected
        while rejected and (first := next(iter(rejected))) <= stream.history.dropped:
            yield first, None
        if latest is None:
            positions = (each for run, _ in stream.history.runs(len(stream.events)) for each in run)
            yield from zip(positions, stream.events, strict=True)
        else:
            yield from zip(latest, stream.events[-1:], strict=False)

    def _rejection(self, key: Any, stored: bytes) -> str | None:
        try:
            if self._store is not None and self._store.keys is not None:
                self._store.keys.new(key)
            value = self._codec.decode(data := stored if self._reading is None else self._reading(stored))
            if self._fitting is not None:
                self._fitting(stored)
            if is_changed(self._codec.from_stored(data), value, self._layout):
                return "decoding changes it"
        except MemoryError:
            raise
        except Unfit:
            return "a float would round it"
        except Exception as error:  # `__post_init__` may raise anything.
            return f"decoding rejects it with {error!r:.200}"
        if (indexes := self._indexes) is not None:
            both = indexes.fields_in(data), indexes.fields_in(self._to_stored(encode(value)))
            for field, order in indexes.orders.items():
                if len({order.pack(getattr(each, field, None)) for each in both}) > 1:
                    self._found.unindexed[key] = None
                    self._found.fields.add(field)
        return None


def _rows(table: StoredTable, keys: Iterable[Any] | None) -> Iterator[tuple[Any, bytes | None]]:
    return table.rows.items() if keys is None else ((key, table.rows.get(key)) for key in keys)
