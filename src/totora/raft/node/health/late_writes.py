"""`LateWrites`: notices that writes keep waiting for the network or the disks, although there is a leader.

One node cannot tell whose network connection is at fault. So this only raises an alarm, and never moves the leadership.
"""

import math
from collections import deque
from typing import Final, NamedTuple

from ....types import LogIndex
from ...core.roles import Leader
from ..node_context import NodeContext
from .delays import SECOND_NS, Delays
from .state_health import StateHealth, StateSample

WINDOW_NS: Final = 30 * SECOND_NS
"""How long writes must be late before that counts as a fault.

That is longer than a failover or a handover of the leadership takes.
"""

LATE_WRITES: Final = (
    "has had mostly late writes for 30 s: compare the network lines of the hosts, and stop the leader or follower whose "
    "line is bad. If all are good, check the disks and the load"
)


class _Marks(NamedTuple):
    """The progress of a node's writes at one moment, as log indexes and as request IDs (see `Engine.sent_id`)."""

    last_index: LogIndex
    commit_index: LogIndex
    sent_id: int
    answered_id: int
    accepted_index: LogIndex


class LateWrites:
    """Checks once a second whether writes wait for longer than `election_max_s`, and reports a fault if that persists.

    Writes keep their order, so two numbers show whether all that had begun at an earlier sample have ended. No write is
    timed, because that would slow down all of them.

    is_found: whether the node has the fault. Any thread may read it.
    """

    def __init__(self, node: NodeContext, delays: Delays, health: StateHealth) -> None:
        self._engine, self._log = node.engine, node.log
        self._delays, self._health = delays, health
        self._late_ns = node.settings.election_max_ns
        self._marks = deque([_Marks(0, 0, 0, 0, 0)], math.ceil(self._late_ns / SECOND_NS))
        self._verdicts: deque[tuple[int, bool]] = deque()
        """The time of each sample in the last `WINDOW_NS` that had writes, and whether those writes were late."""
        self._was_late = False
        self._accepted_ns = 0
        """When a leader last committed a proposal of this node."""
        self._since_ns: int | None = None
        """The time since which most samples have found the writes late."""
        self.is_found = False

    def sample(self, state: StateSample, now_ns: int) -> None:
        """Judge the writes since the last sample, and update `is_found`. Call this once a second."""
        engine, verdicts = self._engine, self._verdicts
        marks = _Marks(
            engine.raft.log.last_index,
            engine.raft.commit_index,
            engine.sent_id,
            engine.answered_id,
            engine.accepted_index,
        )
        if marks.accepted_index != self._marks[-1].accepted_index:
            self._accepted_ns = now_ns
        is_late = self._judge(marks, state, now_ns)
        self._marks.append(marks)
        self._was_late = bool(is_late)
        if is_late is not None:
            verdicts.append((now_ns, is_late))
        while verdicts and verdicts[0][0] < now_ns - WINDOW_NS:
            verdicts.popleft()
        if 2 * sum(late for _, late in verdicts) <= len(verdicts):
            # Forget the samples of a healthy period, so that they do not delay the alarm for a later fault.
            verdicts.clear()
            self._since_ns, self.is_found = None, False
        elif self._since_ns is None:
            self._since_ns = now_ns
        elif is_late and not self.is_found and now_ns - self._since_ns >= WINDOW_NS:
            self.is_found = True
            self._log("warning", "late_writes", why=LATE_WRITES)

    def _judge(self, marks: _Marks, state: StateSample, now_ns: int) -> bool | None:
        """Return whether the writes are late now, or None if this sample shows neither."""
        engine, earlier, previous = self._engine, self._marks[0], self._marks[-1]
        if engine.raft.leader_id is None:
            # A missing leader is reported by another alarm.
            return None
        # Delays from a long command or migration do not count. It blocks the event loop or the state machine on all
        # nodes, and the leader is then silent.
        is_applying = state.next_index is not None and state.next_index <= earlier.commit_index
        if is_applying or "event_loop" in self._delays.slow:
            return False
        if isinstance(engine.raft.role, Leader):
            if marks.commit_index < earlier.last_index:
                return True
            if any(0 < each.arrived_ns < now_ns - self._late_ns for each in engine.unappended()):
                # Queued proposals count as late only while they wait for a commit, not for a command or the write lock.
                return marks.commit_index < marks.last_index and not self._health.fitness().is_busy
            has_advanced = marks.commit_index > previous.commit_index
        else:
            # A lost proposal is never answered, so a missing answer counts only while callers wait or keep writing.
            is_writing = engine.awaits_leader or marks.sent_id > previous.sent_id
            if is_writing and marks.answered_id < earlier.sent_id:
                return True
            # The leader has confirmed this follower's write, but the entry is not committed here yet.
            # With a state machine, the write is still late, because the follower needs the entry to get its result.
            if marks.commit_index < earlier.accepted_index and self._health.fitness().can_lag:
                # Stop counting the write as late after half of `WINDOW_NS`, so that a single write cannot raise the
                # alarm while this node catches up.
                return True if now_ns - self._accepted_ns < WINDOW_NS // 2 else None
            has_advanced = marks.answered_id > previous.answered_id
        # Progress directly after a late sample proves nothing, because it is probably the late write itself.
        return False if has_advanced and not self._was_late else None
