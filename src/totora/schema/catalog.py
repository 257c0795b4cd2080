"""`Catalog`: the schemas of everything that a program stores. Data directories, backups and snapshots contain one."""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from ..errors import ConfigurationError
from ..version_numbers import includes, program_of
from .compatibility import SchemaComparison, Use
from .migration_history import Migration, MigrationHistory, VersionRange
from .schema import Schema

CATALOG_BYTES_MAX: Final = 16 << 20

VALUE_TYPES_MAX: Final = 64
"""The number of value types that are remembered for one object: the first, and the latest ones."""

DECODING_CODES_MAX: Final = 32
"""The number of checksums that `Catalog.decoding` remembers for one name: the latest ones."""

RELEASES_MAX: Final = 8
"""The number of versions in `Catalog.releases`: the one in force, and the latest ones."""

VALUES: Final = ""
"""The name of the values of a dictionary, a set or a queue, in place of an attribute."""

UNKNOWN_CODE: Final = -1
"""In `Release.decoding`: there is such code, but it has no fingerprint."""


class Release(msgspec.Struct, frozen=True, omit_defaults=True):
    """What one program can read.

    objects: its schemas, by the name of the object and the stored name of the attribute.
    decoding: the fingerprints of the code with which it decodes values, named as in `Catalog.decoding`; 0: there is none.
    is_partial: it has not recorded itself. Its attributes may have had other types, and decoding may have run more code.
    obstacle: why it may be unable to read what a program with a later version has stored; None: there was no such program.
    digest: shows the next start whether its program is the same.
    """

    objects: dict[str, dict[str, Schema]] = msgspec.field(default_factory=dict)
    decoding: dict[str, int] = msgspec.field(default_factory=dict)
    is_partial: bool = False
    obstacle: str | None = None
    digest: int = 0


class Command(msgspec.Struct, frozen=True, omit_defaults=True):
    """One command.

    since: the version of the state machine that added it.
    removed: the version of the program that removed it; 0: none.
    is_builtin: it belongs to totora, whose rules cover its changes.
    """

    schema: Schema
    since: int = 1
    removed: int = 0
    is_builtin: bool = False

    def exists_in(self, version: int) -> bool:
        return includes(version, self.since) and not 0 < self.removed <= program_of(version)

    def after(self, former: Command) -> Command:
        """This command, with the knowledge that earlier entries leave out the defaults of some records."""
        labels = {record.label for record in former.schema.records if record.omits_defaults}
        records = (
            replace(each, omits_defaults=True) if each.label in labels else each
            for each in self.schema.records
        )
        return replace(self, schema=Schema(self.schema.kind, tuple(records)))


class ValueType(msgspec.Struct, frozen=True, omit_defaults=True):
    """The type of the values of a dictionary, a set or a queue.

    version: of the latest program that had it.
    is_compared: commands can add values. Then each replica encodes them itself, and all must get the same bytes.
    """

    schema: Schema
    is_set: bool = False
    version: int = 1
    is_compared: bool = False

    def use_after(self, former: ValueType) -> Use:
        """What decides whether this type may follow another one."""
        return Use.MEMBERS if self.is_set or (self.is_compared and former.is_compared) else Use.VALUES


class ObjectTypes(msgspec.Struct, frozen=True, omit_defaults=True):
    """The types of one replicated object.

    attributes: by stored name. Empty for the objects of totora.
    initial: the encoded initial values of the attributes, if they are small.
    values: all types with which its values may have been stored, the current one last.
    migrations: the version of each migration.
    named_migrations: the same migrations with their names. Release 0.6.0 stores none.
    removed: the version that removes it; 0: none, or release 0.6.0 has stored these types.
    unlogged: only in data directories and backups: those of `values` that were replaced while the log had no catalog. A later
        catalog lacks them, because it begins with the types that all members have then.
    """

    attributes: dict[str, Schema] = msgspec.field(default_factory=dict)
    values: tuple[ValueType, ...] = ()
    migrations: tuple[int, ...] = ()
    initial: dict[str, bytes] = msgspec.field(default_factory=dict)
    is_transactional: bool = False
    unlogged: tuple[ValueType, ...] = ()
    named_migrations: tuple[Migration, ...] = ()
    removed: int = 0

    def includes(self, former: ObjectTypes) -> bool:
        """Whether these attributes can have all values that the former ones can."""
        if not former.attributes.keys() <= self.attributes.keys():
            return False
        comparisons = (
            SchemaComparison(schema, self.attributes[name], Use.STATE)
            for name, schema in former.attributes.items()
        )
        return not any(each.conflict or each.dropped or each.lost or each.rounded for each in comparisons)

    def after(self, former: ObjectTypes, *, is_logged: bool = False) -> ObjectTypes:
        """These types, with what must be remembered of the former ones.

        The first types of the attributes stay, because they describe snapshots of earlier releases of totora.
        Later snapshots describe themselves.
        """
        current = [each.schema for each in self.values]
        values = [each for each in former.values if each.schema not in current] + list(self.values)
        del values[1 : 1 - VALUE_TYPES_MAX]
        unlogged = former.unlogged if is_logged else tuple(values[:-1])
        return replace(
            self,
            attributes=former.attributes,
            initial=former.initial,
            values=tuple(values),
            unlogged=unlogged,
        )


