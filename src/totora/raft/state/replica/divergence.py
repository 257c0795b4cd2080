"""`Auditor`: what follows if the state of this node may differ from the acknowledged one (docs/design/divergence.md).

another program may have replayed commands -> calls wait until the state is compared
a replay contradicts a checksum entry -> take the state of a member -> there is none: a changed program stops, others report it
only strict checksums differ after a replay -> take the state of a member -> there is none: continue,
    but a changed program stops if the state allows no checkpoints, because then nothing else protects it
other differences -> the members exchange reports (`verdict`) -> a minority is quarantined until it is repaired
a state that allows no checkpoints cannot be repaired: its quarantine ends if all its checksums are the leader's after a restart
no majority agrees -> each member keeps its state, also across restarts, until an operator chooses one
each difference is remembered until an operator repairs the node or acknowledges it, also if the node has repaired itself
"""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from ....errors import ConfigurationError, RaftError, RepairFailed, ReplayMismatch
from ....types import LogIndex, NodeId, RepairStatus
from ...core.messages import Message, StateReport, StateView
from ...core.quorum import has_quorum
from ...core.rules import Rule
from ...session.differences import CHOOSE_A_STATE, NO_MAJORITY, describe_unacknowledged
from ...storage.audit import Found
from ...storage.checkpoints import JOINED
from ..apply.checksum_entries import ChecksumEntry
from ..fingerprint.program import LIBRARY_ONLY
from .audit_keeper import AuditKeeper
from .checkpoints import Checkpoints
from .comparing import Comparer, Finding
from .context import Context
from .opening import Opened
from .repair import Repair
from .reports import Reports
from .rights import Right, may
from .verdict import decide

RETRY_NS: Final = 60_000_000_000
"""The time after a failed repair until the node tries again by itself."""

COMPARE_NS: Final = 60_000_000_000
"""The longest time that a repair waits for a comparison of the other members. Then their known differences decide."""

_DISPUTED: Final = "the members have differed, and no comparison has shown since that they agree"


@dataclass(slots=True)
class _Doubt:
    """Only strict checksums differ after a replay, so the state of a member is preferred.

    restored_index: the replay began after this entry. asked: the members that were asked. Each is asked once.
    """

    restored_index: LogIndex
    asked: list[NodeId] = field(default_factory=list[NodeId])


@dataclass(slots=True)
class _Check:
    """Calls wait until the replay up to `index` is confirmed, at most until `deadline_ns`.

    checksums_index: a checksum entry that agrees with it, but was itself written after a replay.
    """

    index: LogIndex
    deadline_ns: int
    checksums_index: LogIndex = 0
    doubt: _Doubt | None = None


@dataclass(slots=True)
class Mismatch:
    """A replay had another outcome. Calls wait for the state of a member until `deadline_ns`.

    is_reported: that time is over, so the node serves and reports the difference.
    error: the state can never be used, so the node stops with this if it gets no other.
    asked: the members that were asked for their state. While calls wait, each other one is asked without a pause.
    """

    difference: str
    is_fatal: bool
    deadline_ns: int
    error: ConfigurationError | None = None
    is_reported: bool = False
    asked: list[NodeId] = field(default_factory=list[NodeId])
    is_remembered: bool = False


@dataclass(slots=True)
class _Request:
    """An operator waits for a repair. A source must be found before `deadline_ns`.

    index: without a source, the members are compared after this entry first, at most until `compared_ns`.
    """

    source: NodeId | None
    index: LogIndex
    compared_ns: int
    deadline_ns: int
    resolve: Callable[[RepairStatus | RaftError], None]


