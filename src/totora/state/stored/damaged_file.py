"""`DamagedFile`: lets a node refuse calls after a failed check of its file, while another voter can serve them."""

from collections import deque
from typing import Final

from ...types import LogIndex, NodeId
from ..replica.context import Context
from ..replica.judging.rights import Condition
from .auditor import StoredAuditor
from .local import LocalStored

LAG_TICKS_MAX: Final = 10
"""For how many ticks a voter may lag behind this node, and still take over its calls."""


class DamagedFile:
    """Decides whether a node whose file has failed its check is *unusable*. It then also hands over the leadership.

    A node leaves its calls only to a voter whose own file has not failed. So after a false alarm at all nodes, all of
    them serve.
    """

    def __init__(self, context: Context, local: LocalStored, auditor: StoredAuditor) -> None:
        self._context, self._local, self._auditor = context, local, auditor
        self._asked: Final = deque[LogIndex](maxlen=LAG_TICKS_MAX)
        """The applied index at each of the last ticks at which this node has asked for the members' reports."""
        self._damage: str | None = None
        """Why the node refuses calls, or None if it does not."""
        auditor.rights.define(Condition.DAMAGED, lambda: self._damage)

    def start(self) -> None:
        """Refuse calls after a restart with a failed file, until the other voters have reported."""
        data = self._local.data
        # The auditor is about to forget the failure if the file has been built again.
        is_same_file = data.opened_index > 0 and not data.was_restored
        self._set_refusal(is_same_file and bool(self._context.raft.state.other_voters))

    def tick(self) -> None:
        if self._auditor.audit.failed_check is None:
            self._asked.clear()
            self._set_refusal(False)
            return
        # The first tick only asks. Nodes that fail at the same time thus learn of each other before they decide.
        if self._asked:
            self._set_refusal(self._may_leave_calls())
        self._asked.append(self._context.progress.applied_index)
        self._auditor.ask_members()

    def _may_leave_calls(self) -> bool:
        state = self._context.raft.state
        if linked := state.linked.intersection(state.other_voters):
            return any(map(self._can_serve, linked))
        # This node is cut off, so it could answer only stale reads, and the others may well serve.
        return bool(state.other_voters)

    def _can_serve(self, voter: NodeId) -> bool:
        is_refusing = self._damage is not None
        if voter in self._context.raft.state.unusable:
            return False
        if (report := self._auditor.reports.latest.get(voter)) is None:
            return is_refusing
        if report.is_quarantined or (report.data and report.data.check and report.data.check.is_damaged):
            return False
        # A voter that is rebuilding its file would let calls wait. A later lag does not bring the damaged file back.
        return is_refusing or report.applied_index >= self._asked[0]

    def _set_refusal(self, may_refuse: bool) -> None:
        failure = self._auditor.audit.failed_check if may_refuse else None
        damage = failure and f"node {self._context.raft.id} has data that failed its check: {failure}"
        if damage != self._damage:
            self._damage = damage
            self._context.applier.review_release()