class Catalog(msgspec.Struct, frozen=True, omit_defaults=True):
    """The types of one program.

    commands: by name; "" for entries without a tag.
    objects: by name. Empty: there are none, or release 0.2.0 stored only their commands.
    version: the latest version of the program; 0: it has no state machine.
    baseline: the earliest version that it can execute.
    decoding: the checksums of the code with which programs have decoded stored values, by the name of these values
        (`classes.node.apply.stored_values`). Only data directories and backups have them.
    needs_marks: other members may run the previous program, so additions must wait for a version. Not so in `totora run --dev`.
    releases: by version, the last program that has run on the data, from the version in force on. They too
        are only in data directories and backups.
    withdrawn: the additions that it removes by their names, each with the version. In the log, also the objects and
        attributes that its marks have removed.
    required: only in the log: the catalog with which its version came into force, if that was another one. No release may
        lack a part of it.
    leaders: only in the log: the digests of the latest releases that have led in its version, and have declared their additions.
    first_versions: only in the log: for the leases and each part of a queue, the earliest version whose entries may use it.
    history: only in the log, data directories and backups. None: release 0.6.0 or an earlier one wrote this catalog last.
    """

    commands: dict[str, Command] = msgspec.field(default_factory=dict)
    objects: dict[str, ObjectTypes] = msgspec.field(default_factory=dict)
    version: int = 0
    baseline: int = 1
    decoding: dict[str, tuple[int, ...]] = msgspec.field(default_factory=dict)
    needs_marks: bool = True
    releases: dict[int, Release] = msgspec.field(default_factory=dict)
    withdrawn: dict[str, int] = msgspec.field(default_factory=dict)
    required: Catalog | None = None
    leaders: tuple[int, ...] = ()
    first_versions: dict[str, int] = msgspec.field(default_factory=dict)
    history: MigrationHistory | None = None

    @property
    def migrations(self) -> tuple[Migration, ...]:
        return tuple(each for types in self.objects.values() for each in types.named_migrations)

    @property
    def version_range(self) -> VersionRange:
        return VersionRange(self.baseline, self.version)

    def history_after(self, former: MigrationHistory | None, in_force: int) -> MigrationHistory:
        """The history to store with this program. Without a former one, its migrations count as those that have run."""
        if former is None:
            return MigrationHistory(self.migrations, complete_after=self.baseline, first_version=self.version)
        removals = {name: types.removed for name, types in self.objects.items()}
        completed = former.completed(self.migrations, self.version_range, in_force)
        return completed.continued(self.migrations, in_force).with_removals(removals, in_force)

    def objects_in(self, version: int) -> dict[str, ObjectTypes]:
        """The objects, without those that a later version adds."""
        added = {
            name.rpartition(".")[0] for name, each in self.commands.items() if includes(version, each.since)
        }
        return {name: each for name, each in self.objects.items() if name in added or not each.values}

    def includes(self, former: Catalog) -> bool:
        """Whether this program has all objects and attributes of another one, and the commands that its timers may call."""
        commands = {(name, each.since) for name, each in self.commands.items()}
        return all((name, each.since) in commands for name, each in former.commands.items()) and all(
            name in self.objects and self.objects[name].includes(each)
            for name, each in former.objects.items()
        )

    def after(self, former: Catalog | None, version: int, *, is_logged: bool = False) -> Catalog:
        """The catalog to store when this program follows another one.

        version: the one in force. is_logged: the log has recorded the types with which the former one has stored values.
        """
        if former is None:
            return self
        commands = {name: each.after(former.commands.get(name, each)) for name, each in self.commands.items()}
        before = former.objects_in(version)
        objects = {
            name: each.after(before.get(name, each), is_logged=is_logged)
            for name, each in self.objects.items()
        }
        return replace(
            self,
            commands=commands,
            objects=objects,
            releases=self._releases_after(former, version),
            history=self.history_after(former.history, program_of(version)) if objects else None,
        )

    def _releases_after(self, former: Catalog, version: int) -> dict[int, Release]:
        if not self.objects:
            return {}
        known = former.releases or {former.version: former._partial_release()}
        obstacle = known.get(self.version, Release()).obstacle
        known = {**known, self.version: Release(self._schemas(has_attributes=True), obstacle=obstacle)}
        kept = [each for each in sorted(known) if each >= program_of(version)]
        del kept[1 : 1 - RELEASES_MAX]
        return {each: known[each] for each in kept}

    def _partial_release(self) -> Release:
        """Release 0.4.0 has kept only the first types of the attributes, and its checksums leave out constants."""
        decoding = {name: UNKNOWN_CODE if each[-1] else 0 for name, each in self.decoding.items() if each}
        return Release(self._schemas(has_attributes=self.version == 1), decoding, is_partial=True)

    def _schemas(self, *, has_attributes: bool) -> dict[str, dict[str, Schema]]:
        return {
            name: (each.attributes if has_attributes else {})
            | ({VALUES: each.values[-1].schema} if each.values else {})
            for name, each in self.objects.items()
            if each.attributes or each.values
        }

    def with_decoding(self, former: Catalog | None, checksums: Mapping[str, int]) -> Catalog:
        """This catalog, with the checksums of the former one, and then those of this program."""
        known = {} if former is None else former.decoding
        decoding = {
            name: (*(each for each in known.get(name, ()) if each != own), own)[-DECODING_CODES_MAX:]
            for name, own in checksums.items()
        }
        return replace(self, decoding=decoding)

    def encode(self) -> bytes:
        return zlib.compress(msgspec.msgpack.encode(self))

    @staticmethod
    def decode(data: bytes) -> Catalog | None:
        """Decode a catalog; None: `data` is empty, as in earlier releases. Raises ConfigurationError."""
        if not data:
            return None
        try:
            return msgspec.msgpack.decode(
                zlib.decompressobj().decompress(data, CATALOG_BYTES_MAX), type=Catalog
            )
        except (zlib.error, ValueError, RecursionError) as error:
            raise ConfigurationError(f"the stored schemas cannot be read: {error}") from error
