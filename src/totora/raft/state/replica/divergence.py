"""`Auditor`: judges the state of this node by its comparisons and the reports of the members (docs/design/divergence.md).

It says what the node may do (`rights`), and why it needs another state (`need`). It replaces nothing; `repair` does that.

another program may have replayed commands -> calls wait until the state is compared
a replay contradicts a checksum entry -> it needs another state -> there is none: a changed program stops, others report it
only strict checksums differ after a replay -> it needs another state -> there is none: continue,
    but a changed program stops if the state allows no checkpoints, because then nothing else protects it
other differences -> the members exchange reports (`verdict`) -> a minority is quarantined until it is repaired
a state that allows no checkpoints cannot be repaired: its quarantine ends if all its checksums are the leader's after a restart
no majority agrees -> each member keeps its state, also across restarts, until an operator chooses one
each difference is remembered until an operator repairs the node or acknowledges it, also if the node has repaired itself
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from msgspec.structs import replace

from ....errors import ConfigurationError, RaftError, RepairFailed, ReplayMismatch
from ....types import LogIndex, NodeId, RepairStatus
from ...core.messages import Halt, Message, Provenance, StateReport, StateView
from ...core.quorum import has_quorum
from ...core.rules import Rule
from ...session.differences import CHOOSE_A_STATE, NO_MAJORITY, describe_unacknowledged
from ...storage.audit import Found
from ...storage.checkpoints import JOINED
from ..apply.checksum_entries import ChecksumEntry
from ..fingerprint.program import LIBRARY_ONLY
from .accepted import AcceptedReplay
from .audit_keeper import AuditKeeper
from .checkpoints import Checkpoints
from .comparing import Comparer, Finding
from .context import Context
from .opening import Opened
from .provenance import ProvenanceKeeper
from .repair import NOT_RESTORED, Need, Repair, Rounds
from .replaced import ReplacedStates
from .reports import Reports
from .rights import Right, may
from .snapshot_trial import SnapshotTrial
from .verdict import Claim, confirms_copy, decide

_DISPUTED: Final = "the members have differed, and no comparison has shown since that they agree"


@dataclass(slots=True)
class _Check:
    """Calls wait until the replay up to `index` is confirmed, at most until `deadline_ns`.

    checksums_index: a checksum entry that agrees with it, but was itself written after a replay.
    need: only strict checksums differ, so the state of a member is preferred.
    """

    index: LogIndex
    deadline_ns: int
    checksums_index: LogIndex = 0
    need: Need | None = None


@dataclass(slots=True)
class Mismatch:
    """A replay had another outcome. Calls wait for the state of a member until `deadline_ns`.

    is_reported: that time is over, so the node serves and reports the difference.
    has_witness: the source of its repair has the same state, so the checksum entry was wrong.
    error: the state can never be used, so the node stops with this if it gets no other.
    trial: only the bytes of a custom snapshot differ, so there is no alarm unless this shows another state.
    """

    difference: str
    is_fatal: bool
    deadline_ns: int
    error: ConfigurationError | None = None
    is_reported: bool = False
    is_remembered: bool = False
    trial: SnapshotTrial | None = None
    has_witness: bool = False


class Auditor:
    """The judgement of one node about its state.

    A state that is known to be wrong reaches nobody (`rights`), or it would spread to callers, backups and new members.
    The state of a changed program is not saved while it is in doubt, so that the previous program can
    still start. A program that has gone back is first compared with the checkpoint of the later one (`awaits_skipped`).
    Until then no repair begins that could return to the own state, because that would cancel the comparison.

    Only a majority can quarantine a node, and replays alone make none. All members apply the same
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
        self._reports = Reports(context, checkpoints, send, lambda: self.may("send"))
        replaced = ReplacedStates(checkpoints.files, opened.audit.names)
        self.repair: Repair = Repair(context, checkpoints, self.audit, self._reports, self, replaced)
        is_inherited = self._has_gone_back or checkpoints.mismatch is not None or self._first_index > 0
        self._provenance = ProvenanceKeeper(
            context,
            self.audit,
            self.comparer,
            is_inherited=is_inherited,
            may_be_edited=self._local.is_in_memory and not self._is_unchanged,
        )
        if checkpoints.mismatch is not None:
            # The views of that time are lost, so a new comparison must choose its source.
            self._reports.disputed_index = context.raft.log.last_index
        self._check: _Check | None = None
        self._awaits_trial = False
        """A repair has ended, and calls wait for the outcome of its `SnapshotTrial`."""
        self._mismatch = (
            None
            if checkpoints.mismatch is None
            else Mismatch(checkpoints.mismatch, False, 0, is_reported=True, is_remembered=True)
        )
        self._difference = ""
        """How this node differs from a checksum entry, until the members have judged that."""
        self._dispute = ""
        """How the members differ, if no majority agrees."""
        self._legacy_difference = ""
        """How this node differs from a leader whose release knows no majorities."""
        self._acceptance = AcceptedReplay(context, self.audit, opened.start_index)
        self._accepted_index = self._acceptance.option_index
        """Differences up to this entry are accepted. It is older than this start, whatever the setting says."""
        self._recheck_index: LogIndex = self._progress.restored_index + 1 if checkpoints.is_disputed else 0
        """The states must be compared after this entry, although no call waits for that."""
        self._outvoted_recheck_index: LogIndex = context.raft.log.last_index + 1 if self._is_outvoted else 0
        """The node has started in quarantine, and is still to be compared at a point from this entry on. 0: it is not."""
        self._recheck_index = max(self._recheck_index, self._outvoted_recheck_index)
        self._others_differ = False
        """Whether the members that have outvoted this node offer no state that a repair may take."""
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
            lambda: self.repair.is_running,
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

    @property
    def _first_index(self) -> LogIndex:
        """The first command whose original effect the data lacks. 0: there is none."""
        return 0

    @property
    def _halt(self) -> Halt | None:
        """The record of a leader that this node cannot repeat."""
        return None

    @property
    def _awaits_copy(self) -> bool:
        """Whether the difference is an expected one that a copy will end, so that the node is not quarantined."""
        return False

    def prepare_backup(self) -> bool:
        """Returns whether a backup may have the present state. Otherwise call it again, because a comparison comes first."""
        return True

    # -- what the node may do

    def may(self, right: Right) -> bool:
        return may(right, self._conditions())

    def _conditions(self) -> dict[str, object]:
        is_durable = self.audit.is_durable
        return {
            "unchecked": self._check or self._awaits_trial,
            "unchecked edit": (self._check and self.comparer.is_changed) or self._awaits_trial,
            "gone back": self.awaits_skipped,
            "contradicted": self.is_contradicted,
            "reported": self._mismatch and self._mismatch.is_reported,
            "outvoted": self._is_outvoted,
            "quarantined": self._is_outvoted and is_durable,
            "recording": not is_durable,
            "unusable": self._gate.unusable,
            "halted": self._local.halt_reason and not (self._halt and self._halt.outcome),
            "repairing": self.repair.is_running,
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
    def diverged(self) -> str | None:
        """A sentence about the known difference, for the operator. None: there is none, or it is still being recorded."""
        return self.difference if self._recording_index is None else None

    @property
    def difference(self) -> str | None:
        """A sentence about the known difference. None: there is none."""
        if self._is_outvoted:
            return self._explain_quarantine()
        if self._mismatch is not None and self._mismatch.trial is None:
            choice = (
                f"; it keeps its state, because {NO_MAJORITY} on another" * self.repair.rounds.is_disputed
            )
            return f"the replay of the log differs from what was acknowledged: {self._mismatch.difference}{choice}"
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
    def may_differ(self) -> bool:
        """Whether this state may differ from that of a majority, as far as the node knows."""
        differs = self.difference is not None or bool(self._difference) or self._checkpoints.is_disputed
        return differs or self.is_verifying

    @property
    def is_busy(self) -> bool:
        """Whether somebody waits for `tick`."""
        return self.is_verifying or self.repair.is_pending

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
            self._hold_calls(None if self._check is None else self._check.need)

    def _hold_calls(self, need: Need | None) -> None:
        self._check = _Check(self._progress.replayed_index, self._after(1), need=need)
        self._gate_calls()

    def reached_new_entry(self, index: LogIndex) -> None:
        """This entry is younger than this start, so no replay includes it."""
        self._accepted_index = min(self._accepted_index, index - 1)

    def review_check(self) -> None:
        """Let the calls continue if the replay is confirmed, or if no confirmation can be expected."""
        self.repair.review()
        check, context, reports = self._check, self._context, self._reports
        if check is None:
            return
        if self.repair.is_pending or self.awaits_skipped:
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
            if check.need and not is_replaced:
                cause = "the edited program may have given old commands another effect, and no member supplied a state"
                context.log("warning", "repair_failed", cause=cause)
            self._check = None
            self._gate_calls()

    def contradicted(self, index: LogIndex, difference: str, *, is_fatal: bool) -> None:
        """The replay up to `index` had another outcome than the original execution."""
        if self._mismatch is not None and self._mismatch.trial is not None:
            self._end_trial(self._mismatch, index, difference)
        self._contradict(index, difference, is_fatal=is_fatal)

    def _contradict(
        self, index: LogIndex, difference: str, *, is_fatal: bool, trial: SnapshotTrial | None = None
    ) -> None:
        if self._mismatch is not None or self._is_outvoted:
            return
        if index <= self._accepted_index:
            self._check, self._recheck_index = None, max(self._recheck_index, index)
            self._context.log("warning", "replay_accepted", index=index, why=difference)
            self._gate_calls()
        else:
            timeouts = 2 if is_fatal else 1
            deadline_ns = self._after(timeouts if self._has_members else 0)
            self._await_state(index, Mismatch(difference, is_fatal, deadline_ns, trial=trial))

    def _end_trial(self, mismatch: Mismatch, index: LogIndex, difference: str) -> None:
        """Raise the alarm, because more than the bytes differ, or no member supplies a state to compare with."""
        mismatch.trial, mismatch.difference = None, difference
        self._context.log("error", "diverged", index=index, why=self.diverged)
        if self.repair.is_running:
            self._remember_mismatch(mismatch)

    def _concluded_trial(self, mismatch: Mismatch, index: LogIndex, differs: bool) -> None:
        self._awaits_trial, mismatch.trial = False, None
        if differs:
            why = f"the replay of the log differed from what was acknowledged: {mismatch.difference}"
            self._context.log("error", "diverged", index=index, why=why)
            self._remember_mismatch(mismatch)
        self._gate_calls()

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
        if mismatch.error is None:
            self._provenance.contradicted(is_changed=self._is_changed)
            self.audit.write()
        self._reports.disputed_index = index
        self._reports.forget()
        self.repair.rounds = Rounds()
        if mismatch.trial is None:
            self._context.log("error", "diverged", index=index, why=self.diverged)
        self._review_mismatch(mismatch)
        self._gate_calls()

    def _review_mismatch(self, mismatch: Mismatch) -> None:
        """End the wait of the calls if no member has supplied a state."""
        if mismatch.is_reported or self.repair.is_pending:
            return
        if self.awaits_skipped and not mismatch.is_fatal:
            mismatch.deadline_ns = self._after(1)
        elif self._context.clock.now_ns() >= mismatch.deadline_ns:
            if mismatch.trial is not None:
                self._end_trial(mismatch, self._reports.disputed_index, mismatch.difference)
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
            mismatch.error is None and mismatch.trial is None and not mismatch.is_remembered
        ):  # An entry that cannot be executed is no difference.
            mismatch.is_remembered = True
            program, has_peers = self._context.program, bool(self._context.raft.link_peers)
            # The only node stays ready, because no other one could serve instead.
            is_blamed = has_peers and program != LIBRARY_ONLY and not mismatch.has_witness
            self.audit.remember(
                Found(mismatch.difference, program if is_blamed else None, mismatch.has_witness)
            )

    def _refusal(self, mismatch: Mismatch) -> ReplayMismatch:
        choice = f", and {NO_MAJORITY} on a state that it could take" * self.repair.rounds.is_disputed
        return ReplayMismatch(mismatch.difference + choice, self._context.raft.log.last_index)

    # -- comparisons

    def compare(self, index: LogIndex, entry: ChecksumEntry) -> None:
        """The applier has reached this checksum entry."""
        self._provenance.comparing(entry)
        self.comparer.compare(index, entry)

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
        if finding.difference is None and self.difference is None:
            self._provenance.agreed(finding)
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
        if (judged := self._acceptance.judge(finding)) is not None:
            if judged != "accepted":
                why = f"the entries up to {view.index:,} no longer have the effect that `--accept-replay` has accepted"
                self.contradicted(view.index, why, is_fatal=judged == "edited")
            return
        if entry.point_index:
            self._compared_states(finding)
            view = self._of_states(view, entry.point_index)
        if self._accepted_index < view.index <= self._context.raft.commit_index:
            self._reports.add_view(view if self.may("count") else replace(view, is_replayed=True))
        is_fatal = self._is_refusable(entry)
        if finding.lost_difference is not None and is_fatal and not self._has_replayed_before:
            self.contradicted(view.index, finding.lost_difference, is_fatal=True)
        elif difference is None:
            self._confirmed(finding)
        elif (
            view.is_replayed
            and entry.point_index
            and self._local.is_in_memory
            and not self._local.state.is_canonical
        ):
            self._contradict(view.index, difference, is_fatal=is_fatal, trial=SnapshotTrial(self._context))
        elif view.is_replayed:
            self.contradicted(view.index, difference, is_fatal=is_fatal)
        elif not self._difference and self.diverged is None:
            self._difference, self._reports.disputed_index = difference, view.index
            self.ask_members()
        if self._reports.latest:
            self._decide()

    def _of_states(self, view: StateView, point_index: LogIndex) -> StateView:
        """Add what the other members need to know about a comparison of the states."""
        if self._local.state.is_canonical:
            return replace(view, point_index=point_index)
        if self._local.is_in_memory:
            return replace(view, point_index=point_index, snapshot_checksum=self.comparer.last_checksum)
        return view  # Nothing was compared.

    def _is_refusable(self, entry: ChecksumEntry) -> bool:
        """Whether a replay that contradicts this entry keeps the node from starting. An unchanged program always starts."""
        if self.comparer.is_foreign(entry):
            return not (self._is_unchanged or self._has_own_checksums)
        if not self._has_gone_back:  # Otherwise the checkpoint of the later program decides.
            self._has_own_checksums = True
        return False

    def _confirmed(self, finding: Finding) -> None:
        if finding.may_differ and self._mismatch is None and not self._is_outvoted:
            claim = Claim("unconfirmed", finding.view.index)
            need = Need(claim, was_served=False, kept_index=self._progress.restored_index)
            self._hold_calls((self._check and self._check.need) or need)
        if self._check is None or self._check.need or finding.entry.point_index < self._check.index:
            return
        if finding.entry.is_replayed:
            self._check.checksums_index = finding.view.index
        else:
            self._check = None
            self._gate_calls()

    def report(self) -> StateReport:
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
            provenance=None if self._local.has_catalog else self._describe_provenance(),
        )

    def _describe_provenance(self) -> Provenance:
        point_index = self.comparer.point_index
        is_comparing = self._context.saver.is_busy and point_index > self.last_comparison[0]
        judged_index = point_index if is_comparing else self._progress.applied_index
        return Provenance(self._is_changed, self.audit.copied_from, judged_index, self._halt)

    @property
    def _is_changed(self) -> bool:
        if self._mismatch is not None and self._mismatch.trial is not None:
            return True  # Only a changed program has a trial, and its bytes may differ in each process.
        return self._provenance.is_changed(is_replay=self.comparer.is_replayed or self._mismatch is not None)

    def forget_answers(self) -> None:
        """Begin a poll. The reports that the members have sent so far may be outdated."""
        self._reports.polled.clear()

    def ask_members(self, *, was_repaired: bool = False) -> None:
        report = replace(self.report(), wanted_index=self.repair.wanted_index, was_repaired=was_repaired)
        if self.repair.chosen_halt is not None:
            report = replace(report, chosen_halt=self.repair.chosen_halt, chosen_index=report.wanted_index)
        self._reports.ask_all(report, self.repair.source)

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
        return {self._context.raft.id: self.report(), **{id: reports.polled.get(id) for id in reports.peers}}

    def received(self, peer: NodeId, report: StateReport) -> None:
        if report.was_repaired:
            self.audit.forget(only_disputes=True)
        self._reports.received(peer, report, self.report())
        if report.checkpoint is not None and self._may_fetch(report.checkpoint.last_included_index):
            self.repair.offered(peer, report.checkpoint)
        self._decide()
        self.review_check()

    def _may_fetch(self, index: LogIndex) -> bool:
        trial = None if self._mismatch is None else self._mismatch.trial
        return trial is None or (self.repair.wanted_index > 0 and trial.prepare(index))

    def _decide(self) -> None:
        raft, reports = self._context.raft, self._reports
        if self._is_outvoted or self.is_contradicted:
            return
        all_reports = {raft.id: self.report(), **reports.latest}
        if (index := self._copy_view_index) and confirms_copy(
            raft.id, index, all_reports, raft.configuration
        ):
            self._provenance.confirmed()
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
        elif verdict.kind == "outvoted" and not self._awaits_copy:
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

    @property
    def _copy_view_index(self) -> LogIndex:
        """The entry from which comparisons can confirm that the state, which is a copy, is right. 0: there is none yet."""
        if self.audit.copied_from is None or self._local.has_catalog:
            return 0
        views = [view for view in self._reports.views.values() if view.index > self._provenance.copied_index]
        if self.comparer.compares_regularly:  # Otherwise the results must do.
            views = [view for view in views if view.point_index]
        return max((view.index for view in views), default=0)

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
            raft.configuration, lambda id: id == raft.id or self._reports.has_view(id, view)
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
        self.audit.write()
        self.review_check()
        self._others_differ = self._is_outvoted and self.repair.choice(Claim("outvoted")).is_disputed
        if self._mismatch is not None:
            self._review_mismatch(self._mismatch)
        differs = self._difference or self._checkpoints.is_disputed or self._halt or self.difference
        if self.is_busy or differs or self.unconfirmed_index or self._copy_view_index:
            self.ask_members()

    # -- repairs

    def need(self) -> Need | None:
        """Why the node should take the state of a member by itself. None: it should not."""
        if self._mismatch is not None:
            return self._need_for(self._mismatch)
        # Each member is asked once, because the state may well be right.
        if self._check is None or self.awaits_skipped or self.repair.rounds.failed:
            return None
        return self._check.need

    def _need_for(self, mismatch: Mismatch) -> Need | None:
        if self.repair.restore_has_failed or (self.awaits_skipped and not mismatch.is_fatal):
            return None
        # No declaration lets a program read the state of a later one, although the error of the restore suggests that.
        is_later_state = self._has_gone_back and mismatch.error is None
        # Then the node itself knows that its state is wrong. The audit file has only the sentence.
        is_unusable = mismatch.error is not None or NOT_RESTORED in mismatch.difference
        return Need(
            Claim(
                "unconfirmed" if is_unusable else "contradicted",
                self._reports.disputed_index,
                self._first_index,
            ),
            was_served=mismatch.is_reported,
            needs_copy=mismatch.is_reported or not (mismatch.error or self._checkpoints.awaits_removal),
            may_stop=mismatch.is_fatal and not mismatch.is_reported,
            refusal=self._refusal(mismatch) if is_later_state else None,
        )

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
        claim = Claim("outvoted", self._context.raft.commit_index)
        self.repair.request(
            source, claim if source is not None or self._is_outvoted else self._own_claim(), resolve
        )

    def _own_claim(self) -> Claim:
        """Why a node that is not quarantined may be repaired without a named source. Raises RepairFailed."""
        raise RepairFailed("it does not differ from a majority: name the member whose state it should take")

    def installing(self, index: LogIndex) -> None:
        """A snapshot of the leader replaces the state."""
        if not self._local.has_catalog:
            self._provenance.copied(self._context.raft.leader_id, index)
            self.audit.write()

    def repairing(self, *, has_witness: bool) -> None:
        """An automatic repair begins."""
        if self._mismatch is not None:
            self._mismatch.has_witness = has_witness
            self._remember_mismatch(self._mismatch)

    def repaired(self, outcome: RepairStatus | RaftError, *, is_requested: bool) -> None:
        """A repair has ended."""
        if isinstance(outcome, RaftError):
            self._context.log("warning", "repair_failed", cause=str(outcome))
            if (mismatch := self._mismatch) is not None and mismatch.error is not None:
                mismatch.error = ConfigurationError(
                    f"{outcome}: start this node again when a member runs. It needs the state of a member, "
                    f"because {mismatch.difference}"
                )
        else:
            if (mismatch := self._mismatch) is not None and mismatch.trial is not None and not is_requested:
                self._awaits_trial = True
                mismatch.trial.conclude(
                    partial(self._concluded_trial, mismatch, self._reports.disputed_index)
                )
            has_witness = self._mismatch is not None and self._mismatch.has_witness
            self._provenance.copied(outcome.source, outcome.index, is_unexplained=has_witness)
            self._reset()
            if is_requested:
                self.audit.forget(only_disputes=False)
                self.ask_members(was_repaired=True)

    def _reset(self) -> None:
        self._check = self._mismatch = self._recording_index = self._state_view = None
        self._recheck_index = self._outvoted_recheck_index = 0
        self._difference = self._dispute = self._legacy_difference = ""
        self._reports.views.clear()
        self.comparer.reset()
        self._gate_calls()
        self.ask_members()
        self.audit.repaired()
