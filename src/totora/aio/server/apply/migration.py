"""`Migrator`: takes a state machine to the version and the rules of a batch. The applier decides when."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from ....core.batch import Batch
from ....core.version_numbers import is_undecided, joined, library_version, program_of
from ....machines.effects.applying import EffectsApplier
from ....machines.effects.records import Effects
from ....machines.running import Moment, marked_steps
from ....machines.steps import Steps
from ....types import LogIndex
from ...api.execution import Execution
from .local_machine import AnyLocalMachine
from .notes import note_in

if TYPE_CHECKING:
    from ....machines.objects import Objects

MIGRATION_DRAWS: Final = 1 << 64
"""Migrations get other random numbers than the commands of the same batch."""


class Migrator:
    """The version in force of one state machine. It changes only at a batch, so it changes at the same entry on all nodes.

    on_migrated: called with a batch at which a migration of the user has run.
    rules: of the batch that was begun last. commands: the codec of the commands that the version in force knows.
    migrated_index: the last entry at which a migration has run since the last restore.
    tried: the next batch, if the state has the effect of its migrations already (`every_node.trial`).
    recorded: the effects of the migrations of the next batch, if the leader alone has run them.
    """

    def __init__(
        self, local: AnyLocalMachine, log: Callable[..., None], on_migrated: Callable[[Batch], None]
    ) -> None:
        self._local, self._time, self._codec = local, local.time, local.codec
        self._log, self._on_migrated = log, on_migrated
        self.rules = 0
        self.commands = local.codec.of_version(1)
        self.migrated_index: LogIndex = 0
        self.tried: Batch | None = None
        self.recorded: list[Effects] | None = None

    def begin(self) -> None:
        """The state machine is new, or has the state of a snapshot."""
        self.migrated_index, self.tried, self.recorded = 0, None, None
        self._know_version()

    def is_due(self, batch: Batch) -> bool:
        return batch.machine_version > self._time.version or batch.rules != self.rules

    def upgrade(self, batch: Batch, *, may_migrate: bool) -> Steps[bool]:
        """Use the version and the rules of this batch from now on. Returns whether the state may have changed.

        Raises ConfigurationError if the version needs deleted code, or if a migration fails.
        """
        before, recorded, self.recorded = self._time.version, self.recorded, None
        if batch.machine_version > before:
            self._time.use_version(joined(before, batch.machine_version))
        self.rules = batch.rules
        self._know_version()
        return may_migrate and (yield from self._migrate(batch, before, recorded))

    def _migrate(self, batch: Batch, before: int, recorded: list[Effects] | None) -> Steps[bool]:
        time = self._time
        if is_undecided(batch.machine_version):
            return False
        self._codec.types.require_executable(f"entry {batch.first_index:,}", time.version)
        if (version := program_of(time.version)) <= program_of(before):
            return False
        if self._local.signature.has_objects:
            tried, self.tried = self.tried, None
            assert tried in (None, batch), "a migrated state is kept only for the entry of its version"
            self._objects.failed_migration = None
            if recorded is not None:
                yield from self._migrations(batch, before, Execution(), recorded=self._applied(recorded))
                self.migrated_index = batch.first_index
            elif tried is not None or (yield from self._migrations(batch, before, Execution())):
                self.migrated_index = batch.first_index
                self._on_migrated(batch)
        self._log("info", "machine_version", version=version, index=batch.first_index)
        return True

    @property
    def _objects(self) -> Objects:
        return cast("Objects", self._local.machine)

    def _migrations(
        self,
        batch: Batch,
        before: int,
        run: Execution,
        *,
        is_trial: bool = False,
        recorded: Steps[None] | None = None,
    ) -> Steps[bool]:
        run.rules, run.moment = batch.rules, Moment(batch, self._time.age_at(batch), draws=MIGRATION_DRAWS)
        now = joined(before, batch.machine_version)
        return marked_steps(
            run, self._objects.migrate_in_steps(before, now, is_trial=is_trial, recorded=recorded)
        )

    def _applied(self, recorded: list[Effects]) -> Steps[None]:
        assert self._local.objects is not None, "only objects have migrations"
        return EffectsApplier(self._local.objects).migrate(recorded)

    def try_migrations(self, batch: Batch, run: Execution) -> Steps[None]:
        """Run the migrations as at this batch, but tell nobody that its version is in force. Raises MigrationFailed.

        All steps must run in the thread of `run`.
        """
        yield from self._migrations(batch, self._time.version, run, is_trial=True)

    def noted(self, batch: Batch) -> None:
        """The state includes this entry of a leader, which may record a failed attempt."""
        note = note_in(batch) if self._local.signature.has_objects else None
        if note is not None and note.failed_migration is not None:
            self._objects.failed_migration = note.failed_migration
            self._log("error", "migration_failed", index=batch.first_index, cause=note.failed_migration)

    def _know_version(self) -> None:
        """Commands of later versions are not valid yet, as on members that do not know them. Callers here get an error."""
        version = joined(self._time.version, library_version(self.rules))
        self.commands = self._codec.of_version(version)
        self._codec.in_force(version)
