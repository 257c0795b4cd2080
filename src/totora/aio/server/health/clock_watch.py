"""`ClockWatch`: keeps what the members know about each other's wall clocks up to date. Handshakes have the first reading."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ....core.messages import ClockReport, Message
from ....core.rules import Rule
from ....ports import Clock
from ....session.engine import Engine
from ....types import NodeId

JUMP_NS: Final = 100_000_000
"""The wall clock is reported when it has been set by more than this."""

REFRESH_NS: Final = 30_000_000_000
"""It is also reported this often, because monotonic clocks drift apart and datagrams get lost."""


class ClockWatch:
    """Reports the wall clock of this node, and corrects the time of the log while it leads."""

    def __init__(self, engine: Engine, clock: Clock, send: Callable[[NodeId, Message], object]) -> None:
        self._engine, self._clock, self._send = engine, clock, send
        self._reported_ns = clock.now_ns()
        self._offset_ns = clock.wall_ns() - self._reported_ns

    def tick(self) -> None:
        now, wall_ns, raft = self._clock.now_ns(), self._clock.wall_ns(), self._engine.raft
        if abs(wall_ns - now - self._offset_ns) > JUMP_NS or now >= self._reported_ns + REFRESH_NS:
            self._reported_ns, self._offset_ns = now, wall_ns - now
            for peer in sorted(self._engine.linked):
                if raft.rules_known.get(peer, 0) >= Rule.TIMERS:
                    self._send(peer, ClockReport(wall_ns))
        self._engine.correct_time()
