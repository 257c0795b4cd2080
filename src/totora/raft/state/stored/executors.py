"""`Executors`: which members can execute commands that run once, and with which version of their engine.

A newer engine accepts statements that an older one cannot repeat, so a healthy voter with the oldest one leads.
These transfers go only towards older engines. Whatever moves the leadership the other way makes the former leader
unhealthy, and a newer member does not use its priority. So the leadership comes to rest.
"""

from __future__ import annotations

from typing import Final

from ....types import NodeId, Term
from ...core.messages import Blocker, ExecutorReport
from ...core.roles import Leader
from ...core.transfer import successor
from ..replica.node_context import NodeContext
from ..supervision.attempts import CALLS_MAX, ENDS_MAX

REPORTS_NS: Final = 500_000_000
"""Calls wait for an older leader for this time and an election timeout. The first suffices to exchange reports."""


class Executors:
    """The `PeerExecutors` of a node. The thread of the machine may read `failed_calls` and `refused_commands`.

    blocker: the call that blocks this node. failed_calls: the last ones that have blocked other members.
    refused_commands: the members that each of these commands blocks, if it must not block this one too.
    """

    def __init__(self, node: NodeContext, engine_version: int) -> None:
        self._state, self._clock = node.engine.raft.state, node.ports.clock
        self._version = engine_version
        self._wait_ns = REPORTS_NS + node.settings.election_max_ns
        self._reports: dict[NodeId, ExecutorReport] = {}
        self._waited_term: Term = 0
        self._waits_until_ns = 0
        self.blocker: Blocker | None = None
        self.failed_calls: tuple[Blocker, ...] = ()
        self.refused_commands: dict[str, list[NodeId]] = {}

    def report(self, *, is_healthy: bool) -> ExecutorReport:
        return ExecutorReport(self._version, is_healthy, self.blocker)

    def received(self, peer: NodeId, report: ExecutorReport | None) -> None:
        if report is None:
            self._reports.pop(peer, None)
        else:
            self._reports[peer] = report
            if report.blocker is not None and report.blocker not in self.failed_calls:
                self.failed_calls = (*self.failed_calls, report.blocker)[-CALLS_MAX:]
        self.review_blockers()

    def review_blockers(self) -> None:
        """Each call of an endless command would block one more member. One alone may be a coincidence."""
        state = self._state
        blocked: dict[str, list[NodeId]] = {}
        for peer, report in sorted(self._reports.items()):
            if report.blocker is not None and peer in state.linked:
                blocked.setdefault(report.blocker.name, []).append(peer)
        is_last = state.linked.intersection(state.other_voters) <= state.unusable
        self.refused_commands = {
            name: ids for name, ids in blocked.items() if is_last or len(ids) >= ENDS_MAX
        }

    # -- versions of the engine

    def _is_older(self, peer: NodeId) -> bool:
        return peer in self._reports and self._reports[peer].engine_version < self._version

    @property
    def yields(self) -> bool:
        leader_id = self._state.leader_id
        return leader_id is not None and self._is_older(leader_id)

    def peers_to_ask(self) -> list[NodeId]:
        leads = isinstance(self._state.role, Leader)
        linked = sorted(self._state.linked)
        return [peer for peer in linked if peer not in self._reports or (leads and self._is_older(peer))]

    def older_successor(self) -> NodeId | None:
        state, reports = self._state, self._reports
        older = [peer for peer in reports if self._is_older(peer) and reports[peer].is_healthy]
        if not older or not isinstance(leader := state.role, Leader):
            return None
        fit = (peer for peer in older if peer not in state.lagging)
        return successor(state, leader, fit, lambda peer: -reports[peer].engine_version)

    def holds_calls(self) -> bool:
        """Whether this leader should execute nothing, because an older engine may be about to take over.

        It waits only once in a term, so a member that cannot win an election does not keep the cluster from working.
        """
        state = self._state
        if self.older_successor() is None:
            return False
        now_ns = self._clock.now_ns()
        if self._waited_term != state.current_term:
            self._waited_term, self._waits_until_ns = state.current_term, now_ns + self._wait_ns
        return now_ns < self._waits_until_ns
