"""`DoubtKeeper`: a node's doubt about the replay of an edited program, from its beginning to its end.

A doubt outlasts the deadlines of `ReplayJudge` and a restart, until `weigh_doubt` ends it. The leader logs an end without
a confirmation, which takes effect only when that entry is applied, so that no crash can undo it.
docs/design/divergence.md#replays has the invariants.
"""

from collections.abc import Callable
from typing import Final, Protocol

from ....raft.core.messages import StateReport, StateView
from ....raft.storage.checkpoints import JOINED
from ....reasons import Explanation, Reason
from ....types import LogIndex, NodeId
from ...apply.checksum_entries import ChecksumEntry
from ..context import Context
from ..evidence.audit_keeper import AuditKeeper
from ..evidence.checksum_writer import max_entry_bytes
from ..evidence.comparing import Comparer
from ..evidence.reports import Reports
from ..repairing.repair import Repair
from ..repairing.verdict import better_members, first_unconfirmed
from ..saving.checkpoints import Checkpoints
from .doubt import Outcome, weigh_doubt

WHOLE_LOG: Final = 1
"""The doubt of a state that ranks below all others. No command has this index, because a leader's own entry comes first."""


class Stages(Protocol):
    """The part of `ReplayJudge` that a doubt depends on."""

    @property
    def is_unchecked(self) -> bool: ...

    @property
    def differs(self) -> bool: ...

    def trust(self) -> None: ...


