"""`Saving`: the snapshots of a whole program. `snapshots.contents` describes their parts."""

from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property, partial
from typing import Final

from msgspec.structs import replace

from ...errors import ConfigurationError, SnapshotFailed
from ...raft.wire.object_entries import name_of_call
from ...schema.additions import LEASES
from ...schema.catalog import Catalog
from ...schema.models import encode
from ...version_numbers import includes, program_of
from ..declaring.metadata import lifetime_of, object_name
from ..declaring.replicated import Replicated
from ..plain.plain_values import PlainValues
from ..plain.unsaved import Watched, require_saved
from ..program.program import Program
from ..program.versions import Versions
from ..snapshots.agreed_values import described
from ..snapshots.capture import Capture
from ..snapshots.contents import WRITER, Edits, removals
from ..snapshots.headers import Headers, uncompared_parts
from ..snapshots.stored_types import catalog_of, checked, schema_part
from ..snapshots.table_sums import adopt_checksums
from ..store.equal_rows import Extents
from .footer import read_footer
from .logged import marker_part, read_catalog, restore_values
from .restoring import restore


class Saving:
    """Captures and restores the snapshots of all objects of a program.

    assumed: the schemas that the data directory has recorded, for snapshots of earlier releases, which have none.
    unmarked_conversions: a warning for each class that the last restore found transactional without `converted=`.
    """

    def __init__(self, program: Program, versions: Versions) -> None:
        self._program = program
        self._versions = versions
        self._objects = program.objects
        self._watched: Final = {object_name(each): Watched(each) for each in program.plain}
        self.assumed = Catalog()
        self.unmarked_conversions: Sequence[str] = ()
        self.watch()

    def watch(self) -> None:
        """Watch for commands that change attributes which no snapshot contains."""
        for message, kind in self._program.commands.items():
            watched = self._watched.get(object_name(kind.replica))
            if watched is not None:
                watched.watch(self._program.run, message, kind.run)

    @cached_property
    def verifier(self) -> Capture:
        """The `Capture` that verifies snapshot parts.

        All calls share it, because a part may say how to decode the next one.
        """
        return Capture(self._objects)

    def capture(self, version: int, equal: Extents, *, sort_sets: bool = False) -> Capture:
        """Begin a snapshot for members with this version.

        equal, sort_sets: see `Capture`.

        Raises SnapshotFailed if the snapshot would lack data that a command has written, or that those members need.
        """
        self.watch()
        versions = self._versions
        present = {name: each for name, each in self._objects.items() if not versions.is_removed(each)}
        known = [name for name, each in present.items() if includes(version, lifetime_of(each).since)]
        objects = {name: each for name, each in present.items() if name in known or versions.is_used(each)}
        catalog = self._program.database.catalog
        if catalog is not None:
            return self._capture_logged(objects, known[0], catalog, sort_sets=sort_sets)
        return self._capture_objects(objects, known, program_of(version), equal, sort_sets=sort_sets)

    def _capture_objects(
        self,
        objects: dict[str, Replicated],
        known: list[str],
        in_force: int,
        equal: Extents,
        *,
        sort_sets: bool,
    ) -> Capture:
        """Begin a snapshot with the types of this release, because the log does not list the program's objects.

        known: the names of the objects of the version in force.
        """
        program = self._program
        gone_since = max(removals(objects), default=0)
        if gone_since > in_force:
            raise SnapshotFailed(
                f"version {gone_since} of the program has removed an attribute or a field, "
                f"which members with version {in_force} may still need: "
                "there are snapshots again once all members are upgraded"
            )
        taken = Capture(objects, PlainValues, sort_sets=sort_sets, equal=equal)
        taken.watch = partial(self._versions.previous.watch, version=in_force or 1)
        for name in sorted(objects.keys() & self._watched.keys()):
            require_saved(objects[name])
            taken.losses.extend(self._watched[name].losses())
        taken.prepend(*uncompared_parts(objects))
        newest = program_of(program.signature.version)
        # This node's program is newer than the cluster's active version, so the snapshot names its version.
        # A member with the older program then knows that it may skip the attributes that it lacks.
        if newest > in_force:
            taken.prepend(encode((next(iter(objects)), WRITER, newest)))
        if known:
            agreed = dict(program.database.agreed)
            headers = Headers(dict(equal), agreed, program.group.next_number, self._versions.failed_migration)
            types = {name: described(name, program.signature.objects[name], agreed) for name in known}
            catalog = replace(program.catalog(), objects=types)
            taken.prepend(*headers.parts(known[0], objects))
            taken.prepend(schema_part(known[0], catalog, program.group.version))
        return taken

    def _capture_logged(
        self, objects: dict[str, Replicated], owner: str, catalog: Catalog, *, sort_sets: bool
    ) -> Capture:
        """Begin a snapshot with the objects and types that the log has recorded.

        Nothing in it depends on this release, so any member can restore it.
        """
        database = self._program.database
        versions = self._versions
        if undeclared := self._program.kept.undeclared:
            undeclared = undeclared | ({LEASES} - catalog.objects.keys())
        objects = {
            name: each
            for name, each in sorted(objects.items())
            if name not in undeclared or versions.is_used(each)
        }
        taken = Capture(objects, PlainValues, sort_sets=sort_sets, database=database)
        taken.prepend(
            *Headers({}, {}, self._program.group.next_number, versions.failed_migration).parts(owner, objects)
        )
        taken.prepend(*Headers(agreed=dict(database.agreed)).parts(owner, objects))
        taken.prepend(marker_part(owner, database), schema_part(owner, catalog, self._program.group.version))
        return taken

    def restore(self, parts: Iterator[bytes]) -> None:
        """Replace the states of all objects with those in a snapshot.

        Raises ConfigurationError if it does not match.
        """
        program = self._program
        edits = Edits()
        headers = edits.headers
        parts = headers.read(read_catalog(program.database, iter(parts)), self._objects)
        self._versions.previous.forget()
        # This also adds the queues that the log lists, but that only other releases of the user's program declare.
        program.kept.show()
        if program.database.catalog is None:
            self._restore_into_objects(parts, edits)
        else:
            self._restore_logged(parts, edits)
        program.group.next_number = headers.next_number
        self._versions.failed_migration = headers.failed_migration
        if headers.next_number:
            _skip_again(self._objects.values(), headers.next_number, edits.version or 1)
        self.unmarked_conversions = edits.unmarked_conversions
        self._require_commands_of_timers()

    def _restore_logged(self, parts: Iterator[bytes], edits: Edits) -> None:
        """Restore a snapshot whose objects and types came from the log.

        Rows and events stay bytes; only ready-made objects are decoded.
        """
        program = self._program
        others = {name: each for name, each in self._objects.items() if not each.__totora_transactional__}
        _, edits.version = catalog_of(next(parts)) or (None, None)
        restore(
            others, restore_values(program, parts), program.signature.version, Edits(version=edits.version)
        )

    def _require_commands_of_timers(self) -> None:
        program = self._program
        catalog = program.database.catalog
        for id, call in program.timers.calls.items():
            name = name_of_call(call)
            if name in program.stored.commands:
                continue
            if catalog is not None and (name in catalog.commands or program.timer_types.written(id, name)):
                # The log knows this timer's command, although this release of the user's program lacks it.
                # That is no error: the timer waits for a release that has the command.
                continue
            raise ConfigurationError(
                f"the snapshot has a timer for {name}, and the program has no such command: keep the command until its "
                "timers have run or were cancelled"
            )

    def _restore_into_objects(self, parts: Iterator[bytes], edits: Edits) -> None:
        """Restore a snapshot that has its writer's own types: check its values against the classes, and adapt them."""
        program = self._program
        objects = self._objects
        headers = edits.headers
        last = list[bytes]()
        parts = checked(parts, objects, program.catalog(), self.assumed, edits)
        restore(objects, self._watched_parts(parts, edits, last), program.signature.version, edits)
        if edits.as_saved:
            adopt_checksums(objects, read_footer(last[0])[1], edits.as_saved)
        equal = {name: each for name, each in headers.equal.items() if name not in edits.rewritten}
        program.database.equal_rows.replace(equal)
        program.database.agreed = headers.agreed

    def _watched_parts(self, parts: Iterator[bytes], edits: Edits, last: list[bytes]) -> Iterator[bytes]:
        """Yield the parts, while checking whether the previous release could read them.

        `last` receives the last one.
        """
        for part in parts:
            last[:] = [part]
            self._versions.previous.watch(part, edits.version or self._versions.previous.latest)
            yield part


def _skip_again(objects: Iterable[Replicated], next_number: int, version: int) -> None:
    """Make the ready-made objects that a later program version adds give out IDs only from `next_number` on.

    A cluster that was restored from a backup must not reuse numbers such as job IDs. Snapshots of `version` leave these
    objects out, so this must be repeated after each restore of a snapshot.
    """
    for replica in objects:
        if program_of(lifetime_of(replica).since) > version and hasattr(type(replica), "__totora_number__"):
            replica.skip_numbers(next_number)
