"""The state machine of a node and what is known about it. It needs no log and no event loop.

`machine_runtime.local_machine_of` chooses between the implementations, so no other part asks which kind of state machine it has.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from ....config import Settings
from ....core.batch import Batch
from ....core.rules import Rule
from ....core.summary import LogSummary
from ....core.version_numbers import program_of
from ....deferred import is_generator_expression, require_finished
from ....errors import ConfigurationError
from ....machines.builtin.set_aside import SetAside
from ....machines.classes.metadata import is_ready_made
from ....machines.classes.replicated import Replicated
from ....machines.classes.stored_calls import name_of_command
from ....machines.classes.timers import skip_timer
from ....machines.effects.applying import EffectsApplier
from ....machines.effects.recorder import may_run_commands
from ....machines.hooks import run_query
from ....machines.objects import Objects
from ....machines.program.declarations import declarations_of
from ....machines.program.signature import Signature
from ....machines.store.effects import Effects, EffectsReader
from ....machines.store.steps import Steps
from ....machines.transactions.group import Group
from ....machines.transactions.running import RUNNING, Running
from ....ports import SnapshotMachine
from ....schema.declarations import Declarations
from ....schema.depth import CALL_DEPTH_MAX
from ....schema.interface import refusal_in
from ....wire.entries import EntryCodec, EntryReader
from ...host.user_code.every_node.completeness import Completeness
from ...host.user_code.program import fingerprint_of
from .machine_state import MachineState, ObjectsState
from .timekeeping import MachineTime, ObjectsTime

_Fail = Callable[[ConfigurationError], None]


class LocalMachine:
    """A custom state machine with its types, its time and its snapshots. A start restores it before an `Applier` exists.

    is_dry_run: it only tests a program on a copy of the data. It checks all stored values, and it leaves timers
        pending, because its state would otherwise depend on the time and the duration of the test.
    program: the fingerprint of its program. state: saves and restores it.
    replicas, group, declarations: its replicated objects, what combines them, and their declarations.
    running: has the execution of the current call. depth_max: the limit for the nesting of a command.
    rules: of the batch that was begun last. commands: the codec of the commands that the version in force knows.
    """

    is_in_memory = True
    """Whether its state ends with the process. Otherwise it may be large, so it is only read as a whole on request."""

    def __init__(
        self, machine: Any, codec: EntryCodec[Any], signature: Signature, *, is_dry_run: bool = False
    ) -> None:
        self.machine, self.codec, self.signature, self.is_dry_run = machine, codec, signature, is_dry_run
        self.program: Final = fingerprint_of(signature.classes)
        self.takes_snapshots: Final = isinstance(machine, SnapshotMachine)
        self.start_command = machine.apply
        self.start_query: Callable[[Any], object] = partial(run_query, machine)
        self.rules, self.commands, self.depth_max = 0, codec.of_version(1), sys.maxsize
        self.replicas: Mapping[str, Replicated] = {}
        self.group: Group | None = None
        self.declarations: Declarations | None = None
        self.running: dict[Running, None] = {}
        self.first_rules = 0
        """Those of the first entry of the log, if this process has applied it."""
        self.time, self.state = self._set_up()

    def _set_up(self) -> tuple[MachineTime, MachineState]:
        time = MachineTime(self.machine)
        return time, MachineState(self.machine, self.codec, self.signature, time, self.program)

    @property
    def migration_versions(self) -> tuple[int, ...]:
        """The versions that have migrations."""
        versions = {version for each in self.signature.objects.values() for version in each.migrations}
        return tuple(sorted(versions))

    @property
    def conversion_versions(self) -> tuple[int, ...]:
        """The versions with which plain classes become transactional."""
        return tuple(sorted({each.__totora_converted__ for each in self.replicas.values()} - {1}))

    def reader(self) -> EntryReader[Any]:
        """Decodes the commands that this node executes now."""
        return self.commands

    def release(self) -> tuple[str | None, tuple[str, ...]]:
        """`release` and `lacks` of the status."""
        return None, ()

    def name_of(self, payload: bytes | memoryview) -> str:
        """The name of a command, without its arguments."""
        try:
            return name_of_command(self.codec.decode(payload))
        except (ValueError, MemoryError):
            return "unknown command"

    def runs_once(self, settings: Settings) -> bool:
        """Whether the leader alone is to execute its commands. Raises ConfigurationError."""
        return False

    def is_transactional(self, query: object) -> bool:
        return False

    def require_finished(self, command: object, result: object) -> None:
        """Raises ConfigurationError if this result of a command shows that its body has not run."""
        if self.rules >= Rule.FINISHED_CALLS and not is_generator_expression(result):
            require_finished(self._method_of(command), result)

    def _method_of(self, command: object) -> str:
        return f"{type(self.machine).__name__}.apply"

    def skip(self, command: object) -> None:
        """This command is not executed, because it is in `Settings.skip_entries`."""

    def refusal_in(self, payload: bytes | memoryview) -> str | None:
        """The reason, if this entry stands for a call that a node has refused."""
        return None

    def effects_applier(self) -> Callable[[Effects], object]:
        return lambda effects: None

    def apply_ranges(self, reader: EffectsReader) -> Steps[None]:
        yield from ()

    def ends_agreement(self, batch: Batch) -> bool:
        """If every node executes a command of the user, the stored values may get other types."""
        return False

    def end_agreement(self) -> Steps[None]:
        yield from ()

    def migrate(
        self, before: int, now: int, recorded: list[Effects] | None, *, is_tentative: bool
    ) -> Steps[bool]:
        """Run the migrations between two versions, or apply their effects. Returns whether one has run."""
        yield from ()
        return False

    def current_migration(self) -> str | None:
        return None

    def failed_migration(self) -> str | None:
        """The last attempt, if it has failed and this program has a version that is not in force."""
        return None

    def record_migration(self, failure: str | None) -> None:
        """The log has this outcome of an attempt."""

    def way_back(
        self, summary: LogSummary, in_force: int, *, runs_once: bool
    ) -> tuple[str | None, str | None]:
        """`why_not_back` and `back_unless` of the status."""
        return None, None

    def set_aside(self) -> tuple[int, int]:
        """The numbers of timers and of jobs that wait for another release."""
        return 0, 0

    def failed_timers(self) -> str | None:
        return None

    def records_checksum(self) -> int:
        return 0

    def storage_digest(self, settings: Settings) -> int:
        """See `Release.storage_digest`."""
        return 0

    @property
    def has_catalog(self) -> bool:
        return self.group is not None and self.group.database.catalog is not None

    @property
    def is_known_usable(self) -> bool:
        """Whether `review_usability` has found no conflict, and nothing has changed that it depends on."""
        return True

    def review_usability(self) -> str | None:
        """Check whether this release can use the applied state, and update `is_known_usable`.

        Returns the reason why it cannot; None: it can.
        """
        return None

    def watch_completeness(self) -> Callable[[], bool]:
        """Returns a test of whether a snapshot is known to restore all data. Call this before any command runs."""
        return lambda: False

    def may_be_refused(self, settings: Settings) -> bool:
        """Whether `check_program` can fail on any state."""
        return False

    def check_program(self, settings: Settings, fail: _Fail, *, has_effects: bool = False) -> None:
        """Call `fail` if this program must not run on its state. has_effects: the log has effects that are not applied yet."""


class LocalObjects(LocalMachine):
    """A state machine of replicated objects. The simulator wraps `machine` to check what it applies, but not `objects`."""

    def _set_up(self) -> tuple[MachineTime, MachineState]:
        machine = self.machine
        self.objects: Objects = getattr(machine, "machine", machine)
        time = ObjectsTime(machine)
        self.group, self.replicas = self.objects.group, self.objects.objects
        self.declarations = declarations_of(self.objects.program.release)
        self.running, self.depth_max = RUNNING, CALL_DEPTH_MAX
        self.start_command = getattr(machine, "start_command", machine.apply)
        self.start_query = getattr(machine, "start_query", machine.query)
        self._usable_types: object = None
        """The agreed types of a catalog in which `review_usability` has found no conflict."""
        return time, ObjectsState(machine, self.objects, self.codec, time, self.program, self.is_dry_run)

    def reader(self) -> EntryReader[Any]:
        return self.objects.program.kept.reader(self.commands)

    def release(self) -> tuple[str | None, tuple[str, ...]]:
        name = (self.program ^ self.codec.types.stored_digest) & 0xFFFFFFFF
        return f"{name:08x}", self.objects.program.usability.lacked

    def runs_once(self, settings: Settings) -> bool:
        return runs_once(self.objects, settings)

    def is_transactional(self, query: object) -> bool:
        return self.objects.kind_of_query(type(query)).replica.__totora_transactional__

    def _method_of(self, command: object) -> str:
        return type(command).__name__

    def skip(self, command: object) -> None:
        skip_timer(self.replicas, command)

    def refusal_in(self, payload: bytes | memoryview) -> str | None:
        return refusal_in(payload) if self.rules >= Rule.CHECKED_CALLS else None

    def effects_applier(self) -> Callable[[Effects], object]:
        start, around = (
            EffectsApplier(self.objects.program).start,
            getattr(self.machine, "around_effects", None),
        )
        return start if around is None else partial(around, start)

    def apply_ranges(self, reader: EffectsReader) -> Steps[None]:
        return EffectsApplier(self.objects.program).apply_ranges(reader.ranges)

    def ends_agreement(self, batch: Batch) -> bool:
        return bool(self.objects.database.agreed) and may_run_commands(self.objects.program, batch)

    def end_agreement(self) -> Steps[None]:
        return self.objects.end_agreement()

    def migrate(
        self, before: int, now: int, recorded: list[Effects] | None, *, is_tentative: bool
    ) -> Steps[bool]:
        effects = None if recorded is None else EffectsApplier(self.objects.program).migrate(recorded)
        steps: Steps[bool] = self.machine.migrate_in_steps(
            before, now, is_trial=is_tentative, recorded=effects
        )
        return steps

    def current_migration(self) -> str | None:
        return self.objects.versions.current_migration

    def failed_migration(self) -> str | None:
        is_later = program_of(self.signature.version) > program_of(self.time.version)
        return self.objects.versions.failed_migration if is_later else None

    def record_migration(self, failure: str | None) -> None:
        self.objects.versions.failed_migration = failure

    def way_back(
        self, summary: LogSummary, in_force: int, *, runs_once: bool
    ) -> tuple[str | None, str | None]:
        why = self.objects.why_not_back(summary.machine_version, summary.rules, runs_once=runs_once)
        return why, None if why else self.objects.versions.previous.condition(in_force)

    def failed_timers(self) -> str | None:
        return self.objects.program.schedules.describe()

    def set_aside(self) -> tuple[int, int]:
        jobs = (len(each.jobs) for each in self.replicas.values() if isinstance(each, SetAside))
        return len(self.objects.timers.ids_set_aside), sum(jobs)

    def records_checksum(self) -> int:
        return self.objects.program.records.names_checksum()

    def storage_digest(self, settings: Settings) -> int:
        program = self.objects.program
        return (
            program.release.storage_digest(runs_once=self.runs_once(settings))
            if program.has_transactions
            else 0
        )

    @property
    def is_known_usable(self) -> bool:
        database = self.objects.database
        # Without a catalog, the answer depends on the peers. With observers, it depends on the stored values.
        if database.catalog is None or database.observers:
            return False
        return database.agreed is self._usable_types

    def review_usability(self) -> str | None:
        database = self.objects.database
        if found := self.objects.program.usability.conflicts():
            self._usable_types = None
            return f"the release of this node cannot use the stored data, so start another one here: {found[0].text}"
        self._usable_types = None if database.catalog is None else database.agreed
        return None

    def watch_completeness(self) -> Callable[[], bool]:
        own = [each for each in self.replicas.values() if not is_ready_made(type(each))]
        if own and all(each.__totora_transactional__ for each in own):
            # The rows are the state by definition, and a replay would not be allowed to give another one.
            return lambda: True
        return Completeness(self.replicas, self.signature.classes).holds

    def may_be_refused(self, settings: Settings) -> bool:
        return bool(self.objects.program.plain_classes) and settings.execute_on != "all"

    def check_program(self, settings: Settings, fail: _Fail, *, has_effects: bool = False) -> None:
        objects = self.objects
        # The leader alone has executed commands, so they may not be deterministic. Only the user can tell.
        if (has_effects or objects.database.agreed) and self.may_be_refused(settings):
            why = (
                f"{objects.program.plain_classes[0]} is a plain class, so every node would execute every command, and so far "
                "the leader alone has: derive it from Transactional, or make all commands deterministic and pass "
                "execute_on='all'"
            )
            fail(ConfigurationError(why))


def runs_once(objects: Objects, settings: Settings) -> bool:
    """Whether the leader alone is to execute the commands of this program. Raises ConfigurationError."""
    plain = objects.program.plain_classes
    if plain and settings.execute_on == "leader":
        raise ConfigurationError(
            f"execute_on='leader' needs transactional classes, and {plain[0]} is a plain one: convert it, or leave "
            "execute_on out"
        )
    is_once = not plain and settings.execute_on != "all"
    if objects.program.unique_indexes and not is_once:
        cause = f"{plain[0]} is a plain class" if plain else "execute_on is 'all'"
        raise ConfigurationError(
            f"{objects.program.unique_indexes[0]} is unique, which only a leader that executes commands alone can enforce, and "
            f"{cause}: change that, or declare it with index() and check it in your commands"
        )
    return is_once
