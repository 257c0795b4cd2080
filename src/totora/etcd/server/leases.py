"""Lease.LeaseTimeToLive: the remaining time of a lease, also in a cluster without writes."""

from typing import Final

from ...ports import Clock
from ..store import Answer
from .sender import Sender, User

AGE_MAX_NS: Final = 500_000_000
"""The maximum age of the store's time when it reports the remaining time of a lease."""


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
            # Append an entry to advance the store's time. The empty request renews lease 0, which never exists.
            await self._sender.command("keep_alive", b"", user)
            self._current_until_ns = now + AGE_MAX_NS
        return await self._sender.query("time_to_live", request, user)
