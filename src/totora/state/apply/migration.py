"""`Migrator`: takes a state machine to the version and the feature level of a batch. The applier decides when."""

from collections.abc import Callable
from typing import Final

from ...raft.core.batch import Batch
from ...version_numbers import is_undecided, joined, library_version, program_of
from ..machine.moment import Moment, Run
from ..machine.steps import Steps
from .checksum_entries import checksum_entry_in
from .local_machine import LocalMachine, RecordedMigrations
from .progress import Progress

MIGRATION_DRAWS: Final = 1 << 64
"""The position in a batch's random sequence at which migrations begin to draw.

It is so high that they get other numbers than the commands of that batch.
"""


class Migrator:
    """Switches a state machine to new versions, and runs their migrations.

    The version changes only at a batch, so it changes at the same entry on all nodes.

    on_migrated: called with a batch at which a migration of the user has run.
    tried: the next batch, if the state has the effect of its migrations already (`TentativeMigration`).
    recorded: stores the effects of the migrations of the next batch, if the leader alone has run them.
    """

    def __init__(
        self,
        local: LocalMachine,
        progress: Progress,
        log: Callable[..., None],
        on_migrated: Callable[[Batch], None],
    ) -> None:
        self._local, self._time, self._codec = local, local.time, local.codec
        self._progress, self._log, self._on_migrated = progress, log, on_migrated
        self.tried: Batch | None = None
        self.recorded: RecordedMigrations | None = None

    def begin(self) -> None:
        """Start over with a state machine that is new, or has the state of a snapshot."""
        self._progress.migrated_index, self.tried, self.recorded = 0, None, None
        self._know_version()

    def upgrade(self, batch: Batch, *, may_migrate: bool) -> Steps[bool]:
        """Use the version and the feature level of this batch from now on. Returns whether the state may have changed.

        Raises ConfigurationError if the version needs deleted code, or if a migration fails.
        """
        before, recorded, self.recorded = self._time.version, self.recorded, None
        if batch.machine_version > before:
            self._time.use_version(joined(before, batch.machine_version))
        self._local.rules = batch.rules
        self._know_version()
        return may_migrate and (yield from self._migrate(batch, before, recorded))

    def _migrate(self, batch: Batch, before: int, recorded: RecordedMigrations | None) -> Steps[bool]:
        time = self._time
        if is_undecided(batch.machine_version):
            return False
        self._codec.types.require_executable(f"entry {batch.first_index:,}", time.version)
        if (version := program_of(time.version)) <= program_of(before):
            return False
        tried, self.tried = self.tried, None
        assert tried in (None, batch), "a migrated state is kept only for the entry of its version"
        self._local.record_migration(None)
        if recorded is not None:
            yield from self._migrations(batch, before, self._local.new_migration_run(), recorded)
            self._progress.migrated_index = batch.first_index
        elif tried is not None or (
            yield from self._migrations(batch, before, self._local.new_migration_run(), None)
        ):
            self._progress.migrated_index = batch.first_index
            self._on_migrated(batch)
        self._log("info", "machine_version", version=version, index=batch.first_index)
        return True

    def _migrations(
        self,
        batch: Batch,
        before: int,
        run: Run,
        recorded: RecordedMigrations | None,
        *,
        is_tentative: bool = False,
    ) -> Steps[bool]:
        run.rules, run.moment = batch.rules, Moment(batch, self._time.age_at(batch), draws=MIGRATION_DRAWS)
        now = joined(before, batch.machine_version)
        return run.marking(self._local.migrate(before, now, recorded, is_tentative=is_tentative))

    def try_migrations(self, batch: Batch, run: Run) -> Steps[None]:
        """Try the migrations to the version of this batch, without putting that version in force.

        All steps must run in the thread of `run`. Raises MigrationFailed if a migration fails.
        """
        yield from self._migrations(batch, self._time.version, run, None, is_tentative=True)

    def passed(self, batch: Batch) -> None:
        """Note and log a failed attempt to migrate, if this internal entry of a leader records one."""
        if (entry := checksum_entry_in(batch)) is not None and entry.failed_migration is not None:
            self._local.record_migration(entry.failed_migration)
            self._log("error", "migration_failed", index=batch.first_index, cause=entry.failed_migration)

    def _know_version(self) -> None:
        """Restrict the codecs to the version in force.

        Commands of later versions are then invalid here, as on members that do not know them. Callers in this process
        get an error for them.
        """
        version = joined(self._time.version, library_version(self._local.rules))
        self._local.commands = self._codec.of_version(version)
        self._codec.in_force(version)
