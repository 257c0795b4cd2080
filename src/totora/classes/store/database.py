"""`Database`: the rows and events of all transactional objects by their stored names, and their types.

It needs no class of the user. A process without the application can apply the changes of a log, and gets the leader's bytes.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import chain
from types import GenericAlias
from typing import Any, Final, assert_never
from uuid import UUID
from zlib import crc32

import msgspec

from ...errors import ConfigurationError
from ...schema.catalog import VALUES, Catalog
from ...schema.compatibility import SchemaComparison, Use
from ...schema.matching import ALL_VERSIONS, InForce
from ...schema.schema import Compound, Field, Kind, Schema
from ...schema.translation import WithoutRemovedFields, keys_and_values
from ...state.machine.steps import Steps, collect
from .changes import (
    Agreed,
    CatalogAgreed,
    CatalogChange,
    CopyBegun,
    EventEmitted,
    FieldsRemoved,
    Name,
    NameRemoved,
    NumbersSkipped,
    RowsWritten,
    TableCleared,
    TypeAgreed,
    ValueStored,
)
from .containers.rows import Rows
from .effects import RowRange
from .equal_rows import ALL, EqualRows
from .history import History, Stream
from .parts import EncodedParts, StreamParts, part_of
from .pieces import collection_head

ONLY_KEY: Final = 0
"""The key of the one row of an attribute that is no table."""

_DECODE_ROWS: Final = msgspec.msgpack.Decoder(list[bytes | None]).decode
_DECODE_KEYS: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_DECODE_STREAM: Final = msgspec.msgpack.Decoder(tuple[list[msgspec.Raw], History | None]).decode
_ENCODE: Final = msgspec.msgpack.Encoder().encode


class StoredTable:
    """The rows of one attribute. An object has it from its creation, so that it works in a unit test without a database.

    key_class: the annotation of its keys, or None if the attribute is not a table and has one row with `ONLY_KEY`.
    decode_keys: decodes a list of keys. It raises ValueError if one has the wrong type.
    """

    __slots__ = ("decode_keys", "is_table", "key_class", "rows")

    def __init__(self, rows: Rows, key_class: Any) -> None:
        self.rows = rows
        self.key_class = key_class
        self.is_table = key_class is not None
        keys = GenericAlias(list, (key_class or int,))
        self.decode_keys: Callable[[Any], list[Any]] = msgspec.msgpack.Decoder(keys).decode

    def whole(self) -> bytes:
        """Return the attribute as one value, which is a dictionary for a table."""
        if not self.is_table:
            return self.rows.get(ONLY_KEY) or _ENCODE({})
        items = dict(self.rows.items())
        return part_of(b"", list(items), list(items.values()))

    def load(self, value: bytes | msgspec.Raw) -> None:
        """Load a value in the form of `whole`. A table adds the items to its rows; another attribute is replaced.

        Raises ValueError if the value is not a dictionary with the keys of the table.
        """
        if self.is_table:
            items = msgspec.msgpack.decode(value, type=GenericAlias(dict, (self.key_class, msgspec.Raw)))
            self.rows.update(list(items), list(map(bytes, items.values())))
        else:
            self.rows.put(ONLY_KEY, bytes(value))

    def key_at(self, bound: bytes) -> Any:
        """Decode the `start` or `stop` of a `RowRange` into a key, or into None if the range is open at that end."""
        return self.decode_keys(bound)[0] if bound else None


Version = dict[StoredTable, Rows]
"""The rows of all tables at one entry. Later changes of the database do not affect them, so any thread can read them."""


class Database:
    """The encoded rows and events of all transactional objects, by their stored names.

    views: the tables through which this release's objects read their attributes.
    own_types: the types that this release declares for those attributes.
    tables: the tables that are stored. Usually they are the views. Any other one is created from its agreed type.
    agreed: the *agreed type* of each table, attribute and queue, which every value that the leader writes there fits.
        The mapping is empty unless the leader alone has executed the user's last command. Each change replaces it.
    catalog: the objects, commands and types of the last release that all members had while its version was in force.
        With a catalog, exactly the agreed names are stored, with the same bytes on all replicas. If it is None, the
        objects hold the state, as before feature level 8.
    streams: the events, if there is a catalog.
    skipped: the number in the last `NumbersSkipped` of each object.
    observers: functions that are called after a name has changed. Each gets the written keys, the position of a new
        event, or None if all values may have changed.
    """

    def __init__(self, views: Mapping[Name, StoredTable]) -> None:
        self.views: Final = views
        self.own_types: Final[dict[Name, Schema]] = {}
        self.equal_rows: Final = EqualRows()
        self._in_force: tuple[object, InForce] = None, ALL_VERSIONS
        self.reset()

    def reset(self) -> None:
        """Forget all types, events and tables, except for the tables that this release's objects read (`views`)."""
        self.tables = dict(self.views)
        self.agreed: Mapping[Name, Agreed] = {}
        self.catalog: Catalog | None = None
        self.streams: dict[Name, Stream] = {}
        self.skipped: dict[str, int] = {}
        self.observers: dict[Name, Callable[[Iterable[Any] | None], None]] = {}
        self._copies: dict[Name, StoredTable] = {}
        """The leader's rows of attributes that this release cannot hold, while all rows are copied into the log."""

    def copy(self) -> Database:
        """Return a copy of the database to which later entries can be applied without affecting the objects.

        It has only the attributes whose rows the leader has copied into the log, or is copying.
        """
        other = Database({})
        other.agreed = self.agreed
        other.catalog = self.catalog
        other.streams = {name: each.copy() for name, each in self.streams.items()}
        source, target = (self.tables, other.tables) if self.catalog else (self._copied(), other._copies)
        for name, table in source.items():
            target[name] = StoredTable(Rows(table.rows), table.key_class)
            target[name].rows.derived = None
        return other

    def version(self) -> Version:
        """Return the present rows of this release's tables, as copies that later changes do not affect.

        The cost depends only on the number of tables, because the copies share all unchanged chunks.
        """
        return {table: table.rows.copy() for table in self.views.values()}

    def in_force(self, version: int) -> InForce:
        """Return this program version with the fields of all types in the log, for matching calls of other releases.

        The result is cached, because each such call needs it.
        """
        agreed, (source, found) = self.agreed, self._in_force
        if source is not agreed or found.version != version:
            fields = (self._fields_of(name, each.schema) for name, each in list(agreed.items()))
            found = InForce(version, frozenset(chain.from_iterable(fields)))
            self._in_force = agreed, found
        return found

    def _fields_of(self, name: Name, stored: Schema) -> Iterator[tuple[str, Field]]:
        """Yield each field of a type in the log with the name of its class.

        A renamed class keeps its former name in the log, so its fields are also yielded under this release's name.
        """
        records = [(each.label, each) for each in stored.records]
        if records and (own := self.own_types.get(name)) is not None:
            pairs = SchemaComparison(stored, own, Use.STATE).compared
            records += ((own.records[new].label, stored.records[old]) for old, new in pairs)
        return ((label, field) for label, each in records for field in each.fields)

    def encoded(self) -> Iterator[tuple[Name, EncodedParts | StreamParts]]:
        """Yield all stored values, for a snapshot."""
        for name, table in sorted(self.tables.items()):
            yield name, EncodedParts(name, table.rows, is_table=table.is_table)
        for name, stream in sorted(self.streams.items()):
            yield name, StreamParts(name, stream)

    def names_checksum(self) -> dict[str, int]:
        """Return a checksum of which tables and streams are stored.

        Replicas compare only the checksums that both have, so without this one a missing table would go unnoticed.
        """
        names = sorted((name, each.is_table) for name, each in self.tables.items()), sorted(self.streams)
        return {"the stored names": crc32(_ENCODE(names))}

    def checksums(self) -> dict[str, int]:
        """Return the checksums of the bytes of all values, as a snapshot has them."""
        found: dict[str, int] = {}
        for _, encoded in self.encoded():
            for _, add_to_checksum in encoded.parts():
                add_to_checksum()
            found |= encoded.checksums
        return found

    # -- stored names

    def _key_class(self, name: Name) -> Any:
        return key_class_of(self.agreed[name].schema) if self.agreed[name].is_split else None

    def _has_view(self, name: Name) -> bool:
        return name in self.views and self.views[name].key_class == self._key_class(name)

    def create(self, name: Name) -> None:
        """Create an empty table or stream for an attribute whose type is in the log, so that `load` can fill it."""
        if self.agreed[name].has_rows:
            table = self.views[name] if self._has_view(name) else StoredTable(Rows(), self._key_class(name))
            table.rows = table.rows.emptied()
            self.tables[name] = table
            self.equal_rows.extend(name, ALL)
        elif name[1] != VALUES:
            self.streams[name] = Stream()

    def load(self, name: Name, value: bytes | msgspec.Raw) -> None:
        """Load one part of a snapshot into a table or stream. Call `changed` after the last part.

        Raises ValueError if the part cannot be decoded.
        """
        if (stream := self.streams.get(name)) is None:
            self.tables[name].load(value)
        else:
            events, history = _DECODE_STREAM(value)
            stream.events += map(bytes, events)
            stream.history = history or stream.history

    def changed(self, name: Name, keys: Iterable[Any] | None = None) -> None:
        """Notify the observer of a name that these keys have changed, or that all have if `keys` is None.

        If this release has a table where a dictionary is stored, or the reverse, first refill its view from the stored
        value.
        """
        view = self.views.get(name)
        table = self.tables.get(name)
        if view is not None and table is not None and view.is_table != table.is_table:
            view.rows = view.rows.emptied()
            # The value may not fit this release's type. That does no harm, because such a release does not use the
            # data.
            with suppress(ValueError):
                view.load(table.whole())
        if name in self.observers:
            self.observers[name](keys)

    # -- changes of the catalog

    def change(self, change: CatalogChange) -> Steps[None]:
        self.agreed = dict(self.agreed)
        match change:
            case TypeAgreed():
                self.agree(change)
            case ValueStored():
                name = change.owner, change.attribute
                self.create(name)
                for part in change.parts:
                    self.load(name, part)
                    yield len(part)
                self.changed(name)
            case FieldsRemoved():
                yield from self._remove_fields((change.owner, change.attribute))
            case NameRemoved():
                for each in self.agreed, self.tables, self.streams, self.equal_rows.extents:
                    each.pop((change.owner, change.attribute), None)
            case NumbersSkipped():
                self.skipped[change.owner] = change.next_number
            case CopyBegun():
                self._begin_copy()
            case CatalogAgreed():
                if self.catalog is None:
                    self._take_copies()
                self.catalog = Catalog.decode(change.catalog)
            case _:
                assert_never(change)

    def agree(self, change: TypeAgreed) -> None:
        name = change.owner, change.attribute
        self.agreed = {**self.agreed, name: change.agreed}
        if self.catalog and (table := self.tables.get(name)) and table.is_table != change.agreed.is_split:
            whole = table.whole()
            self.create(name)
            self.load(name, whole)
            self.changed(name)

    def _begin_copy(self) -> None:
        names = [name for name, each in self.agreed.items() if each.has_rows]
        self._copies = {
            name: StoredTable(Rows(), self._key_class(name)) for name in names if not self._has_view(name)
        }
        for name in names:
            self.equal_rows.forget(name)

    def _copied(self) -> dict[Name, StoredTable]:
        """Return the tables that hold the rows of the leader since `CopyBegun`."""
        names = (name for name, each in self.agreed.items() if each.has_rows and each.required)
        return {name: self.views[name] for name in names if self._has_view(name)} | self._copies

    def _resume_copy(self, name: Name) -> None:
        """Make sure that `_copies` has a table for the rows of this attribute that the leader copies into the log.

        Such a table is needed only if this release lacks the attribute, or stores it with another type of key.
        `CopyBegun` creates it, but the node may have restored a snapshot from after that change.
        """
        if (agreed := self.agreed.get(name)) and agreed.required and not self._has_view(name):
            self._copies.setdefault(name, StoredTable(Rows(), self._key_class(name)))

    def _take_copies(self) -> None:
        """Make the copied rows of the leader the stored tables, when the copy into the log is complete.

        Raises ConfigurationError if a copy is missing. That happens if this release lacks a table, and the node has
        restored a snapshot from after the first rows of its copy.
        """
        copies = self._copied()
        for name, agreed in self.agreed.items():
            if agreed.has_rows and name not in copies:
                raise lost_in_conversion(".".join(name))
        self._copies = {}
        self.tables = {}
        self.equal_rows.replace({name: ALL for name, each in self.agreed.items() if each.has_rows})
        for name in self.agreed:
            if name in copies:
                self.tables[name] = copies[name]
            else:
                self.create(name)
            self.changed(name)

    def _remove_fields(self, name: Name) -> Steps[None]:
        schema = self.agreed[name].schema
        if (stream := self.streams.get(name)) is not None:
            stream.events[:] = yield from collect(
                map(WithoutRemovedFields(schema.parameter(0).parameter(0)), stream.events)
            )
        else:
            table = self.tables[name]
            rewrite = WithoutRemovedFields(schema.parameter(1) if table.is_table else schema)
            for key, row in table.rows.items():
                table.rows.put(key, rewrite(row))
                yield 1
        self.changed(name, ())

    # -- changes of values

    def write(self, change: RowsWritten) -> int:
        """Store or delete the rows of a change, and return a measure of the work, usually the number of rows.

        Raises ValueError if the table cannot have one of the keys.
        """
        name = change.owner, change.attribute
        table = self.tables.get(name)
        agreed = self.agreed.get(name)
        if self.catalog is None:
            return self._write_before_catalog(change, table, agreed)
        if table is None:
            return 1
        keys = _write(table, change, agreed)
        if self.observers or table is not self.views.get(name):  # Usually `changed` has nothing to do.
            self.changed(name, keys)
        return len(keys or change.rows)

    def _write_before_catalog(
        self, change: RowsWritten, table: StoredTable | None, agreed: Agreed | None
    ) -> int:
        """Do the work of `write` before the log has recorded the program's objects in a `Catalog`.

        This also notes which rows are equal on all replicas, and keeps `_copies` up to date.
        """
        name = change.owner, change.attribute
        if agreed is not None and not (agreed.is_table or agreed.is_split):
            # While the leader copies its rows into the log, it skips a single-row attribute that a command has written.
            # So this write must be kept as the copy of that attribute.
            self._resume_copy(name)
        if name in self._copies:
            _write(self._copies[name], change, agreed)
        if table is None:
            return 1
        keys = _write(table, change, agreed)
        # This node has converted between a table and a dictionary, so its bytes may differ from the leader's.
        if keys is None:
            self.equal_rows.forget(name)
        elif not table.is_table:
            # All nodes now have the leader's bytes of the attribute's only row.
            self.equal_rows.extend(name, ALL)
        return len(keys or change.rows)

    def emit(self, change: EventEmitted) -> None:
        name = change.owner, change.stream
        stream = self.streams[name]
        stream.history.add(
            stream.events, change.event, len(change.event), change.position, self.agreed[name].history
        )
        if name in self.observers:
            self.observers[name]([change.position])

    def clear(self, change: TableCleared) -> None:
        name = change.owner, change.attribute
        for table in filter(None, (self._copies.get(name), self.tables.get(name))):
            table.rows = table.rows.emptied()
            table.load(_ENCODE({}))
            if not (table.is_table or self.catalog):
                self.equal_rows.forget(name)
        self.changed(name)

    def replace(self, change: RowRange) -> bool:
        """Replace this node's rows between two keys by those of the leader. Returns whether they differed."""
        name = change.owner, change.attribute
        table = self.tables.get(name)
        if not change.start:
            self._resume_copy(name)
        if (copy := self._copies.get(name)) is not None and copy.is_table == change.is_table:
            _replace(copy, change)
        if table is not None and (copy is not None or change.is_table != table.is_table):
            # The leader's release stores this attribute as one value and this release as a table, or the reverse.
            # So this node's bytes cannot count as equal to the leader's.
            self.equal_rows.forget(name)
            return False
        self.equal_rows.add_range(name, change.start, change.stop)
        return table is not None and _replace(table, change)


