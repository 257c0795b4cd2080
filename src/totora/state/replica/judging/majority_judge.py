"""`MajorityJudge`: how the state of this node stands among those of the running members (docs/design/divergence.md#majorities).

    it differs from a checksum entry -> the members exchange reports -> a majority has another state: outvoted
                                                                     -> no majority agrees: disputed

An outvoted node is quarantined until it is repaired. In a dispute each member keeps its state, also across restarts, until an
operator chooses one. If each node trusted the leader's checksum entry instead, one wrong leader would put all correct nodes
out of service.
"""

from collections.abc import Callable
from dataclasses import dataclass

from ....raft.core.messages import StateView
from ....raft.core.quorum import has_quorum
from ....raft.session.differences import NO_MAJORITY
from ....raft.storage.audit import Found
from ....raft.storage.checkpoints import JOINED
from ....types import LogIndex, NodeId
from ..context import Context
from ..evidence.audit_keeper import AuditKeeper
from ..evidence.comparing import Comparer, Finding
from ..evidence.reports import Reports
from ..saving.checkpoints import Checkpoints


class _Settled:
    """The usual stage: the node is not quarantined, or its quarantine lasts until a repair."""


@dataclass(frozen=True, slots=True)
class _Recording:
    """A majority had another state at `index`, and the first attempt to record that on disk has not ended."""

    index: LogIndex


@dataclass(frozen=True, slots=True)
class _Restarted:
    """The node has started in quarantine, and its state is still to be compared at an entry from `index` on."""

    index: LogIndex


