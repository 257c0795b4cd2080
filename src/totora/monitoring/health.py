"""`Readiness`: whether a node has caught up with its cluster."""

import asyncio
from typing import Any, Final

from ..errors import NodeStopped, RaftError
from ..facade.node import Node
from ..raft.session.differences import describe_unacknowledged
from ..reasons import Explanation, Reason
from ..types import LogIndex

POLL_INTERVAL_S: Final = 0.01

ASK_S: Final = 0.5
"""How long a readiness check waits for the leader's commit index. Without an answer, it uses the previous one."""

CUT_OFF_S: Final = 15.0
CUT_OFF_ELECTIONS: Final = 3
"""A node counts as cut off after this many of its longest election timeouts without a leader, but not before
`CUT_OFF_S`.
"""


class Readiness:
    """Checks whether a node has executed everything that the leader had committed when it last answered.

    A node stays ready during an election, or all hosts would drop out at once. After a start, it becomes ready once a leader has
    answered and the node has caught up. It is not ready while it is cut off, while its state is being verified or differs from a
    majority, while it knows that its code disagrees, nor once it knows that it was removed from the cluster.

    ask_s: how long the leader may take to answer.
    """

    def __init__(self, node: Node[Any, Any, Any, Any], ask_s: float = ASK_S) -> None:
        self._node = node
        self._ask_s = ask_s
        self._index: LogIndex | None = None
        """The commit index that a leader has last reported, or None if none has answered since the start."""

    async def check(self) -> str | None:
        """Return a sentence that says why the node is not ready, or None if it is ready."""
        return None if (why := await self.explain()) is None else why.text

    async def explain(self) -> Explanation | None:
        """Ask the leader for its commit index, and return why the node is not ready, or None if it is ready."""
        try:
            self._index = await self._node.read_index(timeout_s=self._ask_s)
        except NodeStopped as error:
            return Explanation(str(error))
        except RaftError as error:
            if self._index is None:
                return Explanation(f"no leader has answered since the start: {error}")
            if (why := self._why_cut_off()) is not None:
                return Explanation(why)
        assert self._index is not None
        # Poll for a moment, because an idle follower executes committed entries a little later than the leader.
        for _ in range(round(ASK_S / POLL_INTERVAL_S)):
            if self._problem() is None:
                return None
            await asyncio.sleep(POLL_INTERVAL_S)
        return self._problem()

    def _why_cut_off(self) -> str | None:
        """Return a sentence if the node has known no leader for much longer than an election takes, and otherwise None.

        Such a node must not count as ready, or a disruption budget of Kubernetes would let a second node stop.
        """
        leaderless_s = self._node._leaderless_s
        if leaderless_s < max(CUT_OFF_S, CUT_OFF_ELECTIONS * self._node._settings.election_max_s):
            return None
        return f"it has known no leader for {leaderless_s:.0f} s: {self._node.status().why}"

    def _problem(self) -> Explanation | None:
        status = self._node.status()
        # A node that is no member gets no more entries, so having reached the last known commit index does not make it
        # ready.
        if status.member is None:
            return Explanation(status.why or "this node is not a member of the cluster")
        if status.unusable:
            return Explanation(status.unusable)
        if status.quarantined or status.verifying:
            if status.diverged:
                return Explanation(status.diverged)
            return Explanation("the state is being compared with that of the other members", Reason.BUSY)
        if status.code_disagrees:
            return Explanation(
                status.diverged or describe_unacknowledged(status.id, status.unacknowledged[-1])
            )
        missing = (self._index or 0) - status.applied_index
        return Explanation(f"{missing:,} entries are not executed yet", Reason.BUSY) if missing > 0 else None
