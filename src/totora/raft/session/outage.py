"""`Outage`: keeps the timeouts of a channel's requests from adding up while the cluster does not answer.

Reads and appends wait for each other in the channel, and the timeout of each begins only when it leaves that queue. So
when a request fails in a silent cluster, those that have waited behind it for half a timeout fail too. The others get a
whole timeout, because with only the rest of theirs, the oldest request of a steady sender would always have less than a
round trip, and all would fail in a cluster that has recovered. Each error so comes after 0.5 to 1.5 timeouts.
"""

from collections import deque
from collections.abc import Callable
from itertools import repeat
from typing import Final

from .pace import Pace


class Outage:
    """Decides which requests fail when they leave the queue of one channel.

    reads_until_ns: the time before which no read of the channel times out. It is separate from that of `Pace`, because
        a node whose reads succeed may be unable to write, and the other way round.
    """

    def __init__(self, now_ns: Callable[[], int], pace: Pace) -> None:
        self._now_ns: Final = now_ns
        self._pace: Final = pace
        self.reads_until_ns = 0
        self._queued_ns: Final[deque[int]] = deque()
        """For each request in the queue, the time at which the node first saw it there."""
        self._failed_ns = 0
        """When the latest request has failed in a silent cluster, or 0 if it has got an answer."""

    def note_queue(self, length: int) -> None:
        """Record the arrival of the new requests in a queue that has this length now."""
        self._queued_ns.extend(repeat(self._now_ns(), length - len(self._queued_ns)))

    def note_read(self) -> None:
        """Record that the cluster has answered a read, be it with entries or with an error."""
        self.reads_until_ns = self._now_ns() + self._pace.timeout_ns

    def note_end(self) -> None:
        """Record the end of a request that was passed to the node. If the cluster is silent, it has timed out."""
        now = self._now_ns()
        # Half a timeout of silence suffices, because another caller of the node may have got the last answer.
        silent_from_ns = max(self._pace.until_ns, self.reads_until_ns) - self._pace.timeout_ns // 2
        self._failed_ns = now if now >= silent_from_ns else 0

    def admit_next(self) -> bool:
        """Remove the oldest request from the queue, and return whether it may be passed to the node."""
        return self._queued_ns.popleft() >= self._failed_ns - self._pace.timeout_ns // 2
