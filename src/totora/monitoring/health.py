"""`Readiness`: whether a node has caught up with its cluster."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from ..aio.node import Node
from ..errors import NodeStopped, RaftError
from ..session.differences import describe_unacknowledged
from ..types import LogIndex

POLL_INTERVAL_S: Final = 0.01

ASK_S: Final = 0.5
"""How long the leader may take to answer. Without an answer, the previous one counts."""


class Readiness:
    """Whether a node has executed everything that the leader had committed when it last answered.

    A node stays ready during an election, and while it cannot reach the others. After a start, it becomes ready once a leader has
    answered and the node has caught up. It is not ready while its state is being verified, or differs from a majority, nor
    while it knows that its code disagrees, nor once it knows that it was removed from the cluster.

    ask_s: how long the leader may take to answer.
    """

    def __init__(self, node: Node[Any, Any, Any, Any], ask_s: float = ASK_S) -> None:
        self._node = node
        self._ask_s = ask_s
        self._index: LogIndex | None = None
        """The commit index in the last answer."""

    async def check(self) -> str | None:
        """Ask the leader. Returns the reason why the node is not ready; None: it is ready."""
        try:
            self._index = await self._node.read_index(timeout_s=self._ask_s)
        except NodeStopped as error:
            return str(error)
        except RaftError as error:
            if self._index is None:
                return f"no leader has answered since the start: {error}"
        assert self._index is not None
        for _ in range(round(ASK_S / POLL_INTERVAL_S)):  # An idle follower executes entries a little later.
            if self._problem() is None:
                return None
            await asyncio.sleep(POLL_INTERVAL_S)
        return self._problem()

    def _problem(self) -> str | None:
        status = self._node.status()
        if status.member is None:  # It gets no more entries, so the last answer of a leader says nothing.
            return status.why or "this node is not a member of the cluster"
        if status.unusable:
            return status.unusable
        if status.quarantined or status.verifying:
            return status.diverged or "the state is being compared with that of the other members"
        if status.code_disagrees:
            return status.diverged or describe_unacknowledged(status.id, status.unacknowledged[-1])
        missing = (self._index or 0) - status.applied_index
        return f"{missing:,} entries are not executed yet" if missing > 0 else None