class MajorityJudge:
    """Tracks whether a majority has outvoted this node, or the members differ without a majority.

    on_changed: called when calls may have to wait, or may continue.
    pending_difference: how this node differs from a checksum entry, until the members have judged that.
    dispute: how the members differ, if no majority agrees.
    state_view: what this node has found at the last comparison of the states.
    recheck_index: the states must be compared after this entry, although no call waits for that.
    others_differ: the members that have outvoted this node offer no state that a repair may take.
    """

    def __init__(
        self,
        context: Context,
        checkpoints: Checkpoints,
        audit: AuditKeeper,
        comparer: Comparer,
        reports: Reports,
        on_changed: Callable[[], None],
    ) -> None:
        self._context, self._local, self._progress = context, context.local, context.progress
        self._checkpoints, self._audit, self._verdicts = checkpoints, audit, context.verdicts
        self._comparer, self._reports = comparer, reports
        self._on_changed = on_changed
        self.pending_difference = ""
        self.dispute = ""
        self._legacy_difference = ""
        """How this node differs from the checksums in an entry before `Rule.MARKS`, which no majority can judge."""
        self.state_view: StateView | None = None
        self.recheck_index: LogIndex = self._progress.restored_index + 1 if self._verdicts.is_disputed else 0
        self._stage: _Settled | _Recording | _Restarted = _Settled()
        if self.is_outvoted:
            self._stage = _Restarted(context.raft.log.last_index + 1)
            self.compare_after(self._stage.index)
        self.others_differ = False
        self._leader_has_loss = False
        """Whether, at the last comparison, the leader's state had a value that a checkpoint would not restore."""

    def reset(self) -> None:
        """Forget how this node has compared with the other members, because its state was replaced."""
        self._stage, self.state_view, self.recheck_index = _Settled(), None, 0
        self.pending_difference = self.dispute = self._legacy_difference = ""

    @property
    def is_outvoted(self) -> bool:
        return self._verdicts.quarantine is not None

    @property
    def is_recording(self) -> bool:
        return isinstance(self._stage, _Recording)

    @property
    def difference(self) -> str | None:
        """A sentence about how this node differs from a majority, other members or an older leader, or None."""
        if self.is_outvoted:
            id, difference = self._context.raft.id, self._verdicts.quarantine
            return f"node {id} differs from a majority: {difference}: remove the cause, and {self._remedy}"
        if self.dispute:
            return f"the members differ, and {NO_MAJORITY}: {self.dispute}"
        if self._legacy_difference:
            return f"this node differs from a leader: {self._legacy_difference}"
        return None

    @property
    def _remedy(self) -> str:
        context = self._context
        # A node can find itself the only member after a recovery, for example. Nobody can then supply a state.
        if len(context.raft.configuration.members) == 1:
            return "move its *.checkpoint files and AUDIT elsewhere while it is stopped, because it is the only member"
        if not (self._local.is_in_memory or self._local.takes_snapshots):
            return "restart it without the data of its machine, which the log builds again"
        if self._leader_has_loss or not context.allows_checkpoints or self._checkpoints.awaits_removal:
            return "restart it; if the difference remains, replace it by a new node"
        if self.others_differ:
            return "choose a state, because the other members differ too"
        return f"run `totora repair --id {context.raft.id}`"

    # -- comparisons

    def compare_after(self, index: LogIndex) -> None:
        """Ask that all members compare their states after this entry."""
        self.recheck_index = max(self.recheck_index, index)

    def end_quarantine_after_restart(self, finding: Finding) -> bool:
        """End the quarantine of a restarted node if its state equals the leader's, and return whether it has ended.

        A node is quarantined when its state differs from the majority's, usually until a repair replaces that state.
        This method is for a state that cannot be saved exactly in a checkpoint, and so cannot be repaired.

        A restart alone proves nothing, because it may load a snapshot of the wrong state. Only a comparison after the
        restart counts, because this node may have written the earlier checksum entries itself. The strict checksums
        must match too: they cover all that a snapshot can bring back, while the ordinary ones omit the attributes that
        are not restored exactly.
        """
        self._leader_has_loss = bool(finding.entry.has_loss)
        if not isinstance(self._stage, _Restarted) or finding.entry.point_index < self._stage.index:
            return False
        self._stage = _Settled()
        has_loss = self._leader_has_loss or self._comparer.has_loss
        if finding.is_identical and (has_loss or self._checkpoints.awaits_removal):
            self._verdicts.end_quarantine()
            return True
        return False

    def note_legacy_difference(self, index: LogIndex, difference: str) -> None:
        if not self._legacy_difference:
            self._legacy_difference = difference
            self._audit.remember(Found(difference, is_dispute=True))
            self._context.log("error", "diverged", index=index, why=self.difference)

    def agrees_with_majority(self, index: LogIndex) -> bool:
        """Whether a majority is known to have had this node's state at its last comparison, at `index` or later.

        This is False until all members have reported on that comparison. The leader may next overwrite their rows with
        its own, which would hide any difference that was not reported yet.
        """
        raft, view = self._context.raft, self.state_view
        if view is None or view.checksum or self._comparer.confirmed_index < index:
            return False
        views = {id: self._reports.view_of(id, view.index) for id in self._reports.latest} | {raft.id: view}
        agreeing = {id for id, each in views.items() if each is not None and not each.checksum}
        is_complete = all(views.get(member.id) for member in raft.configuration.members)
        return is_complete and has_quorum(raft.configuration, agreeing.__contains__)

    # -- verdicts

    def outvoted(self, index: LogIndex, difference: str) -> None:
        self._verdicts.begin_quarantine(difference)
        self._stage = _Recording(index)
        self._audit.remember(Found(difference))
        self._audit.write()
        if self._audit.is_durable:
            self.recorded()
        self._on_changed()
        self._checkpoints.tick()

    def recorded(self) -> None:
        """Log a new quarantine, now that an attempt to write it to the audit file has ended.

        If the write has failed, the operator is told nevertheless, but calls still wait.
        """
        if isinstance(stage := self._stage, _Recording):
            self._stage = _Settled()
            if self.is_outvoted:
                self._context.log("error", "diverged", index=stage.index, why=self.difference)

    def disputed(self, index: LogIndex, difference: str) -> None:
        context = self._context
        if not self.dispute:
            self.dispute, self._reports.disputed_index = difference, index
            context.clock.call_at(context.after_timeouts(1), lambda: context.guard(self._log_dispute))

    def _log_dispute(self) -> None:
        """Record and log a dispute that has lasted for an election timeout.

        Two members look like a dispute until a third has reported, which usually follows at once. Without the delay,
        that would raise an alarm on the correct member too.
        """
        if self.dispute and not self.is_outvoted:
            if self._local.takes_snapshots and not self._comparer.is_replayed:
                self._verdicts.begin_dispute()
            program = self._context.program if self.has_newest_program else None
            self._audit.remember(Found(self.dispute, program, is_dispute=True))
            self._audit.write()
            self._context.log("error", "diverged", index=self._reports.disputed_index, why=self.difference)

    @property
    def has_newest_program(self) -> bool:
        """Whether the members run different programs, and that of this node came last, as in a rolling upgrade."""
        program = self._context.program
        came_at = {program: self._checkpoints.changed_index}
        for each in self._reports.in_service.values():
            came_at[each.program] = min(each.changed_index, came_at.get(each.program, each.changed_index))
        own = came_at.pop(program)
        return bool(came_at) and 0 < own < JOINED and own >= max(came_at.values())

    def cleared(self) -> None:
        """Note that no member's checksums contradict this node, which may end a dispute or a pending difference."""
        if self._verdicts.is_disputed:
            self._review_dispute()
        self.dispute = ""
        if all(self._has_passed(member.id) for member in self._context.raft.link_peers):
            self.pending_difference = ""

    def _review_dispute(self) -> None:
        """End a recorded dispute once a majority has agreed with this node in a new comparison.

        It is not enough that no checksums differ, because a member forgets its comparisons at a restart. Restarting one
        side would then end the dispute while the states still differ.
        """
        raft, view = self._context.raft, self.state_view
        if self.dispute:
            self.state_view, self.recheck_index = None, self._progress.applied_index
        elif view is not None and has_quorum(
            raft.configuration, lambda id: id == raft.id or self._reports.has_view(id, view)
        ):
            self._verdicts.end_dispute()

    def _has_passed(self, peer: NodeId) -> bool:
        """Whether a member has reported a comparison at or after the log entry at which checksums differed."""
        report = self._reports.latest.get(peer)
        return report is not None and any(view.index >= self._reports.disputed_index for view in report.views)
