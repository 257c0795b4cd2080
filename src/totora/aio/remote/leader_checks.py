"""`LeaderChecks`: when a client asks its node who leads, to connect to that node instead."""

from __future__ import annotations

from typing import Final

from ...types import Term

REQUESTS_MIN: Final = 3
"""A client that has needed the leader less often since its last check stays where it is."""

CHECK_NS: Final = 10_000_000_000
CHECK_MAX_NS: Final = 320_000_000_000


class LeaderChecks:
    """A check is due after a new term, and from time to time, because answers to reads have no term.

    Each attempt to move doubles that time until the client finds itself at the leader. So a leader that is unreachable,
    full or failing is not dialled again and again.

    term: the latest term in an answer.
    is_enabled: False: the client stays at its node as long as that answers.
    """

    def __init__(self) -> None:
        self.term: Term = 0
        self.is_enabled = True
        self._requests = 0
        self._due_ns = 0
        self._interval_ns = CHECK_NS

    def leader_needed(self, count: int = 1) -> None:
        """This many requests need the leader. Stale reads and watches do not."""
        self._requests += count

    def begins(self, now: int, term: Term) -> bool:
        """Whether to check now, after an answer from this term; 0: the answer has none."""
        if term > self.term:
            self.term, self._due_ns, self._interval_ns = term, 0, CHECK_NS
        if not self.is_enabled or self._requests < REQUESTS_MIN or now < self._due_ns:
            return False
        self._requests, self._due_ns = 0, now + self._interval_ns
        return True

    def found(self, *, is_at_leader: bool) -> None:
        self._interval_ns = CHECK_NS if is_at_leader else min(2 * self._interval_ns, CHECK_MAX_NS)
