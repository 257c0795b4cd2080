"""`Clocks`: estimates UTC from the wall clocks of the members (docs/design/timers.md)."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from ..ports import Clock
from ..types import NodeId

TOLERANCE_NS: Final = 600_000_000
"""A leader corrects its time by whole seconds if it is off by more than this."""


class Clocks:
    """The wall clocks of the members, each as its difference to the monotonic clock of this node.

    skipped_ns: the time that a test has skipped.
    """

    def __init__(self, id: NodeId, clock: Clock) -> None:
        self._id, self._clock = id, clock
        self._offsets: dict[NodeId, int] = {}
        self.skipped_ns = 0

    def reported(self, peer: NodeId, wall_ns: int) -> None:
        """A peer has sent its time; 0: it has an earlier release. A delayed message only makes it seem earlier."""
        if wall_ns:
            self._offsets[peer] = wall_ns - self._clock.now_ns()

    def utc_ns(self, voters: Collection[NodeId]) -> int:
        """The latest time that the clocks of a majority have reached, or the earliest one if fewer are known.

        Every majority contains a clock of every other one. So while a majority is right, this is never too late.
        """
        now = self._clock.now_ns()
        known = {peer: now + offset for peer, offset in self._offsets.items()} | {
            self._id: self._clock.wall_ns()
        }
        times = sorted((known[id] for id in voters if id in known), reverse=True) or [known[self._id]]
        return times[: len(voters) // 2 + 1][-1] + self.skipped_ns
