"""`RecordedApplier`: applies the committed entries of a SQLite class with methods, by replaying their SQL."""

import zlib
from collections.abc import Callable
from functools import partial
from typing import Final, override

import msgspec

from ...config import Settings
from ...raft.core.batch import Batch, Kind
from ...raft.core.messages import Halt
from ...raft.wire.recorded import Stamp
from ...state.apply.batches import payloads_of
from ...state.apply.progress import Surroundings
from ...state.apply.stages import InThread
from ...state.execution.large_records import EncodedSteps, RecordPieces, is_piece_of_record
from ...state.stored.applier import StoredApplier
from ...state.stored.data import Commands
from ...state.stored.failures import UnrepeatableRecord
from ...state.stored.jobs import stop_node
from ...types import LogIndex
from ...version_numbers import program_of
from .local import LocalRecorded


class RecordedApplier(StoredApplier):
    """Applies committed entries by replaying their SQL.

    The chunks of a large transaction count as applied at once, so that no read waits for the rest.

    on_passed, admit: see `StoredApplier`.
    on_halt: gets a record that cannot be repeated, and a function that halts the node; see `Continuation.stopped`.
    own_steps: returns the statements of a chunk, if this node has just executed them; see `Proposer.steps_of`.
    """

    def __init__(
        self,
        local: LocalRecorded,
        around: Surroundings,
        settings: Settings,
        *,
        on_passed: Callable[[Batch], None],
        admit: Callable[[Batch], bool],
        on_halt: Callable[[Halt, Callable[[], None]], None],
        own_steps: Callable[[Batch], EncodedSteps | None],
    ) -> None:
        self._recorded: Final = local.recorded
        self._on_halt: Final = on_halt
        self._own_steps: Final = own_steps
        self._pieces: Final = RecordPieces()
        super().__init__(local, around, settings, on_passed, admit)

    @property
    @override
    def is_between_batches(self) -> bool:
        """Whether the state may be saved now.

        It must not be saved between the chunks of a large transaction and its final entry, because a snapshot would
        lack those chunks.
        """
        return super().is_between_batches and not self._pieces.first_index

    @override
    def suspend(self) -> None:
        super().suspend()
        self._pieces.clear()

    @override
    def _begin_batch(self, steps: int) -> int:
        if self.local.halt_reason is not None:
            return 0
        batch = self.source.upcoming[0]
        if self._pieces.first_index:
            self._postpone_due(batch)
        if is_piece_of_record(batch):
            self._pieces.add(self.source.upcoming.popleft(), self._own_steps(batch))
            self._pass_piece(batch)
            return 1
        if batch.kind != Kind.ENTRIES:
            self._pieces.clear()
            # A migration, like a command, may have another effect with another SQLite than the leader's.
            if self._is_upgrade(batch) and self._runs_scripts(batch) and not self._admit(batch):
                return 0
        return super()._begin_batch(steps)

    def _runs_scripts(self, batch: Batch) -> bool:
        """Whether this internal entry runs a migration. The file may have it already, if the entry precedes a restart."""
        reached = max(1, program_of(self.local.time.version), self._recorded.opened_version)
        return any(reached < each <= program_of(batch.machine_version) for each in self._data.scripts)

    @override
    def _may_join(self, batch: Batch) -> bool:
        """Whether this batch may be applied together with the batches before it.

        The batch that completes a large transaction is applied alone. A snapshot that became due between the chunks of
        that transaction must be taken directly after it.
        """
        return batch is self.source.upcoming[0] if self._pieces.first_index else super()._may_join(batch)

    @override
    def _pass_commands(self) -> Batch:
        if self._pieces.first_index:
            self._pieces.clear()
        return super()._pass_commands()

    def _return_before_pieces(self) -> None:
        """Move the applied position back to the first chunk of a large transaction that could not be applied.

        A halted node must be able to save its rows for a repair. If it continues, it reads the chunks again.
        """
        self.progress.first_index = self._pieces.first_index
        self._pieces.clear()
        self._decoded.clear()
        self.source.upcoming.clear()

    @override
    def _halt(self, stage: InThread, index: LogIndex, error: UnrepeatableRecord) -> None:
        if self.progress.stage is stage:
            if self._pieces.first_index:
                self._return_before_pieces()
            halt = Halt(index, zlib.crc32(error.outcome.encode(errors="replace")))
            self._on_halt(halt, partial(super()._halt, stage, index, error))

    @override
    def _decode(self, batch: Batch) -> Commands:
        """Return the entries of a batch, still encoded.

        The earlier chunks of a large transaction are joined to the first entry. The entries need no type of the user.
        None is skipped, because a transaction stores only whole batches.
        """
        first, *others = map(bytes, payloads_of(batch))
        return Commands(batch.first_index, [self._pieces.join(first), *others])

    @override
    def _begin_upgrade(self, batch: Batch) -> None:
        """Apply an entry that raises the version.

        The migrations come first, so that a node at which they fail has exactly the state before this entry.
        """
        version = program_of(batch.machine_version)
        if version <= max(1, program_of(self.local.time.version)):
            super()._begin_upgrade(batch)
            return
        self.progress.stage = stage = InThread()
        self._jobs.submit(
            partial(self._recorded.repeat_migrations, version, batch.rules, stamp_in(batch)),
            partial(self._end_migrations, stage, batch),
            partial(self._fail_migrations, stage, batch),
        )

    def _end_migrations(self, stage: InThread, batch: Batch, _: None) -> None:
        # If the stage has changed, a snapshot is replacing the state, so the upgrade is obsolete.
        if self.progress.stage is stage:
            super()._begin_upgrade(batch)

    def _fail_migrations(self, stage: InThread, batch: Batch, error: BaseException) -> None:
        if isinstance(error, UnrepeatableRecord):
            self._halt(stage, batch.first_index, error)
        else:
            stop_node(error)


def stamp_in(batch: Batch) -> Stamp:
    """Return the time and the random seed for the migrations of an internal entry."""
    try:
        return msgspec.msgpack.decode(next(batch.each_payload()), type=Stamp)
    except ValueError:
        # The entry has no time and random seed, because the leader has not tried the migration: the version has no
        # script, or this run only tests a program.
        return Stamp(max(1, batch.utc_ns // 1_000_000), batch.first_index.to_bytes(8))