class DoubtKeeper:
    """Keeps the doubt of a state in memory, and warns if no member confirms that state.

    on_changed: called when calls may have to wait, or may continue.
    saved_index: the last entry of the state with which the node has started.
    """

    def __init__(
        self,
        context: Context,
        stages: Stages,
        checkpoints: Checkpoints,
        audit: AuditKeeper,
        comparer: Comparer,
        reports: Reports,
        repair: Repair,
        on_changed: Callable[[], None],
        saved_index: LogIndex,
    ) -> None:
        self._context, self._local, self._progress = context, context.local, context.progress
        self._stages, self._checkpoints, self._audit = stages, checkpoints, audit
        self._comparer, self._reports, self._repair = comparer, reports, repair
        self._on_changed = on_changed
        self._saved_index = saved_index
        """A member's unconfirmed replay up to this entry does not concern this node. It is 0 after a copy."""
        self.unchecked_index: LogIndex = 0
        """The first command of a replay that the node has not served yet, or 0."""
        self.warned_index: LogIndex = 0
        """The last entry of a replay in this state that has caused a warning, or 0. Reports call it `unverified_index`."""
        self.settled_index: LogIndex = 0
        """The entry at which a doubt has ended, or 0."""
        self.end_deadline_ns = 0
        """Until when calls wait for the entry that ends the doubt, or 0 if they do not."""
        self._logged_end = 0, 0
        """The term and the index of the last entry that this node has appended to end a doubt."""
        self.missed_index: LogIndex = 0
        """The last entry that has accepted a replay which this state may lack, or 0.

        Earlier comparisons confirm nothing, because that entry may put the other member in doubt too.
        """
        self._missed_replay: tuple[int, LogIndex] | None = None
        self._relies_on: NodeId | None = None
        self._snapshot_source = audit.copied_from if checkpoints.newest is None else None
        """The leader whose snapshot is this node's state, until it has reported whether that state is in doubt."""

    @property
    def index(self) -> LogIndex:
        """The first command that an edited program has replayed in memory without a confirmation, or 0.

        The audit file has it once the node serves. Until then the state is not saved, so a restart repeats the replay.
        """
        is_edited = self.unchecked_index and self._is_edited
        return self._audit.doubt_index or (self.unchecked_index if is_edited else 0)

    @property
    def warning(self) -> Explanation | None:
        """A sentence for the status while the node serves a state that is in doubt, or None."""
        text = (
            f"edited code may have executed the commands from entry {self._audit.doubt_index:,} on, and no member "
            "has confirmed their effect yet: start all members"
        )
        return Explanation(text, Reason.NO_VOTE_IN_COMPARISONS) if self._audit.doubt_index else None

    @property
    def _replay(self) -> tuple[int, LogIndex] | None:
        """The program and the first command of the doubted replay, or None if they do not determine the state.

        They do if this one program has executed all doubted commands here, on an original state. Nodes with the same
        value therefore have the same state. In any other case, only a comparison can show that.
        """
        program, served = self._context.program, self._audit.served_replay
        if not self._audit.doubt_index:
            # A node without a checkpoint may not know of the edit yet, so `index` could be 0.
            return (program, self.unchecked_index) if self.unchecked_index > WHOLE_LOG else None
        return served if served and served[0] == program else None

    def serve(self, last_index: LogIndex, *, can_be_confirmed: bool) -> None:
        """Record the doubt about the replay up to this entry, because calls no longer wait for a confirmation."""
        if self.index:
            self._warn(last_index)
            self._audit.served_replay = self._replay if can_be_confirmed else None
            self._audit.doubt_index = self.index if can_be_confirmed else 0

    # -- weighing it

    @property
    def _replay_end(self) -> LogIndex:
        """The first entry at which a comparison covers all that the node has replayed or restored."""
        executed_index = max(self._progress.replayed_index, self._progress.restored_index + 1)
        return max(executed_index, self._audit.doubt_index, self.missed_index)

    @property
    def views(self) -> list[StateView]:
        """The node's comparisons of its whole state since the replay."""
        return [view for view in self._reports.views.values() if view.point_index >= self._replay_end]

    @property
    def is_weighing(self) -> bool:
        """Whether there is a doubt, and no difference that takes precedence."""
        return self.index > 0 and not self._stages.differs

    @property
    def awaited_index(self) -> LogIndex:
        """The entry after which the members must compare their states to weigh the doubt, or 0 if they need not."""
        if not self.is_weighing or self.views:
            return 0
        # Ask for a further comparison if this node was too busy for the last one.
        comparer, point_index = self._comparer, self._comparer.point_index
        has_tried = comparer.checksums or comparer.failed_point_index == point_index
        return max(self._replay_end, 0 if has_tried or self._context.saver.is_busy else point_index + 1)

    @property
    def _may_have_ended(self) -> bool:
        """Whether this node may have yet to apply an entry that ends its doubt.

        A former leader or this node may have appended one, or a member's report may have overtaken it.
        """
        raft, reached = self._context.raft, (self._local.time.term, self._progress.applied_index)
        reported = max((each.settled_index for each in self._reports.latest.values()), default=0)
        return raft.leader_id is None or reached < max(self._logged_end, (raft.current_term, reported))

    def weigh(self) -> Outcome:
        """Return what the members' present reports mean for the doubt."""
        reports, progress = self._reports, self._progress
        # Calls wait for the first comparison in any case, because it may contradict the replay.
        is_early = self._may_have_ended or (self._stages.is_unchecked and not self.views)
        if not self.is_weighing or progress.is_restoring or is_early:
            return Outcome("wait")
        return weigh_doubt(
            self.index,
            self.views,
            reports.latest,
            reports.peers,
            lacks_member=len(reports.peers) < len(self._context.raft.link_peers),
            is_served=not self._stages.is_unchecked,
            has_new_command=progress.command_index > progress.replayed_index,
            leader=self._context.raft.leader_id,
        )

    def review(self) -> None:
        """End the doubt if the reports allow that, and otherwise keep its record up to date."""
        outcome, audit = Outcome("wait") if self._repair.is_running else self.weigh(), self._audit
        context, raft = self._context, self._context.raft
        if outcome.kind == "confirmed":
            self.rely_on(outcome.member, is_copy=False)
            # A restart applies the missed entry again, and must know that this state has its replay after all.
            audit.served_replay = self._missed_replay or audit.served_replay
            self.end()
        elif outcome.kind == "best":
            replayed_by = self._replay[0] if self._replay else 0
            entry = ChecksumEntry(program=context.program, doubt_index=self.index, replayed_by=replayed_by)
            note = entry.encode(max_entry_bytes(context))
            if raft.role_name == "leader" and raft.link_peers and note:
                context.engine.keep_time(note)
                self._logged_end = raft.current_term, raft.log.last_index
                self.await_end()
            else:  # There is no other member, or no leader can log the end.
                self._accept()
        elif audit.doubt_index:
            awaits_state = not self.is_weighing or better_members(self._reports.latest, audit.doubt_index)
            audit.doubt_limit_index = 0 if awaits_state else self._progress.applied_index
            audit.write()
        if 0 < self.end_deadline_ns <= context.clock.now_ns() and not self._may_have_ended:
            self.end_deadline_ns = 0
            self._on_changed()
        if self._checkpoints.index < self.warned_index and self._has_other_bytes:
            # No later replay could match the logged checksums of this state, so after a crash all nodes would refuse
            # a further edit. Other states wait for their usual checkpoint, before which a rollback undoes the replay.
            self._checkpoints.save_again()

    @property
    def _has_other_bytes(self) -> bool:
        """Whether a member's custom snapshot had other bytes than this node's in a comparison since the replay."""
        pairs = (
            (own, self._reports.view_of(id, own.index)) for own in self.views for id in self._reports.latest
        )
        return any(other and other.snapshot_checksum != own.snapshot_checksum for own, other in pairs)

    # -- its end

    def await_end(self) -> None:
        """Let calls wait for the entry that ends the doubt, so that no crash undoes what they are told.

        The wait has a deadline, because a leader that knows of a more original state appends no such entry.
        """
        if self._audit.doubt_index:
            self.end_deadline_ns = self._context.after_timeouts(1)
            self._on_changed()

    def passed_end(self, index: LogIndex, entry: ChecksumEntry) -> None:
        """Apply the committed entry by which a leader has ended its doubt. A restart applies it again.

        The leader's replay now counts as original. So **a node leaves this entry without a doubt only if it is known to
        have that replay.** Any other must compare or copy, even if its own state was original until now.
        A later release without snapshots, or with its data on disk, could never end such a doubt, so it gets none.
        """
        # A replay that no program determines is identified by this entry. No program has a negative fingerprint.
        audit, accepted = self._audit, (entry.replayed_by or -index, entry.doubt_index)
        is_own = self._logged_end == (self._local.time.term, index) and self.index == entry.doubt_index
        if (is_own or self._replay == accepted) and not (self._stages.differs or self._repair.is_running):
            self._comparer.confirmed_index = self.settled_index = index
            audit.served_replay, self._missed_replay = accepted, None
            self._accept()
        elif audit.served_replay != accepted and self._local.is_in_memory and self._local.takes_snapshots:
            self.missed_index, self._missed_replay = index, accepted
            if self.unchecked_index > entry.doubt_index:
                self.unchecked_index = WHOLE_LOG
            # A mismatch leads to a copy anyway, and one that has brought the node back to this entry must be the last.
            is_settled = self._stages.differs or index <= self._progress.former_index
            if not (audit.doubt_index or self.unchecked_index or is_settled):
                audit.doubt_index, audit.doubt_limit_index, audit.served_replay = WHOLE_LOG, 0, None
                self.await_end()

    def _accept(self) -> None:
        """End the doubt without a confirmation."""
        if not self.warned_index:
            self._warn(self._replay_end)
        self.end()

    def end(self) -> None:
        """Let the state count as original from now on."""
        if self._audit.doubt_index:
            self._audit.doubt_index, self.settled_index = 0, self._progress.applied_index
            self._audit.write()
        self._stages.trust()
        self._on_changed()

    # -- states of other members

    def installing(self) -> None:
        """Drop the doubt of the state that the leader's snapshot replaces. `received` learns that of the snapshot."""
        self._audit.doubt_index = self.unchecked_index = 0
        self._snapshot_source = self._context.raft.leader_id

    def received(self, peer: NodeId, report: StateReport) -> None:
        """Inherit the doubt of a snapshot that this node has installed."""
        if peer == self._snapshot_source and report.is_trusted and self._local.is_in_memory:
            self._snapshot_source = None
            if 0 < first_unconfirmed(report) <= self._context.snapshot_index:
                self._audit.doubt_index = first_unconfirmed(report)

    def rely_on(self, member: NodeId | None, *, is_copy: bool = True) -> None:
        """Note that the state was copied from this member, or is trusted because it equals that member's."""
        if self._local.is_in_memory:  # Data on disk has flags for this purpose (`stored.history`).
            self._relies_on, self.warned_index = member, 0
            if is_copy:
                self._saved_index, self._audit.served_replay = 0, None
            self.inherit_warning()

    @property
    def awaits_report(self) -> bool:
        """Whether the member on which this node relies has yet to say how its own replay has ended."""
        return self._relies_on is not None and self._relies_on in self._reports.peers

    def inherit_warning(self) -> None:
        """Warn if the member on which this node relies has an unconfirmed replay, because both have the same data."""
        report = None if self._relies_on is None else self._reports.latest.get(self._relies_on)
        if report is not None and report.is_trusted:
            self._relies_on = None
            if report.unverified_index > self._saved_index:
                self._warn(report.unverified_index)

    def _warn(self, index: LogIndex) -> None:
        self._relies_on, self.warned_index = None, index
        why = (
            f"an edited program has executed the last commands up to entry {index:,} again, and no member could "
            "confirm their effect: check the data that they have written"
        )
        self._context.log("warning", "replay_unverified", index=index, why=why)

    @property
    def _is_edited(self) -> bool:
        """Whether there is evidence that another program has acknowledged some of the replayed commands.

        A node that was killed before its first checkpoint can only learn that from the members.
        """
        return self._comparer.has_other_program or any(
            each.program not in (0, self._context.program)
            or self._progress.restored_index < each.changed_index < JOINED
            for each in self._reports.latest.values()
        )
