"""`Pace`: keeps the requests of a channel from timing out only because they wait for each other.

A channel accepts up to 64 MiB at once, and a healthy cluster may need many timeouts for that. Two rules let it:

1. No request fails within a timeout after the cluster's last answer. Without a quorum there is no answer, so each
   request then fails after its own timeout.
2. The node sends only as much as the cluster has recently committed, so the next answer comes well within a timeout. No
   fixed size would do that, because it is either too large for a narrow link, or too small for a distant one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

WINDOW_BYTES_MIN: Final = 64 << 10
"""What may always be in flight. The slowest supported link, of 16 KiB/s, carries it within the default timeout."""

WINDOW_BYTES_MAX: Final = 16 << 20
"""The most that may be in flight. A leader sends no more than this to a follower at a time."""


class Pace:
    """The recent progress of the cluster with the requests of one channel.

    until_ns: the time before which no request times out.
    """

    def __init__(self, now_ns: Callable[[], int], timeout_ns: int) -> None:
        self._now_ns = now_ns
        self._timeout_ns = timeout_ns
        self._bytes = self.until_ns = 0

    def answered(self, size_bytes: int = 0) -> None:
        """Record that the cluster has answered requests, and has committed this many bytes for them."""
        now = self._now_ns()
        self._bytes = self._recent_bytes(now) + size_bytes
        self.until_ns = now + self._timeout_ns

    def window_bytes(self, now: int) -> int:
        """Return the size of the proposals in flight at which the next one waits."""
        return min(max(self._recent_bytes(now), WINDOW_BYTES_MIN), WINDOW_BYTES_MAX)

    def _recent_bytes(self, now: int) -> int:
        """Return about what the cluster has committed in the last third of a timeout. Bytes count less as they age."""
        age_ns = now + self._timeout_ns - self.until_ns
        return self._bytes * max(0, self._timeout_ns - 3 * age_ns) // self._timeout_ns
