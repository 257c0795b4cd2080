"""`HostClocks`: compares the time of commands with the simulated UTC, while the clocks of a majority are right."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Final

from ...core.batch import Kind
from ...core.configuration import Configuration
from ...types import NodeId
from ..env.clock import EPOCH_NS, S, VirtualClock
from ..world import Host, World

ERROR_MAX_NS: Final = S
"""The error that is allowed in addition to the drift of the clocks. A leader corrects its time by whole seconds."""


class HostClocks:
    """The errors of the clocks in one run. A clock that was set once counts as wrong, because others may remember it."""

    def __init__(self, world: World) -> None:
        self._world: Final = world
        self._drifts_ns: Final[dict[VirtualClock, int]] = {}
        self._may_be_ahead = False

    def sample(self) -> None:
        """Measure the drift of the running nodes. Call this several times a second."""
        for host in self._world.hosts.values():
            if host.up:
                self._drifts_ns[host.clock] = abs(host.clock.now_ns() - self._world.loop.now_ns)

    def check_not_ahead(self, time: datetime) -> None:
        """Check the time of a command that was just executed. Raises AssertionError."""
        error_ns = _error_ns(time, self._world.loop.now_ns)
        if error_ns > self._allowed_ns() and not self._may_be_ahead:
            right = self._right(self._world.hosts.values())
            # The time never decreases, so it stays ahead.
            self._may_be_ahead = not all(_is_majority(right, voters) for voters in self._all_voters())
            assert self._may_be_ahead, f"the time is not ahead of UTC: {error_ns / S:.3f} s"

    def check_not_behind(self, time: datetime, sent_ns: int, members: Sequence[Host]) -> None:
        """Check the time of a command that was sent after these members had reported their clocks. Raises AssertionError."""
        if _is_majority(self._right(members), members[0].raft.configuration.voters):
            error_ns = -_error_ns(time, sent_ns)
            assert error_ns <= self._allowed_ns(), f"the time is not behind UTC: {error_ns / S:.3f} s"

    def _allowed_ns(self) -> int:
        return ERROR_MAX_NS + sum(self._drifts_ns.values())

    @staticmethod
    def _right(hosts: Collection[Host]) -> set[NodeId]:
        return {host.id for host in hosts if not host.was_clock_set}

    def _all_voters(self) -> list[Collection[NodeId]]:
        batches = [batch for batch in self._world.written.values() if batch.kind == Kind.CONFIGURATION]
        return [Configuration.decode(batch.payloads()[0]).voters for batch in batches]


def _error_ns(time: datetime, now_ns: int) -> int:
    return round(time.timestamp() * S) - EPOCH_NS - now_ns


def _is_majority(ids: set[NodeId], voters: Collection[NodeId]) -> bool:
    return 2 * len(ids.intersection(voters)) > len(voters)
