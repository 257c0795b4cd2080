"""`Replica`: runs the checkpoints, the checksum entries and the auditor of a node, from its start to its stop."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from ....core.batch import Batch, Kind
from ....core.messages import Message, StateReport
from ....core.rules import Rule
from ....core.summary import Snapshot
from ....core.version_numbers import program_of
from ....errors import ConfigurationError, NodeStopped, RaftError
from ....ports import Timer
from ....types import LogIndex, NodeId
from ...host.user_code.program import LIBRARY_ONLY
from ..apply.checksum_entries import checksum_entry_in
from .checkpoints import Checkpoints
from .checksum_writer import ChecksumWriter
from .context import Context
from .divergence import Auditor
from .opening import Opened
from .repair import restore_difference, restore_warnings
from .skipped import SkippedCheckpoint

TICK_NS: Final = 500_000_000
BUSY_TICK_NS: Final = 50_000_000

DRAIN_NS: Final = 3_000_000_000
"""The limit for each wait of a stopping node: for its last checksum entry, for the commit index, and for its state machine."""


class Replica:
    """The protection of the state of one node. It is the `ApplyObserver` of the applier."""

    def __init__(self, context: Context, opened: Opened, send: Callable[[NodeId, Message], object]) -> None:
        self.context, self._applier = context, context.applier
        self._local, self._progress = context.local, context.progress
        self._opened = opened
        self.checkpoints = Checkpoints(context, opened, self._may_save)
        self.auditor = Auditor(context, self.checkpoints, opened, send)
        self.writer = ChecksumWriter(context, self.checkpoints, self.auditor.comparer, self._write_checksums)
        self._check_program = partial(context.local.check_program, context.settings, context.fail)
        self._timer: Timer | None = None
        self._is_expedited = self._is_stopped = False

    def _may_save(self) -> bool:
        return self.auditor.may_save()

    # -- the start

    async def start(self) -> None:
        """Wait until a replay is compared with the checksum entries and the checkpoint that another program has left.

        The node has failed afterwards if this program must not run.
        """
        context, recovered, comparer = self.context, self._opened.recovered, self.auditor.comparer
        self.restored()
        later = [batch for batch in recovered.tail if batch.first_index > self._progress.applied_index]
        has_effects = any(batch.kind == Kind.EFFECTS for batch in later)
        self._check_program(has_effects=has_effects)
        context.guard(self.auditor.audit.discard_rejected)
        self.auditor.audit.write()
        self._arm()
        if self.auditor.quarantine is not None:
            context.log("error", "diverged", index=self._progress.applied_index, why=self.auditor.quarantine)
        entries = {
            batch.first_index: entry for batch in later if (entry := checksum_entry_in(batch)) is not None
        }
        self.auditor.wrote_last_checksums = bool(entries) and entries[max(entries)].program == context.program
        if (skipped := self._opened.origin.skipped) is not None:
            SkippedCheckpoint(context, self.checkpoints.files, skipped, self._compared_skipped)
        elif not any(map(comparer.is_foreign, entries.values())):
            return

        def compare_rest() -> None:
            # A checksum entry describes committed entries, even if it is not known to be committed itself.
            for index, entry in entries.items():
                if index > context.raft.commit_index == self._progress.applied_index and not entry.is_point:
                    comparer.compare(index, entry)
            entries.clear()

        self._applier.at(recovered.commit_index, compare_rest)
        while (
            entries or self.auditor.awaits_skipped or self.auditor.is_contradicted
        ) and not self._is_stopped:
            await context.wait(lambda _: None, BUSY_TICK_NS)

    def _compared_skipped(self, index: LogIndex, difference: str | None) -> None:
        self.auditor.compared_skipped(index, difference)
        self.expedite()

    # -- events

    def is_old(self, batch: Batch) -> bool:
        return self.context.engine.is_old(batch)

    def replaying(self) -> None:
        self.auditor.replaying()
        self.expedite()

    def cannot_execute(self, batch: Batch, error: ConfigurationError) -> None:
        if not (self.is_old(batch) or self.auditor.is_verifying):  # It fails on all members.
            raise error
        self.auditor.cannot_execute(batch.first_index, error)
        self.expedite()

    def restored(self) -> None:
        self._check_program()
        for warning in restore_warnings(self._local):
            self.context.log("warning", "not_restorable", cause=warning)
        if (difference := restore_difference(self._local)) is not None:
            self.auditor.contradicted(self._progress.restored_index, difference, is_fatal=False)
            self.expedite()

    def passed(self, batch: Batch) -> None:
        if (entry := checksum_entry_in(batch)) is not None:
            if entry.is_point and self.is_old(batch) and not self._local.is_in_memory:
                return  # Nobody waits for this comparison, and a restart must not read the whole state.
            if not self.is_old(batch):
                self.auditor.reached_new_entry(batch.first_index)
            elif not self._local.has_catalog and self._local.runs_once(self.context.settings):
                self.auditor.uncopied_index = batch.first_index
            self.auditor.comparer.compare(batch.first_index, entry)
            self.expedite()

    def applied(self, index: LogIndex) -> None:
        """More entries are executed."""
        self._check_program()
        if self._is_expedited:
            self.auditor.review_check()
        self._write_checksums()

    def received(self, peer: NodeId, report: StateReport) -> None:
        self.auditor.received(peer, report)
        if self.context.raft.role_name == "leader":
            self.writer.request_point(report.unconfirmed_index)
            self._write_checksums()
        self.expedite()

    def _write_checksums(self) -> None:
        if not self.auditor.is_wrong and not self._is_stopped:
            self.writer.write()

    def expedite(self) -> None:
        """Tick more often if the auditor has begun to wait for something."""
        if self.auditor.is_busy and not self._is_expedited:
            self._arm()

    def _arm(self) -> None:
        clock = self.context.clock
        if self._timer is not None:
            self._timer.cancel()
        if not self._is_stopped:
            self._is_expedited = self.auditor.is_busy
            when_ns = clock.now_ns() + (BUSY_TICK_NS if self._is_expedited else TICK_NS)
            self._timer = clock.call_at(when_ns, partial(self.context.guard, self._tick))

    def _tick(self) -> None:
        self.auditor.tick()
        self.checkpoints.tick()
        self.writer.tick()
        if self.context.raft.role_name == "leader":
            self.writer.request_point(self.auditor.unconfirmed_index)
        self._write_checksums()
        self._arm()

    @property
    def _has_user_classes(self) -> bool:
        """Whether a later program may have other code for this data: in its objects, or in the records that they store."""
        values = (each for types in self._local.signature.objects.values() for each in types.values)
        return self.context.program != LIBRARY_ONLY or any(each.schema.records for each in values)

    def checkpoint_for_backup(
        self, resolve: Callable[[Snapshot | None], None], on_progress: Callable[[], None] | None = None
    ) -> None:
        """Provide the committed state, so that a later program can restore the backup. None: the log suffices.

        If it cannot be saved, for example while the removal of an attribute waits, this is the last checkpoint.
        Earlier releases cannot read a backup with a checkpoint, so there is none while one of them is a member.

        on_progress: see `Checkpoints.request`.
        """
        context, raft = self.context, self.context.raft

        def taken(checkpoint: Snapshot | None) -> None:
            if checkpoint is None:
                self.checkpoints.request_stored(resolve)
            else:
                resolve(checkpoint)

        # After an upgrade, the snapshot and the log may need code that a release with a `Baseline` deletes.
        is_needed = program_of(self._local.time.version) > 1 or (
            self._has_user_classes and raft.log.summary.last_user_index > context.snapshot_index
        )
        if is_needed and raft.log.summary.rules >= Rule.MARKS:
            self.checkpoints.request(raft.commit_index, taken, may_reuse=True, on_progress=on_progress)
        else:
            resolve(None)

    # -- the stop

    async def record_results(self) -> None:
        """Write the last digests to the log if this node leads, because its last checkpoint may fail."""
        context, raft = self.context, self.context.raft
        if context.program != LIBRARY_ONLY and not self._opened.volatile:
            last_index = raft.log.last_index
            self.writer.request_results()
            context.guard(self._write_checksums)
            if raft.log.last_index > last_index and (context.engine.may_hand_over or not raft.link_peers):
                await context.wait(partial(self._applier.at, raft.log.last_index), self._answer_ns)

    @property
    def _answer_ns(self) -> int:
        return min(DRAIN_NS, self.context.settings.election_min_ns)

    async def drain(self, read_index: Callable[[float, Callable[..., None]], None]) -> None:
        """Execute what is committed, then pause the applier for the last checkpoint."""
        context, raft = self.context, self.context.raft
        if not self.checkpoints.is_enabled:
            return

        async def exchange_commit_index() -> None:
            with suppress(RaftError):
                await context.wait(partial(read_index, self._answer_ns / 1e9), self._answer_ns)

        def pause(done: Callable[[], None]) -> None:
            self._applier.pause()
            done()

        if raft.log.summary.last_user_index > raft.commit_index and raft.leader_id in context.engine.linked:
            await exchange_commit_index()
        if not self._is_stopped:
            await context.wait(
                lambda done: self._applier.at(raft.commit_index, partial(pause, done)), DRAIN_NS
            )
        has_followers = raft.role_name == "leader" and bool(context.engine.linked)
        if has_followers and self._has_user_classes and self.checkpoints.has_changes:
            # Their last checkpoints must include what this node has acknowledged.
            await exchange_commit_index()

    def stop(self) -> None:
        """The node stops."""
        self._is_stopped = True
        self._arm()
        self.auditor.end_request(NodeStopped(None))

    async def save(self) -> None:
        """Take the checkpoint of a node that has stopped without an error."""
        if self._applier.is_between_batches:
            await self.checkpoints.take_last()