class Auditor:
    """The judgement of one node about its state.

    A state that is known to be wrong reaches nobody (`rights`), or it would spread to callers, backups and new members.
    The state of a changed program is not saved while it is in doubt, so that the previous program can
    still start. A program that has gone back is first compared with the checkpoint of the later one (`awaits_skipped`).
    Until then no repair begins that could return to the own state, because that would cancel the comparison.

    Only a majority can quarantine a node, and a view that results from a replay has no vote. All members apply the same
    function to the same reports (`verdict`). If each node trusted the leader's checksum entry instead, one wrong leader would put
    all correct nodes out of service.

    audit: makes its judgement durable.
    """

    def __init__(
        self,
        context: Context,
        checkpoints: Checkpoints,
        opened: Opened,
        send: Callable[[NodeId, Message], object],
    ) -> None:
        self._context = context
        self._gate, self._local, self._progress = context.gate, context.local, context.progress
        self._checkpoints = checkpoints
        self.audit = AuditKeeper(context, checkpoints, opened, self._announce)
        self._recording_index: LogIndex | None = None
        """The entry at which the node was outvoted, until the first attempt to record that has ended."""
        origin = opened.origin
        last_program = None if origin.label is None else origin.label.program
        self._has_gone_back = origin.skipped is not None
        """A later program has saved a state since this one ran, so this one counts as changed."""
        self._is_unchanged = context.program in (last_program, LIBRARY_ONLY) and not self._has_gone_back
        is_changed = last_program is not None and not self._is_unchanged
        self.last_comparison: tuple[LogIndex, LogIndex] = 0, 0
        """The last comparison point at which the states were compared, and the entry with the leader's checksums."""
        self.awaits_skipped = self._has_gone_back
        """Whether the replay is still to be compared with the checkpoint of that program."""
        self.comparer = self._new_comparer(is_changed=is_changed)
        self.repair = Repair(context, checkpoints, self.audit, self._repaired)
        self._reports = Reports(context, checkpoints, self.repair, send, lambda: not self.may("send"))
        self._check: _Check | None = None
        self._mismatch = (
            None
            if checkpoints.mismatch is None
            else Mismatch(checkpoints.mismatch, False, 0, is_reported=True, is_remembered=True)
        )
        self._request: _Request | None = None
        self._difference = ""
        """How this node differs from a checksum entry, until the members have judged that."""
        self._dispute = ""
        """How the members differ, if no majority agrees."""
        self._legacy_difference = ""
        """How this node differs from a leader whose release knows no majorities."""
        self._retry_ns = 0
        """No automatic repair is repeated before this time."""
        self._accepted_index = context.settings.accept_replay
        """Differences up to this entry are accepted. It is older than this start, whatever the setting says."""
        self._recheck_index: LogIndex = self._progress.restored_index + 1 if checkpoints.is_disputed else 0
        """The states must be compared after this entry, although no call waits for that."""
        self._outvoted_recheck_index: LogIndex = context.raft.log.last_index + 1 if self._is_outvoted else 0
        """The node has started in quarantine, and is still to be compared at a point from this entry on. 0: it is not."""
        self._recheck_index = max(self._recheck_index, self._outvoted_recheck_index)
        self._leader_has_loss = False
        """Whether the leader's state allowed no checkpoints at the last comparison."""
        self._state_view: StateView | None = None
        """Of the last comparison of the states."""
        self._has_own_checksums = False
        """This program ran before the one that it may contradict. It must be possible to go back to it."""
        self.before_catalog_index: LogIndex = 0
        """The last checksum entry that is older than this start, and that the copy for the first catalog may follow."""
        self.wrote_last_checksums = False
        """Whether the last checksum entry in the log at the start is of this program."""
        self._gate_calls()

    def _new_comparer(self, *, is_changed: bool) -> Comparer:
        return Comparer(
            self._context,
            self._checkpoints,
            self._found,
            lambda: self.repair.source is not None,
            is_changed=is_changed,
        )

    # -- for data that outlasts a start (`stored.auditor`)

    def resume_refusal(self) -> bool:
        """Returns whether the state still has a replay for which the last start was refused."""
        return False

    def restored(self) -> None:
        """The node has started, or its state was replaced."""

    @property
    def awaits_members(self) -> bool:
        """Whether the replay does not begin before other members run."""
        return False

    def prepare_backup(self) -> bool:
        """Returns whether a backup may have the present state. Otherwise call it again, because a comparison comes first."""
        return True

    def _best_source(self, without: Container[NodeId] = ()) -> NodeId | None:
        """The member whose state should replace a replay."""
        return self._reports.best_source(without)

    # -- what the node may do

    def may(self, right: Right) -> bool:
        return may(right, self._conditions())

    def _conditions(self) -> dict[str, object]:
        is_durable = self.audit.is_durable
        return {
            "unchecked": self._check,
            "unchecked edit": self._check and self.comparer.is_changed,
            "gone back": self.awaits_skipped,
            "contradicted": self.is_contradicted,
            "reported": self._mismatch and self._mismatch.is_reported,
            "outvoted": self._is_outvoted,
            "quarantined": self._is_outvoted and is_durable,
            "recording": not is_durable,
            "unusable": self._gate.unusable,
            "repairing": self.repair.source is not None,
            "without checkpoints": not self._has_checkpoints or self._checkpoints.awaits_removal,
        }

    @property
    def _is_outvoted(self) -> bool:
        return self._checkpoints.quarantine is not None

    @property
    def quarantine(self) -> str | None:
        """Why the node answers no calls. None: it does, or they wait because a restart would still forget the quarantine."""
        return self._explain_quarantine() if self._is_outvoted and self.audit.is_durable else None

    def _explain_quarantine(self) -> str:
        id = self._context.raft.id
        remedy = f"run `totora repair --id {id}`"
        if len(self._context.raft.configuration.members) == 1:  # As after a recovery.
            remedy = "move its *.checkpoint files and AUDIT elsewhere while it is stopped, because it is the only member"
        elif not (self._local.is_in_memory or self._local.takes_snapshots):
            remedy = "restart it without the data of its machine, which the log builds again"
        elif self._leader_has_loss or not self._has_checkpoints or self._checkpoints.awaits_removal:
            remedy = "restart it; if the difference remains, replace it by a new node"
        elif self._others_differ:
            remedy = "choose a state, because the other members differ too"
        return f"node {id} differs from a majority: {self._checkpoints.quarantine}: remove the cause, and {remedy}"

    @property
    def _others_differ(self) -> bool:
        reports = self._reports
        return bool(reports.in_service) and not reports.majority(None)

    @property
    def diverged(self) -> str | None:
        """A sentence about the known difference, for the operator. None: there is none, or it is still being recorded."""
        return self.difference if self._recording_index is None else None

    @property
    def difference(self) -> str | None:
        """A sentence about the known difference. None: there is none."""
        if self._is_outvoted:
            return self._explain_quarantine()
        if self._mismatch is not None:
            return f"the replay of the log differs from what was acknowledged: {self._mismatch.difference}"
        if self._dispute:
            return f"the members differ, and {NO_MAJORITY}: {self._dispute}"
        return (
            f"this node differs from a leader: {self._legacy_difference}" if self._legacy_difference else None
        )

    @property
    def code_disagrees(self) -> bool:
        """Whether this program is the likely cause of a present difference, or of one that no operator has seen."""
        is_recorded = any(each.program == self._context.program for each in self.audit.found)
        return is_recorded or (bool(self._dispute) and self._has_newest_program)

    def acknowledge(self, resolve: Callable[[tuple[str, ...] | RaftError], None]) -> None:
        """Forget the recorded differences, unless that would make the node ready while its program still causes one."""
        is_present = self._dispute or self._mismatch or self._checkpoints.is_disputed
        if is_present and self.code_disagrees and not self._is_outvoted:
            found = self.difference or _DISPUTED
            resolve(ConfigurationError(f"the difference still exists ({found}): {CHOOSE_A_STATE}"))
        else:
            self.audit.acknowledge(resolve)

    @property
    def is_contradicted(self) -> bool:
        """Whether the node waits for the state of a member, because its replay had another outcome."""
        return self._mismatch is not None and not self._mismatch.is_reported

    @property
    def is_verifying(self) -> bool:
        """Whether calls wait."""
        return not self.may("answer")

    @property
    def is_in_doubt(self) -> bool:
        """Whether this state may differ from that of a majority, as far as the node knows."""
        differs = self.difference is not None or bool(self._difference) or self._checkpoints.is_disputed
        return differs or self.is_verifying

    @property
    def is_busy(self) -> bool:
        """Whether somebody waits for `tick`."""
        return self.is_verifying or self._request is not None or self.repair.source is not None

    @property
    def unconfirmed_index(self) -> LogIndex:
        """The entry after which this node needs a comparison point. 0: it needs none."""
        if self._check is not None:
            return self._check.index
        if self._mismatch is not None and self.repair.restore_has_failed:
            return self._progress.restored_index + 1
        is_due = self._local.takes_snapshots and self._recheck_index > self.comparer.point_index
        return self._recheck_index if is_due else 0

    @property
    def _doubt(self) -> _Doubt | None:
        return None if self._check is None else self._check.doubt

    @property
    def _has_checkpoints(self) -> bool:
        return self._local.takes_snapshots and self._context.saver.loss is None

    @property
    def _has_members(self) -> bool:
        """Whether there are members whose state this node could take."""
        return self._local.takes_snapshots and bool(self._context.raft.link_peers)

    @property
    def _has_replayed_before(self) -> bool:
        """Whether this program has run on this log without the checkpoint of another member, so it is unchanged."""
        may_have_taken = self._has_checkpoints and bool(self._context.raft.link_peers)
        return self.wrote_last_checksums and not (may_have_taken or self._has_gone_back)

    def _gate_calls(self) -> None:
        self._gate.restrict(refusal=self.quarantine, is_held=self.is_verifying)

    def _after(self, election_timeouts: int) -> int:
        return self._context.clock.now_ns() + election_timeouts * self._context.settings.election_max_ns

    # -- replays

    def replaying(self) -> None:
        """The applier begins a batch of commands that are older than this start."""
        if self._mismatch is not None:
            # A node that joins may not know the present members yet.
            self._mismatch.deadline_ns = max(self._mismatch.deadline_ns, self._after(1))
        elif self._checkpoints.is_disputed:
            # The state differed from the checksums before, so they cannot judge a replay. The node keeps its state and its vote.
            self._progress.replayed_index = 0
        elif not self._is_unchanged and self._local.takes_snapshots and not self._is_outvoted:
            self._hold_calls(self._doubt)

    def _hold_calls(self, doubt: _Doubt | None) -> None:
        self._check = _Check(self._progress.replayed_index, self._after(1), doubt=doubt)
        self._gate_calls()

    def reached_new_entry(self, index: LogIndex) -> None:
        """This entry is younger than this start, so no replay includes it."""
        self._accepted_index = min(self._accepted_index, index - 1)

    def review_check(self) -> None:
        """Let the calls continue if the replay is confirmed, or if no confirmation can be expected."""
        check, context, reports = self._check, self._context, self._reports
        if check is None:
            return
        if check.doubt is not None and self.repair.source is None and not self.awaits_skipped:
            self._ask_next(check.doubt)
        if self.repair.source is not None or self.awaits_skipped:
            check.deadline_ns = self._after(1)
            return
        raft = context.raft
        if raft.leader_id is None or (context.saver.is_busy and self.comparer.is_changed):
            check.deadline_ns = self._after(1)
        if raft.leader_id is None or self._local.time.term < raft.current_term:
            return  # The log may have more checksum entries.
        is_impossible = not raft.link_peers or raft.log.summary.rules < Rule.MARKS
        is_shared = check.checksums_index > 0 and all(
            reports.view_of(peer, check.checksums_index) for peer in reports.peers
        )
        is_replaced = not self._progress.replayed_index
        if is_impossible or is_shared or is_replaced or context.clock.now_ns() >= check.deadline_ns:
            if check.doubt and not is_replaced:
                cause = "the edited program may have given old commands another effect, and no member supplied a state"
                context.log("warning", "repair_failed", cause=cause)
            self._check = None
            self._gate_calls()

    def _ask_next(self, doubt: _Doubt) -> None:
        if (source := self._reports.best_source(without=doubt.asked)) is not None:
            doubt.asked.append(source)
            self.repair.start(source, was_served=False, may_be_right=True, kept_index=doubt.restored_index)

    def contradicted(self, index: LogIndex, difference: str, *, is_fatal: bool) -> None:
        """The replay up to `index` had another outcome than the original execution."""
        if self._mismatch is not None or self._is_outvoted:
            return
        if index <= self._accepted_index:
            self._check, self._recheck_index = None, max(self._recheck_index, index)
            self._context.log("warning", "replay_accepted", index=index, why=difference)
            self._gate_calls()
        else:
            timeouts = 2 if is_fatal else 1
            deadline_ns = self._after(timeouts if self._has_members else 0)
            self._await_state(index, Mismatch(difference, is_fatal, deadline_ns))

    def compared_skipped(self, index: LogIndex, difference: str | None) -> None:
        """The replay was compared with the checkpoint of a later program. difference: None: they agree."""
        self.awaits_skipped = False
        if difference is not None:
            if self._mismatch is not None and not self._mismatch.is_fatal and index > self._accepted_index:
                self._mismatch = None  # That one would only be reported.
            self.contradicted(index, difference, is_fatal=True)
        self._gate_calls()

    def cannot_execute(self, index: LogIndex, error: ConfigurationError) -> None:
        """A replay cannot pass this entry. Raises the error if there is no member that may have passed it."""
        if not self._has_members:
            raise error
        if self._mismatch is None or self._mismatch.error is None:
            self._await_state(index, Mismatch(str(error), True, self._after(2), error))

    def _await_state(self, index: LogIndex, mismatch: Mismatch) -> None:
        self._check, self._mismatch = None, mismatch
        self._reports.disputed_index = index
        self._reports.forget()
        self._context.log("error", "diverged", index=index, why=self.diverged)
        self._review_mismatch(mismatch)
        self._gate_calls()

    def _review_mismatch(self, mismatch: Mismatch) -> None:
        now = self._context.clock.now_ns()
        if self.repair.source is not None:
            return
        if self.awaits_skipped and not mismatch.is_fatal:
            mismatch.deadline_ns = self._after(1)
            return
        may_repeat = now >= self._retry_ns and mismatch.error is None
        may_repair = (may_repeat or not mismatch.is_reported) and not self.repair.restore_has_failed
        if may_repair and (source := self._best_source(() if may_repeat else mismatch.asked)) is not None:
            if source not in mismatch.asked:
                mismatch.asked.append(source)
            was_served = mismatch.is_reported
            # No declaration lets a program read the state of a later one, although the error of the restore suggests that.
            refusal = self._refusal(mismatch) if self._has_gone_back and mismatch.error is None else None
            may_stop = mismatch.is_fatal and not was_served
            self._remember_mismatch(mismatch)
            self.repair.start(source, was_served=was_served, may_stop=may_stop, refusal=refusal)
        elif not mismatch.is_reported and now >= mismatch.deadline_ns:
            if mismatch.error is not None:
                self._context.fail(mismatch.error)
            elif mismatch.is_fatal and not self._has_replayed_before:
                self._context.fail(self._refusal(mismatch))
            else:
                mismatch.is_reported, self._checkpoints.mismatch = True, mismatch.difference
                self._remember_mismatch(mismatch)
                self.audit.write()
                self._gate_calls()

    def _remember_mismatch(self, mismatch: Mismatch) -> None:
        """Called when the node goes on. A refusal needs no record, because the operator sees it, and a restart repeats it."""
        if (
            mismatch.error is None and not mismatch.is_remembered
        ):  # An entry that cannot be executed is no difference.
            mismatch.is_remembered = True
            program, has_peers = self._context.program, bool(self._context.raft.link_peers)
            # The only node stays ready, because no other one could serve instead.
            is_blamed = has_peers and program != LIBRARY_ONLY
            self.audit.remember(Found(mismatch.difference, program if is_blamed else None))

    def _refusal(self, mismatch: Mismatch) -> ReplayMismatch:
        return ReplayMismatch(mismatch.difference, self._context.raft.log.last_index)

    # -- comparisons

    def _compared_states(self, finding: Finding) -> None:
        """End the quarantine of a state that no repair can replace, if the restart has corrected it.

        A restart alone proves nothing, because it may begin with a snapshot of the wrong state. Nor do the checksum entries from
        before it, which this node may have written itself. Nor do the ordinary checksums, which omit the inexact
        attributes. The strict ones cover all that a snapshot can bring back.
        """
        self._leader_has_loss = bool(finding.entry.has_loss)
        if 0 < self._outvoted_recheck_index <= finding.entry.point_index:
            self._outvoted_recheck_index = 0
            has_loss = self._leader_has_loss or self.comparer.has_loss
            if finding.is_identical and (has_loss or self._checkpoints.awaits_removal):
                self._checkpoints.quarantine = None
                self._reset()
        self._state_view = finding.view
        self.last_comparison = finding.entry.point_index, finding.view.index

    def _found(self, finding: Finding) -> None:
        entry, view, difference = finding.entry, finding.view, finding.difference
        if finding.is_partial and difference is not None:
            self.audit.remember(Found(difference, is_dispute=True))
            return
        if not entry.program:
            if difference is not None and not self._legacy_difference:
                self._legacy_difference = difference
                self.audit.remember(Found(difference, is_dispute=True))
                self._context.log("error", "diverged", index=view.index, why=self.diverged)
            return
        is_before_catalog = 0 < entry.point_index <= self.before_catalog_index
        if (
            difference is not None
            and is_before_catalog
            and self.comparer.is_foreign(entry)
            and not view.is_replayed
        ):
            # This program may have other initial values, which the copy replaces. So a later comparison decides.
            self.compare_after(view.index)
            self.ask_members()
            return
        if entry.point_index:
            self._compared_states(finding)
        if self._accepted_index < view.index <= self._context.raft.commit_index:
            self._reports.add_view(view if self.may("count") else replace(view, is_replayed=True))
        is_fatal = self._is_refusable(entry)
        if finding.lost_difference is not None and is_fatal and not self._has_replayed_before:
            self.contradicted(view.index, finding.lost_difference, is_fatal=True)
        elif difference is None:
            self._confirmed(finding)
        elif view.is_replayed:
            self.contradicted(view.index, difference, is_fatal=is_fatal)
        elif not self._difference and self.diverged is None:
            self._difference, self._reports.disputed_index = difference, view.index
            self._reports.ask_all(self._report())
        if self._reports.latest:
            self._decide()

    def _is_refusable(self, entry: ChecksumEntry) -> bool:
        """Whether a replay that contradicts this entry keeps the node from starting. An unchanged program always starts."""
        if self.comparer.is_foreign(entry):
            return not (self._is_unchanged or self._has_own_checksums)
        if not self._has_gone_back:  # Otherwise the checkpoint of the later program decides.
            self._has_own_checksums = True
        return False

    def _confirmed(self, finding: Finding) -> None:
        if finding.may_differ and self._mismatch is None and not self._is_outvoted:
            self._hold_calls(self._doubt or _Doubt(self._progress.restored_index))
        if self._check is None or self._check.doubt or finding.entry.point_index < self._check.index:
            return
        if finding.entry.is_replayed:
            self._check.checksums_index = finding.view.index
        else:
            self._check = None
            self._gate_calls()

    def _report(self) -> StateReport:
        views = self._reports.views
        id, found = self._context.raft.id, self.audit.found
        return StateReport(
            views=tuple(views[index] for index in sorted(views)),
            difference=self._difference,
            is_quarantined=self._is_outvoted,
            is_trusted=self.may("vouch"),
            can_supply=self.may("supply"),
            unconfirmed_index=self.unconfirmed_index,
            diverged=self.difference or (_DISPUTED if self._checkpoints.is_disputed else ""),
            unacknowledged=describe_unacknowledged(id, found[0].difference) if found else "",
            applied_index=self._progress.applied_index,
            failed_mark_index=self.comparer.failed_point_index,
            program=self._context.program,
            changed_index=self._checkpoints.changed_index,
        )

    def forget_answers(self) -> None:
        """Begin a poll. The reports that the members have sent so far may be outdated."""
        self._reports.polled.clear()

    def ask_members(self) -> None:
        self._reports.ask_all(self._report())

    def compare_after(self, index: LogIndex) -> None:
        """Have the leader write a comparison point after this entry."""
        self._recheck_index = max(self._recheck_index, index)

    def agrees_with_majority(self, index: LogIndex) -> bool:
        """Whether the reports show that a majority had this node's state at its last comparison point, not before `index`.

        The other members must have compared theirs too, so that each difference is reported before row ranges replace it.
        """
        raft, view = self._context.raft, self._state_view
        if view is None or view.checksum or self.comparer.confirmed_index < index:
            return False
        views = {id: self._reports.view_of(id, view.index) for id in self._reports.latest} | {raft.id: view}
        agreeing = {id for id, each in views.items() if each is not None and not each.checksum}
        is_complete = all(views.get(member.id) for member in raft.configuration.members)
        return is_complete and has_quorum(raft.configuration, agreeing.__contains__)

    def polled(self) -> dict[NodeId, StateReport | None]:
        """The reports of this node and the connected members since `forget_answers`. None: it has not answered."""
        reports = self._reports
        return {self._context.raft.id: self._report(), **{id: reports.polled.get(id) for id in reports.peers}}

    def received(self, peer: NodeId, report: StateReport) -> None:
        if report.was_repaired:
            self.audit.forget(only_disputes=True)
        self._reports.received(peer, report, self._report())
        self._decide()
        self.review_check()

    def _decide(self) -> None:
        raft, reports = self._context.raft, self._reports
        if self._is_outvoted or self.is_contradicted:
            return
        all_reports = {raft.id: self._report(), **reports.latest}
        verdict = decide(raft.id, all_reports, raft.configuration)
        if verdict is None:
            if self._checkpoints.is_disputed:
                self._review_dispute()
            self._dispute = ""
            if all(self._has_passed(member.id) for member in raft.link_peers):
                self._difference = ""
            return
        differences = (report.difference for report in all_reports.values() if report.difference)
        difference = (
            self._mismatch.difference if self._mismatch else next(differences, f"see entry {verdict.index:,}")
        )
        if reports.views[verdict.index].is_replayed and self._mismatch is None and verdict.kind != "disputed":
            self.contradicted(verdict.index, difference, is_fatal=False)
        elif verdict.kind == "outvoted":
            self._checkpoints.quarantine, self._check = difference, None
            self._recording_index = verdict.index
            self.audit.remember(Found(difference))
            self.audit.write()
            if self.audit.is_durable:
                self._announce()
            self._gate_calls()
            self._checkpoints.tick()
        elif verdict.kind == "disputed" and not self._dispute:
            self._dispute, reports.disputed_index = difference, verdict.index
            self._context.clock.call_at(self._after(1), lambda: self._context.guard(self._log_dispute))

    def _announce(self) -> None:
        """An attempt to write the audit file has ended. After a failure the operator is told, but calls still wait."""
        index, self._recording_index = self._recording_index, None
        if index is not None and self._is_outvoted:
            self._context.log("error", "diverged", index=index, why=self.diverged)
        self._gate_calls()

    def _review_dispute(self) -> None:
        """No views differ. That alone settles nothing, because a restart drops the views of a member."""
        raft, view = self._context.raft, self._state_view
        if self._dispute:
            self._state_view, self._recheck_index = None, self._progress.applied_index
        elif view is not None and has_quorum(
            raft.configuration, lambda id: id == raft.id or self._reports.view_of(id, view.index) == view
        ):
            self._checkpoints.is_disputed = False

    def _has_passed(self, peer: NodeId) -> bool:
        """Whether a member has compared the disputed checksum entry, or will not any more."""
        report = self._reports.latest.get(peer)
        return report is not None and any(view.index >= self._reports.disputed_index for view in report.views)

    @property
    def _has_newest_program(self) -> bool:
        """Whether the members run different programs, and that of this node came last, as in a rolling upgrade."""
        program = self._context.program
        came_at = {program: self._checkpoints.changed_index}
        for each in self._reports.in_service.values():
            came_at[each.program] = min(each.changed_index, came_at.get(each.program, each.changed_index))
        own = came_at.pop(program)
        return bool(came_at) and 0 < own < JOINED and own >= max(came_at.values())

    def _log_dispute(self) -> None:
        """Called after a while, because the deciding report usually follows at once."""
        if self._dispute and not self._is_outvoted:
            self._checkpoints.is_disputed |= self._local.takes_snapshots and not self.comparer.is_replayed
            program = self._context.program if self._has_newest_program else None
            self.audit.remember(Found(self._dispute, program, is_dispute=True))
            self.audit.write()
            self._context.log("error", "diverged", index=self._reports.disputed_index, why=self.diverged)

    def tick(self) -> None:
        repair = self.repair
        self.audit.write()
        self.review_check()
        if repair.wanted_index and repair.source is not None and not self._reports.can_supply(repair.source):
            repair.give_up(f"node {repair.source} cannot be reached, or cannot supply its state")
        if self._request is not None and repair.source is None and not self.awaits_skipped:
            self._review_request(self._request)
        if self._mismatch is not None:
            self._review_mismatch(self._mismatch)
        differs = self._mismatch or self._difference or self._dispute or self._checkpoints.is_disputed
        if self.is_busy or self._is_outvoted or differs or self.unconfirmed_index:
            self._reports.ask_all(self._report())

    # -- repairs

    def request_repair(
        self, source: NodeId | None, resolve: Callable[[RepairStatus | RaftError], None]
    ) -> None:
        """Replace the state with that of `source`; None: of a member of the majority. Raises RepairFailed."""
        if not (self._local.is_in_memory or self._local.takes_snapshots):
            raise RepairFailed(
                "its machine has no snapshots: restart the node without the data of its machine"
            )
        if not self._has_checkpoints:
            raise RepairFailed(
                "its state allows no checkpoints: restart the node, which executes the log again"
            )
        if self._request is not None or self.repair.source is not None:
            raise RepairFailed("another repair is in progress")
        if source is None and self._local.unrepeatable is not None:
            source = self._context.raft.leader_id
            if source is None or source in self._context.raft.state.unusable:
                raise RepairFailed("no leader has applied that entry: start a member that can repeat it")
        if source is None and not self._is_outvoted:
            raise RepairFailed(
                "it does not differ from a majority: name the member whose state it should take"
            )
        if source is not None and source not in self._reports.peers:
            raise RepairFailed(f"node {source} is not another member that is connected and runs this release")
        self._reports.forget()
        index, wait_ns = self._context.raft.commit_index, 0
        if source is None and self._reports.peers:
            wait_ns = min(self._checkpoints.interval_ns, COMPARE_NS)
            self.compare_after(index)
        compared_ns = self._context.clock.now_ns() + wait_ns
        self._request = _Request(source, index, compared_ns, self._after(1) + wait_ns, resolve)

    def _review_request(self, request: _Request) -> None:
        """The members may have begun to differ since they outvoted this node. A repair would then decide between them."""
        if request.source is not None:
            self.repair.start(request.source, was_served=True)
            return
        reports, now = self._reports, self._context.clock.now_ns()
        point_index, checksums_index = self.last_comparison
        is_fresh = point_index >= request.index and reports.have_compared(checksums_index)
        majority = reports.majority(checksums_index if is_fresh else None)
        if is_fresh:  # A member may still report a dispute that this comparison ends.
            request.compared_ns = min(request.compared_ns, self._after(1))
        if not (is_fresh and majority) and now < request.compared_ns:
            return
        if (source := reports.best_source(without=reports.latest.keys() - majority)) is not None:
            self.repair.start(source, was_served=True)
        elif not majority and reports.in_service:
            self.repair.give_up(f"the other members differ, and {NO_MAJORITY}: {CHOOSE_A_STATE}")
        elif now >= request.deadline_ns:
            self.repair.give_up("no member of the majority can supply its state")

    def _repaired(self, outcome: RepairStatus | RaftError) -> None:
        if isinstance(outcome, RaftError):
            if self._check is None:
                self._retry_ns = self._context.clock.now_ns() + RETRY_NS
            self._context.log("warning", "repair_failed", cause=str(outcome))
            if (mismatch := self._mismatch) is not None and mismatch.error is not None:
                mismatch.error = ConfigurationError(
                    f"{outcome}: start this node again when a member runs. It needs the state of a member, "
                    f"because {mismatch.difference}"
                )
        else:
            self._reset()
            if self._request is not None:
                self.audit.forget(only_disputes=False)
                self._reports.ask_all(replace(self._report(), was_repaired=True))
        self.end_request(outcome)

    def _reset(self) -> None:
        self._check = self._mismatch = self._recording_index = self._state_view = None
        self._retry_ns = self._recheck_index = self._outvoted_recheck_index = 0
        self._difference = self._dispute = self._legacy_difference = ""
        self._reports.views.clear()
        self.comparer.reset()
        self._gate_calls()
        self._reports.ask_all(self._report())
        self.audit.repaired()

    def end_request(self, outcome: RepairStatus | RaftError) -> None:
        """Answer the operator who waits for a repair, if there is one."""
        request, self._request = self._request, None
        if request is not None:
            request.resolve(outcome)
