"""Lease.LeaseTimeToLive: the remaining time of a lease, also in a cluster without writes."""

from __future__ import annotations

from typing import Final

from ...ports import Clock
from ..store import Answer
from .sender import Sender, User

AGE_MAX_NS: Final = 500_000_000
"""How much the time of the store may lag when it answers."""


class TimeToLive:
    """Answers LeaseTimeToLive.

    The store knows the time only from log entries. So this first appends one, unless it has just done so.
    """

    def __init__(self, sender: Sender, clock: Clock) -> None:
        self._sender, self._clock = sender, clock
        self._current_until_ns = clock.now_ns()

    async def __call__(self, request: bytes, user: User) -> Answer:
        now = self._clock.now_ns()
        if now >= self._current_until_ns:
            await self._sender.command("keep_alive", b"", user)  # There is no lease 0, so nothing changes.
            self._current_until_ns = now + AGE_MAX_NS
        return await self._sender.query("time_to_live", request, user)
