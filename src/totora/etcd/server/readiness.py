"""`Readiness`: whether this member may answer from its own state, and when its streams must end."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from ...errors import NodeStopped, RaftError
from ...facade.node import Node
from ...http.exchange import Request
from ...types import NodeId, NodeStatus
from ..store import Store
from ..wire.status import Code, EtcdError
from .metadata import requires_leader
from .shared_task import SharedTask

End = Callable[[EtcdError], None]
"""Ends a stream with an error."""

STATUS_AGE_S: Final = 0.1
"""How long the status of the node is reused. Computing it would slow down each request."""

CHECK_S: Final = 0.5
"""The pause between two attempts to catch up, during the start and while there are streams."""

NO_LEADER_S: Final = 3.0
"""The timeout of each attempt to catch up with the leader. An election takes less time."""

BEHIND_S: Final = 9.0
"""How long this member may fail to catch up before it ends all streams."""

_REMOVED: Final = "etcdserver: the member has been permanently removed from the cluster"
_STOPPED: Final = "etcdserver: server stopped"
_DIVERGED: Final = "etcdserver: the state of the member differs from that of the cluster"
_NO_LEADER: Final = "etcdserver: no leader"
_BEHIND: Final = "etcdserver: the member cannot keep up with the cluster"
"""The error that ends the streams of a lagging member.

Go's client continues a watch at another member after any text except `_NO_LEADER`.
"""


def leader_of(status: NodeStatus) -> NodeId | None:
    """Return the leader, unless its connection is lost.

    A learner starts no election, so it never forgets its leader.
    """
    is_lost = any(peer.id == status.leader and not peer.linked for peer in status.peers)
    return None if is_lost else status.leader


class Readiness:
    """Tracks whether this member may answer from its own state, and ends its streams if it cannot keep up.

    A member serves from the time it has caught up once until it is removed, quarantined or stopped. Before that period,
    its store may be empty, and then seems to need no login. After it, the member would never learn of revoked rights.
    """

    def __init__(self, node: Node[Any, Any, Any, Any], store: Store) -> None:
        self._node, self._store = node, store
        self._clock = node.clock
        self._status, self._status_at_s = node.status(), self._now_s()
        self._is_loaded = self._has_served = self._is_stopped = False
        self._streams: dict[End, bool] = {}
        """For each open stream, the function that ends it, and whether its client requires a leader."""
        self.held_bytes = 0
        """The size of the requests of streams that wait until this member has caught up."""
        self._next_read: SharedTask | None = None
        self._task = asyncio.create_task(self._monitor())

    def close(self) -> None:
        """Stop checking."""
        self._task.cancel()

    @property
    def is_serving(self) -> bool:
        """Whether this node has caught up since it became a member, and its state is still valid."""
        self._recent_status()
        return self._is_loaded and not self._is_stopped and not self._node.has_diverged

    @property
    def has_leader(self) -> bool:
        """Whether this member knows a leader."""
        return leader_of(self._recent_status()) is not None

    def require_leader(self) -> None:
        """Check that this member knows a leader, and raise EtcdError if not."""
        if not self.has_leader and leader_of(self._recent_status(0)) is None:
            raise EtcdError(Code.UNAVAILABLE, _NO_LEADER)

    def _refusal(self) -> str | None:
        """Return why this member could not serve even after catching up, or None if it could."""
        status = self._recent_status()
        if self._is_stopped:
            return _STOPPED
        if self._has_served and status.member is None:
            return _REMOVED
        return _DIVERGED if self._node.has_diverged else None

    def _now_s(self) -> float:
        return self._clock.now_ns() / 1e9

    def _recent_status(self, age_s: float = STATUS_AGE_S) -> NodeStatus:
        now_s = self._clock.now_ns() / 1e9
        if now_s - self._status_at_s >= age_s:
            try:
                self._status, self._status_at_s = self._node.status(), now_s
            except NodeStopped:
                self._is_stopped = True
            if self._status.member is None:
                self._is_loaded = False
        return self._status

    async def catch_up(self) -> None:
        """Wait until this member has executed all that is committed. Raises RaftError, or EtcdError if it cannot serve.

        The calls of one event-loop iteration share a read. Thousands of reads would time out behind each other.
        """
        if self._next_read is None:
            self._next_read = SharedTask(self._shared_read())
        await self._next_read.wait()

    async def _shared_read(self) -> None:
        # Later callers need a read of their own, because this one may miss entries that are committed after it begins.
        self._next_read = None
        await self._read(None)

    async def _read(self, timeout_s: float | None) -> None:
        if refusal := self._refusal():
            raise EtcdError(Code.UNAVAILABLE, refusal)
        await self._store.login.using(timeout_s=timeout_s)("")
        if self._recent_status(0).member is None:
            raise EtcdError(Code.UNAVAILABLE, _REMOVED)
        self._is_loaded = self._has_served = True

    # -- streams

    def add_stream(self, end: End, origin: Request) -> None:
        """Call `end` once if the client of a stream should use another member."""
        self._streams[end] = requires_leader(origin)

    def remove_stream(self, end: End) -> None:
        """Forget a stream that has ended. This may be called twice."""
        self._streams.pop(end, None)

    async def _monitor(self) -> None:
        """Make regular linearizable reads while catching up or serving streams, and end the streams if they keep
        failing.

        Such a read fails for each reason to lag: no majority, a stalled disk, or a slow state machine.
        """
        healthy_at_s = self._now_s()
        while True:
            try:
                if self._streams or not self.is_serving:
                    await self._read(NO_LEADER_S)
            except RaftError, EtcdError:
                self._end_streams(self._now_s() - healthy_at_s)
            else:
                healthy_at_s = self._now_s()
            await asyncio.sleep(CHECK_S)

    def _end_streams(self, behind_s: float) -> None:
        for end, needs_leader in list(self._streams.items()):
            if end in self._streams and (reason := self._reason_to_end(behind_s, needs_leader)):
                del self._streams[end]
                end(EtcdError(Code.UNAVAILABLE, reason))

    def _reason_to_end(self, behind_s: float, needs_leader: bool) -> str | None:
        if refusal := self._refusal():
            return refusal
        if needs_leader and behind_s >= NO_LEADER_S and not self.has_leader:
            return _NO_LEADER
        return _BEHIND if behind_s >= BEHIND_S else None
