"""`SilentPeers`: logs when a connected member stops answering its leader, and when it answers again.

A frozen process keeps its connections. In an idle cluster it misses no entry either, so no other event would show it.
"""

from typing import Final

from ....types import NodeId
from ...core.roles import Leader
from ..node_context import NodeContext

SAMPLES_MIN: Final = 5
"""How many checks in a row, one each second, must find a peer's answer overdue before that is logged.

Checks are counted instead of time, so that a leader that was paused itself does not blame its peers.
"""


class SilentPeers:
    """Watches the answers to the heartbeats of this node while it leads."""

    def __init__(self, node: NodeContext) -> None:
        self._raft, self._log = node.engine.raft, node.log
        self._silences: dict[NodeId, tuple[int, int]] = {}
        """For each connected peer, the time of its last answer, and how many checks have found the next one overdue."""

    def sample(self, now_ns: int) -> None:
        """Log the peers that have become silent, or answer again. Call this once a second."""
        former, self._silences = self._silences, {}
        if not isinstance(leader := self._raft.role, Leader):
            return
        heartbeat_s = self._raft.state.settings.heartbeat_s
        for peer, progress in leader.progress.items():
            if peer not in self._raft.state.linked:
                continue  # A lost connection has an event of its own.
            contact_ns, count = former.get(peer, (progress.contact_ns, 0))
            silent_s = (now_ns - contact_ns) / 1e9
            if progress.contact_ns != contact_ns:
                if count >= SAMPLES_MIN:
                    self._log("info", "peer_answers", peer=peer, duration_s=silent_s)
                count = 0
            elif silent_s > heartbeat_s:
                count += 1
                if count == SAMPLES_MIN:
                    self._log("warning", "peer_silent", peer=peer, duration_s=silent_s)
            self._silences[peer] = progress.contact_ns, count
