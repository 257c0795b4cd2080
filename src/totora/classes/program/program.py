"""`Program`: the objects of one release, with the types of their calls, their signature and their schemas."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import reduce
from operator import or_
from typing import Any, Final

from ...errors import ConfigurationError
from ...raft.wire.exceptions import ANY_EXCEPTION
from ...rules import Rule
from ...schema.catalog import Catalog, Command, ObjectTypes
from ...schema.interface import Interface
from ...schema.type_info import classes_in
from ...schema.value_forms import Form
from ...state.machine.checksums import fingerprint
from ...state.machine.listing import NOTHING_TO_REPLICATE, Listed, as_list
from ...state.machine.signature import Signature
from ...state.methods.method import methods_of
from ...version_numbers import joined, library_version, program_of
from ..declaring.call_types import CallType
from ..declaring.events import EventReader
from ..declaring.idempotency import KEYS, Keys
from ..declaring.listing import Baseline, Removed, Since, replicas_of
from ..declaring.metadata import as_owner, is_ready_made, lifetime_of, object_name
from ..declaring.migrations import migrations_of
from ..declaring.replicated import Replicated, is_plain
from ..declaring.schedules import Schedules
from ..declaring.stored_calls import StoredCalls
from ..declaring.tables.store import tables_of
from ..declaring.timer_types import TimerTypes
from ..declaring.timers import Timers
from ..declaring.transactional import Transactional
from ..plugin import PLUGIN
from ..ready_made.leases import LeaseHolder, Leases
from ..ready_made.queues import Queue
from ..snapshots.contents import removals
from ..snapshots.stored_types import types_of
from ..store.database import Database
from ..transactions.group import Group
from ..transactions.indexes.declaration import declarations_in
from ..values.attributes import state_of
from .kept_queues import KeptQueues
from .possible_copies import PossibleCopies
from .records.lacked import lacked_data
from .records.records import Records
from .release import Release
from .usability import Usability


class Program:
    """The objects of one release, with their data, the types of their calls, and their schemas.

    needs_marks: whether other members may run the previous program, so that additions must wait for a version.
    objects: all objects by name, including the `kept` queues of other releases.
    listed: `objects` without the timers, keys, events and records that every program has.
    plain: the user's objects that are not transactional.
    plain_classes: the names of their classes, unless they are `Removed`.
    stores: the typed views of the tables in `database`.
    commands, queries: the `CallType` of each call, by the type of its message.
    run: the function that executes each type of message.
    unique_indexes: the names of the unique indexes of all classes.

    Raises ConfigurationError if two objects have the same name, or if there is no command.
    """

    def __init__(self, objects: Iterable[Listed], *, needs_marks: bool) -> None:
        self._needs_marks: Final = needs_marks
        given = as_list(objects)
        replicas = replicas_of(given)
        holders = [replica for replica in replicas if isinstance(replica, LeaseHolder)]
        if holders:
            replicas.append(_leases_of(holders))

        # Collect the objects and their data.
        self.timers: Final = Timers()
        self.keys: Final = Keys()
        self.records: Final = Records()
        self.schedules: Final = Schedules()
        self.timer_types: Final = TimerTypes()
        self.refused_timers: Final[dict[int, int]] = {}
        """The new due time of each timer that the leader has refused and postponed, by its ID.

        The leader refuses a call that could drop a field which its own release of the program does not know.
        At the new time, the timer does not run again, but is set aside to wait for another release.
        """
        self.possible_copies: Final = PossibleCopies()
        self.objects: Final = _by_name([*replicas, *self._common_objects()])
        self.listed: Final = _by_name(replicas)
        self.stores: Final = tables_of(self.objects)
        self.database: Final = Database({name: store.table for name, store in self.stores.items()})
        self.group: Final = Group(self.objects, self.database)
        self.adopt()

        # Collect the commands and queries of the objects.
        kinds = [
            CallType(each, method) for each in self.objects.values() for method in methods_of(type(each))
        ]
        self.commands: Final = {kind.message: kind for kind in kinds if kind.method.changes}
        self.queries: Final = {kind.message: kind for kind in kinds if not kind.method.changes}
        self.run: Final = {kind.message: kind.run for kind in kinds}
        listed_commands = [
            kind for kind in self.commands.values() if object_name(kind.replica) in self.listed
        ]
        if not listed_commands:
            raise ConfigurationError(NOTHING_TO_REPLICATE)

        # The following attributes decide whether the leader alone can execute the commands.
        self.has_transactions: Final = any(isinstance(each, Transactional) for each in replicas)
        self.plain: Final = list(filter(is_plain, self.listed.values()))
        self.plain_classes: Final = sorted(
            {type(each).__name__ for each in self.plain if not lifetime_of(each).removed}
        )
        self._converted: Final = _first_without_plain_classes(replicas, self.plain)
        self.unique_indexes: Final = _unique_indexes(replicas)

        # Describe this release, so that it can be compared with the types in the log.
        baseline = max((each.version for each in given if isinstance(each, Baseline)), default=1)
        self._withdrawn: Final = {
            name: each.version for each in given if isinstance(each, Removed) for name in each.names
        }
        self.signature: Final = self._signature(listed_commands, baseline)
        for owner, types in self.signature.objects.items():
            self.database.own_types.update(((owner, name), each) for name, each in types.attributes.items())
        self.stored: Final = StoredCalls(self.group, listed_commands, self.run)
        self.group.stored = self.stored
        self.group.version = self.signature.version
        self.release: Final = Release(self.objects, self.catalog())
        self.kept: Final = KeptQueues(self.release, self.group, self.listed, self.run, self.stored)
        self.too_narrow = frozenset[tuple[str, str]]()
        """The dictionaries, sets and queues whose type the leader should widen in the log.

        Each was given a value that this release's type allows, but the logged type does not.
        """
        self.usability: Final = Usability(self.release, self.database)
        self.records.lacked = lambda: lacked_data(self.database, self.usability.lacked)

    def _common_objects(self) -> list[Replicated]:
        """Return the objects that every program has, each with the feature level that introduced it."""
        return [
            *Since(library_version(Rule.TIMERS), self.timers, self.keys, EventReader()).replicated,
            *Since(library_version(Rule.IMPORTS), self.records).replicated,
            *Since(library_version(Rule.SCHEDULES), self.schedules).replicated,
            *Since(library_version(Rule.SET_ASIDE), self.timer_types).replicated,
        ]

    @property
    def interface(self) -> Interface:
        assert self.signature.interface is not None, "replicated objects have one"
        return self.signature.interface

    def adopt(self) -> None:
        """Attach the objects to this program's group and leases.

        They may have been passed to another program meanwhile.
        """
        for replica in self.objects.values():
            as_owner(replica).group = self.group
            if isinstance(replica, Leases):
                for holder in replica.holders:
                    holder.leases = replica

    def _signature(self, listed_commands: Sequence[CallType], baseline: int) -> Signature:
        commands = self.commands.values()
        saves_since = max(removals(self.objects), default=1)
        # The version of a program is the highest one that it names anywhere.
        version = joined(
            baseline,
            saves_since,
            *(kind.version for kind in listed_commands),
            *self._declared_versions(),
            *self._withdrawn.values(),
        )
        classes = self._classes()
        objects = {
            name: types_of(each, version, gets_jobs=self.has_transactions and isinstance(each, Queue))
            for name, each in self.objects.items()
        }
        return Signature(
            reduce(or_, self.commands),
            reduce(or_, self.queries) if self.queries else None,
            lambda command: self.commands[type(command)].returns,
            lambda query: self.queries[type(query)].returns,
            frozenset((ANY_EXCEPTION, *(kind.__module__.partition(".")[0] for kind in classes))),
            plugin=PLUGIN,
            version=version,
            since={message: kind.since for message, kind in self.commands.items() if kind.since > 1},
            removed={kind.message: kind.removed for kind in commands if kind.removed},
            builtin=frozenset(kind.message.__name__ for kind in commands if kind.schema is None),
            sent_since=self._sent_since(),
            objects=objects,
            interface=self._interface(objects),
            baseline=baseline,
            needs_marks=self._needs_marks,
            saves_since=saves_since,
            with_key=self._with_key,
            problems=self._problems(),
            classes=classes,
            result_types=self._result_types(),
            values={
                name: form
                for name, each in self.objects.items()
                if isinstance(form := getattr(each, "value_form", None), Form)
            },
        )

    def _declared_versions(self) -> Iterator[int]:
        for replica in self.objects.values():
            yield from _versions_of(replica)

    def _sent_since(self) -> dict[type, int]:
        """Return the version that must be in force before a caller sends a command of a transactional class."""
        version = library_version(Rule.TRANSACTIONS)
        # Unique indexes are checked only by a leader that executes commands alone, so they need that feature level.
        if self.unique_indexes:
            version = joined(library_version(Rule.EFFECTS), self._converted)
        return {
            message: version
            for message, kind in self.commands.items()
            if isinstance(kind.replica, Transactional)
        }

    def _interface(self, objects: Mapping[str, ObjectTypes]) -> Interface:
        kinds = *self.commands.values(), *self.queries.values()
        calls = dict(sorted((kind.message.__name__, kind.types) for kind in kinds))
        values = {name: each.values[-1].schema for name, each in objects.items() if each.values}
        transactional = (each for each in objects.values() if each.is_transactional)
        schemas = (schema for each in transactional for schema in each.attributes.values())
        stored_fields = sum(len(record.fields) for schema in schemas for record in schema.records)
        return Interface(calls, values, stored_fields)

    def _with_key(self, key: str, command: Any, call: bytes) -> Any:
        once = Keys.once.messages[f"{KEYS}.once"]
        fingerprint, *digests = self.stored.fingerprints(command, key)
        return once(str.__str__(key), fingerprint, call, *digests)

    def _classes(self) -> list[type]:
        """Return the user's classes: those of the objects, and of the values in their states and commands."""
        kinds = [type(each) for each in self.objects.values() if not is_ready_made(type(each))]
        hints = [each.hint for kind in kinds for each in state_of(kind).attributes.values()]
        hints += [each.message for each in self.commands.values() if each.schema is not None]
        return [*kinds, *(kind for hint in hints for kind in classes_in(hint))]

    def catalog(self) -> Catalog:
        """Return the schemas for snapshots: those of the program's own commands, and of all objects."""
        signature = self.signature
        commands = {
            message.__name__: Command(kind.schema, kind.since, kind.removed)
            for message, kind in self.commands.items()
            if kind.schema is not None
        }
        return Catalog(
            commands,
            dict(signature.objects),
            program_of(signature.version),
            signature.baseline,
            needs_marks=self._needs_marks,
            withdrawn=self._withdrawn,
        )

    def _result_types(self) -> dict[str, int]:
        return {
            message.__name__: fingerprint(
                kind.returns, [each.hint for each in state_of(type(kind.replica)).attributes.values()]
            )
            for message, kind in self.commands.items()
            if not is_ready_made(type(kind.replica))
        }

    def _problems(self) -> list[str]:
        kinds = dict.fromkeys(map(type, self.objects.values()))
        attributes = [attribute for kind in kinds for attribute in state_of(kind).attributes.values()]
        return [attribute.problem for attribute in attributes if attribute.problem is not None]

    def can_run_once(self, version: int) -> bool:
        """Whether the leader alone can execute the user's commands while this version is in force.

        A plain class may share anything with a transactional one, so all classes must be transactional, on all members.
        """
        return (
            self.has_transactions and not self.plain_classes and self._converted <= (program_of(version) or 1)
        )

    def migrations_between(self, before: int, now: int) -> Iterator[tuple[int, list[tuple[Replicated, str]]]]:
        """Yield each declared version after `before` up to `now`, with its migrations as objects and method names."""
        declared = set(self._declared_versions())
        migrations = [
            (due, replica, name)
            for replica in self.objects.values()
            for name, due in migrations_of(type(replica), program_of(lifetime_of(replica).since)).items()
        ]
        for version in sorted(each for each in declared if program_of(before) < each <= program_of(now)):
            yield version, [(replica, name) for due, replica, name in migrations if due == version]


