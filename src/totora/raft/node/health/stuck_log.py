"""`StuckLog`: finds out whether a leader's entries do not reach its followers, although its heartbeats do."""

from typing import Final

from ....types import NodeId
from ...core.quorum import has_quorum
from ...core.replication import answers
from ...core.roles import Leader
from ...core.state import State
from .delays import PROBE_NS, SECOND_NS

WAIT_MIN_NS: Final = 5 * SECOND_NS
"""The shortest wait for a commit before a leader's log counts as stuck.

It is the default timeout of a request, so a write that would succeed within that is never disturbed.
"""

WAIT_ELECTIONS: Final = 5
"""The number of election timeouts before a leader's log counts as stuck, if that is longer than `WAIT_MIN_NS`.

Operators raise the election timeout on slow networks.
"""

RATE_MIN_BYTES: Final = 256 << 10
"""The lowest throughput of a healthy network, in bytes per second.

The wait for a commit grows by the time that its entries take at this rate, so load alone never makes the log stuck.
"""


class StuckLog:
    """Detects a leader whose entries are not committed for too long, although its followers answer.

    It notes the last entry of a leader, measures the time until its commit, and then notes the last entry again.

    Time counts only while a majority without the leader answers. The leader can then commit without any one follower,
    so no single follower can make the log stuck. Time is counted in probes, so that a pause of this process hardly
    counts.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._term = self._awaited_index = self._awaited_bytes = self._waited_ns = 0
        self._acked_bytes: dict[NodeId, int] = {}
        """The number of bytes that each follower had acknowledged when the wait for the current commit began."""

    def probe(self, leader: Leader) -> bool:
        """Return whether this leader's entries have waited too long for their commit. A leader calls this every
        `PROBE_NS`.
        """
        state = self._state
        if state.commit_index >= self._awaited_index or state.current_term != self._term:
            self._term, self._waited_ns = state.current_term, 0
            self._awaited_index, self._awaited_bytes = state.log.last_index, leader.uncommitted_bytes
            for peer, progress in leader.progress.items():
                self._acked_bytes[peer] = progress.acked_bytes
            return False
        # A follower that downloads a snapshot does not count, because it gets no entries however fast the network is.
        able = [
            peer
            for peer, progress in leader.progress.items()
            if progress.phase != "snapshot" and answers(state, leader, peer)
        ]
        if has_quorum(state.configuration, able.__contains__):
            self._waited_ns += PROBE_NS
        return has_quorum(state.configuration, lambda peer: peer in able and self._is_overdue(leader, peer))

    def _is_overdue(self, leader: Leader, peer: NodeId) -> bool:
        """Whether a healthy network would have delivered the awaited entries to this follower by now."""
        progress = leader.progress[peer]
        # A follower that lags must get older entries first, so all that it is receiving extends its time.
        received_bytes = progress.acked_bytes - self._acked_bytes.get(peer, 0) + progress.arriving_bytes
        sending_ns = max(self._awaited_bytes, received_bytes) * SECOND_NS // RATE_MIN_BYTES
        wait_ns = max(WAIT_MIN_NS, WAIT_ELECTIONS * self._state.settings.election_min_ns)
        return self._waited_ns > wait_ns + sending_ns
