"""`Confirmation`: lets a leader find out that a majority has the same state as itself."""

from ....state.replica.full_comparison import ATTEMPT_INTERVALS
from ....state.replica.replica import Replica
from ....types import LogIndex


class Confirmation:
    """Asks the members to confirm that they have the leader's state.

    Members report only differences by themselves, so their silence proves nothing.
    """

    def __init__(self, replica: Replica) -> None:
        self._context, self._auditor, self._checkpoints = (
            replica.context,
            replica.auditor,
            replica.checkpoints,
        )
        self._writer = replica.writer
        self._index: LogIndex = 0
        self._until_ns = 0
        self._is_given = False

    def restart(self) -> None:
        """Discard the confirmation, so that only a comparison at or after the log's present last entry counts."""
        self._index, self._until_ns, self._is_given = self._context.raft.log.last_index, 0, False

    @property
    def is_given(self) -> bool:
        """Whether the leader's state is confirmed.

        That needs a comparison in which all members took part and a majority agreed, unless this node has no peers. The
        result is False while a difference is unresolved, or while this node verifies its state.
        """
        return (self._is_given or not self._context.raft.link_peers) and not self._auditor.may_differ

    def ask(self) -> None:
        """Take the next step of the comparison with the members. Call this regularly until `is_given`."""
        auditor, now = self._auditor, self._context.clock.now_ns()
        if auditor.may_differ:
            self.restart()
        elif auditor.majority.agrees_with_majority(self._index):
            self._is_given = True
        elif now >= self._until_ns:
            # Ask the members to compare their states. After a timeout, force a new comparison even if nothing has
            # changed: the one at the last entry may have been skipped, and an idle cluster appends no further entry.
            if self._until_ns:
                self._writer.request_new_point()
            self._until_ns = now + ATTEMPT_INTERVALS * self._checkpoints.interval_ns
            auditor.compare_after(self._context.raft.log.last_index)
        else:
            auditor.ask_members()