def lost_in_conversion(what: str) -> ConfigurationError:
    """Build the error for a release that would lose data at an entry that changes how the data is stored."""
    return ConfigurationError(
        f"the log changes how the data is stored, and this program would lose {what} there: run the previous release on this "
        "node until it has caught up, stop it cleanly, and then start this one"
    )


def _replace(table: StoredTable, change: RowRange) -> bool:
    theirs = dict(zip(table.decode_keys(change.keys), msgspec.msgpack.decode(change.rows), strict=True))
    mine = dict(table.rows.items(table.key_at(change.start), table.key_at(change.stop)))
    if mine == theirs:
        return False
    for key in mine:
        if key not in theirs:
            table.rows.remove(key)
    for key, row in theirs.items():
        table.rows.put(key, row)
    return True


def key_class_of(schema: Schema) -> Any:
    """Return the key type of a dictionary without its constraints, or None if no table can have such keys."""
    try:
        return _key_class(schema.parameter(0).kind)
    except KeyError:
        return None


def _key_class(kind: Kind) -> Any:
    """Return the annotation for keys of this type, without its constraints."""
    if isinstance(kind, Compound) and kind.kind == "tuple":
        return GenericAlias(tuple, tuple(map(_key_class, kind.of)))
    return {"str": str, "int": int, "UUID": UUID}[kind.kind if isinstance(kind, Compound) else str(kind)]


