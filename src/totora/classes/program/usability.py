"""`Usability`: whether this release can use a database, after each of its changes.

`edits.judging` decides by types. But a release whose version is not in force may have a narrower type, a change from
`int` to `float` may round values, and no type shows what `__post_init__` does. Only in these cases are values decoded:
all of them once, and then each one that is written.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from ...errors import InvalidRequest
from ...raft.core.batch import Batch
from ...schema.catalog import VALUES, Catalog
from ...schema.compatibility import SchemaComparison, Use
from ...schema.conflicts import Conflict
from ...schema.fitting import Fitting, Unfit, shared_part
from ...schema.models import encode
from ...schema.schema import Schema
from ...schema.translation import ToStored
from ...state.machine.steps import Steps, finish, portions
from ..snapshots.agreed_values import reading_of, values_of
from ..store.changes import (
    Agreed,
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
from ..store.tasks import as_task
from ..transactions.indexes.definitions import Definitions
from ..values.layout import layout_of
from ..values.row_codec import RowCodec
from ..values.stored_fields import is_changed
from ..values.written.check import Checks
from .directory_catalog import corrected, directory_conflicts
from .edits.judging import conflicts, conflicts_before_catalog
from .edits.release_diff import lacked_names
from .release import Place, Release, narrowed


class Findings:
    """The problems that this release has found by decoding the stored values of one attribute.

    rejected: the keys or positions of the values that this release would not keep, each with the reason.
    unindexed: the keys of the rows in which decoding fills one of the indexed `fields`.
    """

    def __init__(self, other: Findings | None = None) -> None:
        self.rejected: Final[dict[Any, str]] = dict(other.rejected) if other else {}
        self.unindexed: Final[dict[Any, None]] = dict(other.unindexed) if other else {}
        self.fields: Final[set[str]] = set(other.fields) if other else set()


class Usability:
    """Tracks whether this release can use the data of a database, by its types and, if necessary, its values.

    code_of: returns the fingerprint of the user's code that decodes the values of a name, or 0 if there is none.
    is_edited: tells whether the other members have another release. A new host has no former program that would show
        this.
    findings: the `Findings` of each name whose values are all known to this release.
    unread: the writes that the findings lack. Whoever changes the database must run `read_written` before the next
        change.
    """

    def __init__(self, release: Release, database: Database) -> None:
        self._release: Final = release
        self._database: Final = database
        self.code_of: Callable[[Name], int] = lambda name: 0
        self.findings: dict[Name, Findings] = {}
        self.unread: list[Callable[[], Steps[None]]] = []
        self.is_edited: Callable[[], bool] = lambda: False
        self._compared: object = None
        self._was_edited = False
        self._conflicts: list[Conflict] = []
        self.lacked: tuple[str, ...] = ()
        """The stored names that the release lacks, as of the last call of `conflicts`."""

    def conflicts(self) -> list[Conflict]:
        """Return the reasons why the release cannot use the data, if any. This is cheap unless the types change."""
        database = self._database
        # Once the log lists the program's objects and types, a node keeps even data that its release does not declare.
        # So it no longer matters whether other members have another release.
        is_edited = database.catalog is None and bool(database.agreed) and self.is_edited()
        if database.agreed is not self._compared or is_edited != self._was_edited:
            self._compared = database.agreed
            self._was_edited = is_edited
            self._compare_types(is_edited=is_edited)
        if self._conflicts or not database.observers:
            return self._conflicts
        return list(self._of_values())

    def _compare_types(self, *, is_edited: bool) -> None:
        catalog = self._database.catalog
        agreed = self._database.agreed
        if catalog is not None:
            self._conflicts = conflicts(catalog, agreed, self._release)
            self.lacked = lacked_names(catalog, agreed, self._release)
            return
        self._conflicts = list(conflicts_before_catalog(agreed, self._release))
        if is_edited:
            self._conflicts += self._with_all_required(self._release.places)
        self.lacked = ()

    def early_conflicts(self, former: Mapping[str, Mapping[str, Schema]]) -> list[Conflict]:
        """Return the conflicts of an edited release with the log's types, before the log lists all objects.

        Until then, a node cannot keep what its release lacks, so the release must have all recorded types.

        former: the schemas of the previous program. If they are unchanged, there is no conflict, because release 0.5.0
            may have accepted that program although it lacks something.
        """
        if self._database.catalog is not None:
            return []
        before = {
            (owner, stored): former[owner][stored].digest
            for owner, stored in self._database.agreed
            # The log still has the types of removed objects, so those are skipped.
            if owner in self._release.objects and stored != VALUES and stored in former.get(owner, {})
        }
        now = {name: place.attribute.schema.digest for name, place in self._release.places.items()}
        is_unchanged = before.items() <= now.items()
        return [] if is_unchanged else self._with_all_required(before)

    def _with_all_required(self, names: Container[Name]) -> list[Conflict]:
        agreed = {
            name: replace(each, required=each.schema)
            for name, each in self._database.agreed.items()
            if name in names
        }
        version = max((each.version for each in agreed.values()), default=1)
        return conflicts(Catalog(version=version), agreed, self._release)

    def index_filler(self, name: Name) -> Callable[[Any, bytes], bytes] | None:
        """Return a function that completes the indexed fields of a stored row, or None if none is needed.

        The user's code, such as `__post_init__`, may fill in a field during decoding, but indexes are built from the
        stored bytes. Release 0.5.0 required no migration of such rows, so the leader completes them when it copies all
        rows into the log.
        """
        place = self._release.places[name]
        agreed = self._database.agreed.get(name)
        # Decoding would drop the fields that only the earlier types have.
        if agreed is None or agreed.required is None or agreed.earlier:
            return None
        if not place.indexes or not self.code_of(name):
            return None
        return _Reader(self._database, name, place, Findings(), rounds=False).filled

    def require_held(self) -> None:
        """Check that this release declares all stored data, before every node begins to execute commands itself.

        Raises ConfigurationError if it does not.

        Afterwards, only what the objects hold remains. The leader has checked the releases that the members had when it
        appended the entry, but a node may apply it with a later one.
        """
        if self._database.catalog is None:
            return
        for name, agreed in self._database.agreed.items():
            if not self._holds(name, agreed):
                raise lost_in_conversion(".".join(name))
        if conflicts := self.conflicts():
            raise lost_in_conversion(f"values ({conflicts[0].text})")

    def _holds(self, name: Name, agreed: Agreed) -> bool:
        """Whether this release declares all stored data of an attribute, apart from what it explicitly removes."""
        place = self._release.places.get(name)
        if place is not None:
            return not SchemaComparison(agreed.schema, place.attribute.schema, Use.STATE).undeclared_drops
        is_ready_made = name[1] == VALUES and name[0] in self._release.objects
        return is_ready_made or self._release.removal_of(name) > 0

    def _of_values(self) -> Iterator[Conflict]:
        version = self._database.catalog.version if self._database.catalog else 0
        for name in self._database.observers:
            found = self.findings[name]
            label = self._release.places[name].attribute.label
            if first := next(iter(found.rejected.items()), None):
                yield Conflict(
                    f"this program would not keep {label}[{first[0]!r:.100}], because {first[1]}: keep the former type and "
                    "__post_init__ until a command or a @migration has changed such values"
                )
            elif found.unindexed and not self._release.migrates(name[0], version):
                yield Conflict(
                    f"{label} has an index of `{min(found.fields)}`, which stored rows lack and __post_init__ fills: add a "
                    f"@migration({self._release.next_version(version)}), which stores it"
                )

    def follow(self, change: CatalogChange | None = None) -> Steps[None]:
        """Check the stored values again after a schema change in the log, or after a restore if `change` is None."""
        if change is None or self._database.catalog is None:
            self.findings = {}
            self.unread = []
        if self._database.catalog is None:
            return
        yield from self.read_written()
        if isinstance(change, NameChange):
            names = [(change.owner, change.attribute)]
        else:
            names = [name for name in self._release.places if name not in self.findings]
        for name in names:
            yield from self._observe(name)

    def read_written(self) -> Steps[None]:
        """Check whether this release can use the values that the last change has written.

        This works in steps, because decoding them may run code of the user.
        """
        while self.unread:
            yield from self.unread.pop(0)()

    def _observe(self, name: Name) -> Steps[None]:
        """Check again whether this release can use one attribute.

        If the types do not decide that, decode its values, now and whenever they are written.
        """
        database = self._database
        database.observers.pop(name, None)
        known = self.findings.pop(name, None)
        place = self._release.places.get(name)
        agreed = database.agreed.get(name)
        has_values = name in database.tables or name in database.streams
        if place is None or agreed is None or not has_values:
            return
        comparison = SchemaComparison(agreed.schema, place.attribute.schema, Use.STATE)
        if comparison.conflicts or not place.has_form_of(agreed):
            # The types alone show that this release cannot use the data, so no value needs to be read.
            return
        rounds = bool(comparison.rounded)
        runs_other_code = self.code_of(name) not in (0, agreed.code)
        if runs_other_code or rounds or narrowed(agreed.schema, place.attribute.schema):
            yield from self._read_values(name, known, rounds=rounds)
        else:
            self._begin_findings(name, None)

    def _begin_findings(self, name: Name, known: Findings | None) -> Findings:
        found = self.findings[name] = Findings(known)
        store = self._release.places[name].store
        # Empty `views` mean that this is a copy of the database, which must not change the stores of the running
        # program.
        if store is not None and self._database.views:
            store.unindexed = found.fields
        return found

    def _read_values(self, name: Name, known: Findings | None, *, rounds: bool) -> Steps[None]:
        found = self._begin_findings(name, known)
        reader = _Reader(self._database, name, self._release.places[name], found, rounds=rounds)
        # Read the stored values again only if they are unchecked or one was rejected, which the change may have
        # repaired.
        are_accepted = known is not None and not known.rejected
        yield from reader.read(() if are_accepted else None)
        self._database.observers[name] = lambda keys: self.unread.append(partial(reader.read, keys))

    def after(self, batches: Iterable[Batch]) -> Usability:
        """Return the `Usability` at the end of the log, by applying its remaining batches to a copy of the database."""
        database = self._database.copy()
        later = Usability(self._release, database)
        later.code_of = self.code_of
        later.findings = dict(self.findings)
        for name in self.findings:
            finish(later._observe(name))
        reader = EffectsReader()
        for batch in batches:
            migrations = reader.of_migrations(batch)
            effects = reader.read(batch) or migrations or ()
            for item in (*effects, *reader.ranges):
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
            finish(self.read_written())

    def corrected(self, former: Catalog) -> Catalog:
        """Return the schemas that a data directory has recorded, corrected by those in the log.

        This leaves out what earlier programs on this node declared, but the cluster never adopted.
        """
        assert self.catalog is not None, "the log decides"
        return corrected(former, self.catalog)

    def conflicts_at_start(self, former: Catalog, own: Catalog, version: int) -> list[Conflict]:
        """Return why this release cannot use the data, judged by the schemas in the log and in the data directory.

        former, own: the objects, commands and types of the directory and of this program.
        version: the version in force.
        """
        assert self.catalog is not None, "the log decides"
        return [*self.conflicts(), *directory_conflicts(former, own, self.catalog, version)]

    @property
    def catalog(self) -> Catalog | None:
        return self._database.catalog


class _Verdict(NamedTuple):
    """The result of checking one stored value.

    rejection: why this release would not keep the value, or None if it would.
    filled: the indexed fields that get their values only through decoding.
    """

    rejection: str | None = None
    filled: tuple[str, ...] = ()


_KEPT: Final = _Verdict()


class _Reader:
    """Decodes the values of one attribute as this release would, and records the problems in its `Findings`.

    rounds: whether an `int` has become a `float` in the type, so that values may be rounded.
    """

    def __init__(
        self, database: Database, name: Name, place: Place, found: Findings, *, rounds: bool
    ) -> None:
        self._database = database
        self._name = name
        self._store = place.store
        self._hint = place.hint
        self._task_name = f"the check of {place.attribute.label}"
        self._found = found
        attribute = place.attribute
        agreed = database.agreed[name]
        own = values_of(attribute, attribute.schema)
        self._codec = RowCodec(place.hint)
        self._layout = layout_of(place.hint)
        self._reading = reading_of(attribute, agreed)
        self._to_stored = ToStored(own)
        self._fitting = (
            Fitting(shared_part(values_of(attribute, agreed.schema), own), own) if rounds else None
        )
        self._indexes = place.indexes

    def read(self, keys: Iterable[Any] | None) -> Steps[None]:
        """Check the values with these keys, or all values if `keys` is None, and record the problems found."""
        found = self._found
        table = self._database.tables.get(self._name)
        if table is not None and self._store is not None and table.is_table != self._store.table.is_table:
            # One release has a table where the other has a dictionary, so they have different rows.
            whole = table.whole()
            table = StoredTable(Rows(), self._store.table.key_class)
            table.load(whole)
            keys = None
        if keys is None:
            found.rejected.clear()
            found.unindexed.clear()
        for values in portions(self._events(keys) if table is None else _rows(table, keys)):
            verdicts = yield from as_task(self._task_name, self._hint, partial(self._judge_all, values))
            for (key, _), verdict in zip(values, verdicts, strict=True):
                found.rejected.pop(key, None)
                found.unindexed.pop(key, None)
                if verdict.rejection:
                    found.rejected[key] = verdict.rejection
                if verdict.filled:
                    found.unindexed[key] = None
                    found.fields.update(verdict.filled)
        if not found.unindexed:
            found.fields.clear()

    def filled(self, key: Any, row: bytes) -> bytes:
        """Return the row with the indexed fields that only decoding fills in, or unchanged if there are none."""
        if self._store and self._judge(key, row).filled:
            with suppress(InvalidRequest):
                return self._store.encode(key, self._store.codec.decode(row), Checks.EITHER)
        return row

    def _events(self, latest: Iterable[int] | None) -> Iterator[tuple[int, bytes | None]]:
        stream = self._database.streams[self._name]
        dropped = takewhile(lambda position: position <= stream.history.dropped, self._found.rejected)
        yield from [(position, None) for position in dropped]
        if latest is None:
            positions = (each for run, _ in stream.history.runs(len(stream.events)) for each in run)
            yield from zip(positions, stream.events, strict=True)
        else:
            yield from zip(latest, stream.events[-1:], strict=False)

    def _judge_all(self, values: list[tuple[Any, bytes | None]]) -> list[_Verdict]:
        """Check each of these values. This may run in another thread, so it uses neither database nor findings."""
        return [self._judge(key, value) if value else _KEPT for key, value in values]

    def _judge(self, key: Any, stored: bytes) -> _Verdict:
        try:
            if self._store is not None and self._store.keys is not None:
                self._store.keys.new(key)
            data = stored if self._reading is None else self._reading(stored)
            value = self._codec.decode(data)
            if self._fitting is not None:
                self._fitting(stored)
            if is_changed(self._codec.from_stored(data), value, self._layout):
                return _Verdict("decoding changes it")
        except MemoryError:
            raise
        except Unfit:
            return _Verdict("a float would round it")
        except Exception as error:  # `__post_init__` may raise anything.
            return _Verdict(f"decoding rejects it with {error!r:.200}")
        if self._indexes is None:
            return _KEPT
        return _Verdict(filled=tuple(self._filled_fields(self._indexes, data, value)))

    def _filled_fields(self, indexes: Definitions, data: bytes, value: Any) -> Iterator[str]:
        """Yield the indexed fields whose decoded values differ from the stored ones.

        An index is built from the stored bytes, so it would miss what decoding fills in.
        """
        stored = indexes.fields_in(data)
        decoded = indexes.fields_in(self._to_stored(encode(value)))
        for field, order in indexes.orders.items():
            if order.pack(getattr(stored, field, None)) != order.pack(getattr(decoded, field, None)):
                yield field


def _rows(table: StoredTable, keys: Iterable[Any] | None) -> Iterator[tuple[Any, bytes | None]]:
    return table.rows.items() if keys is None else ((key, table.rows.get(key)) for key in keys)