def _by_name(replicas: Iterable[Replicated]) -> dict[str, Replicated]:
    """Return the objects by name, sorted so that their order is the same on every node."""
    found: dict[str, Replicated] = {}
    for replica in sorted(replicas, key=object_name):
        if (name := object_name(replica)) in found:
            raise ConfigurationError(f"two objects are called {name!r}: give one another name=")
        found[name] = replica
    return found


def _first_without_plain_classes(replicas: Sequence[Replicated], plain: Sequence[Replicated]) -> int:
    """Return the program version that converts or removes the last plain class, or 0 if none is declared."""
    conversions = [each.__totora_converted__ for each in replicas]
    removed = [lifetime_of(each).removed for each in plain]
    return max(conversions + removed)


def _unique_indexes(replicas: Sequence[Replicated]) -> list[str]:
    return [
        f"{type(each).__name__}.{name}"
        for each in replicas
        for name, index in declarations_in(type(each)).items()
        if index.is_unique
    ]


def _leases_of(holders: Sequence[LeaseHolder]) -> Leases:
    """Create the leases that these objects share. They exist as long as one of the objects does."""
    leases = Leases(holders)
    lifetime_of(leases).since = min(lifetime_of(holder).since for holder in holders)
    removed = [lifetime_of(holder).removed for holder in holders]
    lifetime_of(leases).removed = max(removed) if all(removed) else 0
    return leases


def _versions_of(replica: Replicated) -> Iterator[int]:
    """Yield the versions that the declarations of an object name, apart from those of its commands."""
    types = types_of(replica, 1)
    yield from (lifetime_of(replica).removed, replica.__totora_converted__, *types.migrations)
    for schema in (*types.attributes.values(), *(each.schema for each in types.values)):
        yield from schema.versions
