"""`BackupCheck`: compares the data of a stored machine with that of the members, before a backup copies it.

    a new comparison point -> the members report what they have found there -> the node saves its data

The same entries keep equal data equal, so the copy may be later than the point, and no command waits.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from ...raft.core.messages import StateReport
from ...raft.node.requests.backups import BackupState
from ...raft.wire.client import NOT_COMPARED, Agreement
from ...types import LogIndex, NodeId
from ..replica.full_comparison import STEP_NS
from ..replica.repairing.verdict import halt_of, has_explaining_change
lazy from ..replica.replica import Replica

PAUSES_NS: Final = (1_000_000_000, 2_000_000_000, 4_000_000_000, 8_000_000_000)
"""How long a backup waits for the members after each attempt to compare their data.

It tries several times, because a busy member skips a comparison. The waits grow, because a new comparison displaces the
one that a slow member is still computing.
"""


class BackupCheck:
    """Compares this node's data with that of the members for one backup.

    agreement: the outcome, or None while the comparison is running.
    """

    def __init__(self, replica: Replica, on_progress: Callable[[], None]) -> None:
        self._replica, self._context, self._auditor = replica, replica.context, replica.auditor
        self._on_progress = on_progress
        self._old_reports: dict[NodeId, StateReport] = {}
        self._first_index: LogIndex = 0
        self._restored_index: LogIndex = 0
        self._pauses = list(PAUSES_NS)
        self._pause_ns = self._until_ns = self._saved_index = self._step_count = 0
        self.agreement: Agreement | None = None
        self._warning = ""

    @property
    def is_halted(self) -> bool:
        return self._context.local.halt_reason is not None

    @property
    def index(self) -> LogIndex:
        """The last entry that the backup needs.

        If this node has stopped at an entry that it cannot apply, the backup ends before that entry, because a restored
        node would stop there too.
        """
        return self._context.progress.applied_index if self.is_halted else self._first_index

    @property
    def is_outdated(self) -> bool:
        """Whether the data was replaced, or found to differ from a majority, since it was compared for this backup."""
        is_outvoted = self.agreement != Agreement.OUTVOTED and not self._auditor.may("send")
        return is_outvoted or self._context.progress.restored_index != self._restored_index

    def describe(self, state: BackupState) -> BackupState:
        assert self.agreement is not None, "the comparison has ended"
        warning = ". ".join(filter(None, (self._warning, state.warning)))
        return state._replace(warning=warning, agreement=min(self.agreement, state.agreement))

    def _explain(self) -> str:
        id = self._context.raft.id
        if self.agreement == Agreement.EQUAL:
            return ""
        if self.agreement == Agreement.OUTVOTED:
            if (difference := self._auditor.difference) is None:
                return str(self._auditor.why_unverified)
            return f"the data of node {id} is probably wrong: {difference}"
        if self.is_halted:
            return f"node {id} has halted, so it lacks the writes after entry {self.index:,}. {NOT_COMPARED}"
        if self.agreement == Agreement.DIFFERENT:
            return f"the data of node {id} differs from that of each member that was compared"
        return f"no second member could compare its data with node {id}. {NOT_COMPARED}"

    def run(self, done: Callable[[], None]) -> None:
        """Begin the comparison, and call `done` at its end. Call this once the commit index is confirmed."""
        self._first_index = self._context.raft.commit_index
        self._restored_index = self._context.progress.restored_index
        self._old_reports = self._auditor.reports.latest
        self._step(done)

    def _step(self, done: Callable[[], None]) -> None:
        context, now = self._context, self._context.clock.now_ns()
        # Extend the deadline while this node makes progress in reading its data or in finishing a snapshot, because
        # either can take long.
        saved_index = self._replica.checkpoints.index
        if context.saver.step_count != self._step_count and saved_index == self._saved_index:
            self._step_count = context.saver.step_count
            self._until_ns = now + max(self._pause_ns, self._auditor.comparer.duration_ns)
        self.agreement = self._judge(is_last=now >= self._until_ns and not self._pauses)
        if self.agreement is not None:
            self._warning = self._explain()
            done()
            return
        if not self._pause_ns or now >= self._until_ns:
            self._pause_ns, self._saved_index = self._pauses.pop(0), saved_index
            self._until_ns = now + self._pause_ns
            if not self.is_halted:
                self._auditor.compare_after(context.raft.commit_index + 1)
                self._replica.writer.request_point(context.raft.commit_index + 1)
        self._auditor.ask_members()
        self._on_progress()
        context.clock.call_at(now + STEP_NS, partial(context.guard, self._step, done))

    def _judge(self, *, is_last: bool) -> Agreement | None:
        if not self._auditor.may("send"):
            return Agreement.OUTVOTED
        reports, own = self._auditor.reports, self._auditor.report()
        found = {self._compare(own, peer) for peer in reports.peers}
        if Agreement.EQUAL in found:
            return Agreement.EQUAL
        if Agreement.HALTED in found:
            return Agreement.HALTED
        if None in found and not is_last:
            return None
        if Agreement.DIFFERENT in found:
            return Agreement.DIFFERENT
        return Agreement.HALTED if self.is_halted else Agreement.UNCOMPARED

    def _compare(self, own: StateReport, peer: NodeId) -> Agreement | None:
        """Return how the data of `peer` compares with this node's, or None if it has sent no new checksums yet."""
        reports = self._auditor.reports
        report = reports.latest.get(peer)
        if report is None or report is self._old_reports.get(peer):
            return None
        # A report without `data` comes from a member whose state is in memory, so it has no such data to compare.
        if report.is_quarantined or report.data is None:
            return Agreement.UNCOMPARED
        if report.is_waiting or own.is_waiting:
            return Agreement.UNCOMPARED  # A waiting node does not reach the comparison.
        if self.is_halted:
            return Agreement.HALTED if halt_of(report) == halt_of(own) is not None else Agreement.DIFFERENT
        if halt_of(report) is not None:
            # The peer has stopped at an entry that it cannot apply. If its SQLite or program has changed, that may be
            # the cause, so it proves no difference in the data.
            return Agreement.UNCOMPARED if has_explaining_change(report) else Agreement.DIFFERENT
        for view in reversed(own.views):
            if view.point_index > self._first_index and (theirs := reports.view_of(peer, view.index)):
                if theirs.checksum == view.checksum:
                    return Agreement.EQUAL
                return Agreement.UNCOMPARED if theirs.is_replayed > view.is_replayed else Agreement.DIFFERENT
        return None