def _write(table: StoredTable, change: RowsWritten, agreed: Agreed | None) -> list[Any] | None:
    """Apply a change to a table, and return the written keys.

    Returns None if the change had to be converted, because the leader has a table where this node has a dictionary, or
    the reverse.
    """
    if agreed is not None and agreed.is_table is not table.is_table:
        _write_other_form(table, change)
        return None
    rows = table.rows
    keys = table.decode_keys(change.keys)
    for key, row in zip(keys, _DECODE_ROWS(change.rows), strict=True):
        if row is not None:
            rows.put(key, row)
        elif rows.get(key) is not None:
            rows.remove(key)
    return keys


def _write_other_form(table: StoredTable, change: RowsWritten) -> None:
    rows = _DECODE_ROWS(change.rows)
    if table.is_table:
        table.rows = table.rows.emptied()
        table.load(rows[0] or b"")
        return
    items = keys_and_values(table.whole())
    whole = dict(zip(map(bytes, items[::2]), map(bytes, items[1::2]), strict=True))
    for key, new in zip(map(bytes, _DECODE_KEYS(change.keys)), rows, strict=True):
        if new is None:
            whole.pop(key, None)
        else:
            whole[key] = new
    table.rows.put(
        ONLY_KEY, b"".join((collection_head(True, len(whole)), *chain.from_iterable(whole.items())))
    )
