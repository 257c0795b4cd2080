"""`Release`: what one program declares about stored data.

The package `edits` compares it with what a log has recorded.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, cast
from zlib import crc32

from msgspec.structs import replace

from ...schema.catalog import VALUES, Catalog
from ...schema.compatibility import Difference, SchemaComparison, Use
from ...schema.schema import Schema
from ...version_numbers import program_of
from ..declaring.events import EventLog, event_log_at
from ..declaring.metadata import lifetime_of
from ..declaring.replicated import Replicated
from ..declaring.tables.attribute import RowAttribute
from ..declaring.tables.store import Store, stores_of
from ..store.changes import Agreed, Name
from ..store.database import key_class_of
from ..transactions.indexes.definitions import Definitions
from ..values.attributes import Attribute, state_of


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
        """Whether this attribute and its type in the log both have events or both rows, with the same type of keys."""
        has_keys = self.is_table or agreed.is_split
        is_same = not has_keys or key_class_of(agreed.schema) == key_class_of(self.attribute.schema)
        return is_same and agreed.has_rows == (self.store is not None)


class Release:
    """What one program declares about stored data.

    catalog: the objects, commands and types of all versions that the program has code for.
    places: the attributes of its transactional objects, by their stored names.
    """

    def __init__(self, objects: Mapping[str, Replicated], catalog: Catalog) -> None:
        self.objects = dict(objects)
        self.catalog = catalog
        self.places: Final = {
            (name, each.stored): Place(
                replica, each, stores_of(replica).get(each.name), event_log_at(replica, each.stored)
            )
            for name, replica in objects.items()
            if replica.__totora_transactional__
            for each in state_of(type(replica)).attributes.values()
        }

    def storage_digest(self, *, runs_once: bool) -> int:
        """Return a checksum of the choices about storage that the stored types do not show.

        It covers which dictionaries are tables, who executes commands, and how many classes each type has that do or do
        not forbid unknown fields.
        """
        tables = sorted(name for name, each in self.places.items() if each.is_table)
        types = {name: each.attribute.schema for name, each in self.places.items()}
        for owner, stored in self.catalog.objects.items():
            types.update(((owner, VALUES), each.schema) for each in stored.values)
        classes = [sorted(each.is_closed for each in types[name].records) for name in sorted(types)]
        return crc32(ascii((tables, runs_once, classes)).encode()) | 1

    def next_version(self, in_force: int) -> int:
        """Return the version that a new declaration, such as `removed=`, must name.

        It is the version of this release, unless that is in force already.
        """
        return max(in_force + 1, self.catalog.version)

    def migrates(self, owner: str, version: int) -> bool:
        """Whether an object has a migration after this version."""
        return any(each > version for each in self.catalog.objects[owner].migrations)

    def removal_of(self, name: Name) -> int:
        """Return the program version that removes this attribute, or 0 if none does."""
        if name[0] not in self.objects:
            return self.catalog.withdrawn.get(name[0], 0)
        declared = state_of(type(self.objects[name[0]])).removed
        return declared.get(name[1]) or self.catalog.withdrawn.get(".".join(name), 0)

    def removals(self) -> dict[str, int]:
        """Return the version of each declared removal, by names such as "Coupons" and "Ledger.visits"."""
        found = dict(self.catalog.withdrawn)
        for owner, replica in self.objects.items():
            found.update(
                (f"{owner}.{name}", each) for name, each in replica.__totora_changes__.removed.items()
            )
            if version := lifetime_of(replica).removed:
                found[owner] = version
        return found

    def catalog_at(self, version: int) -> Catalog:
        """Return the description of this release with only the objects that this program version has."""
        lifetimes = ((name, lifetime_of(each)) for name, each in self.objects.items())
        names = (
            name
            for name, each in lifetimes
            if program_of(each.since) <= version and not each.is_removed(version)
        )
        return replace(self.catalog, objects={name: self.catalog.objects[name] for name in names})


def narrowed(agreed: Schema, now: Schema) -> list[Difference]:
    """Return the places where the log's type `agreed` allows values that the type `now` cannot decode."""
    return SchemaComparison(agreed, now, Use.RESTORED).conflicts
