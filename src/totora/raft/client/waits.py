"""`Waits`: a client's queries that wait for a change, and its evidence that there has been none.

A node keeps a waiting query only for one *attempt*, and then answers `NotYet`. The client sends the query again until
the caller's timeout, at which it passes on the latest `NotYet`. Each attempt begins with a confirmation of the leader.
"""

from __future__ import annotations

from typing import Final

from ...types import FAR_NS
from .progress import ATTEMPT_NS

SLOWED_ATTEMPT_NS: Final = 4_000_000_000
"""The longest attempt at a node that has needed less before. With the shorter ones, such a node gets 7 s."""

RESUME_NS: Final = 1_500_000_000
"""The time for a new attempt after its timeout, which a wait gets if its process may have been suspended."""


class Waits:
    """The waiting queries with one level of consistency, by their request IDs.

    One of them is `repeated` with short attempts, and the others stay `parked` at the node. The answers to that one
    speak for all, because a node with a current state would have woken them. They say nothing for a stricter level.

    attempt_ns: the duration of the next attempt of `repeated`. It does not follow the node's time limit, which an
        outage may have raised to a minute, but grows only while short attempts fail.
    copy_ends_ns: when the node ends the attempt that `repeated` has begun while it was parked, or FAR_NS.
    confirmed_ns: when a node has last shown that its state is current.
    has_lost_node: whether a connection has failed since then.
    """

    def __init__(self) -> None:
        self.parked: Final[dict[int, None]] = {}
        self.repeated: int | None = None
        self.attempt_ns = ATTEMPT_NS
        self._attempt_max_ns = FAR_NS
        self.copy_ends_ns = FAR_NS
        self.confirmed_ns = -FAR_NS
        self.has_lost_node = False

    def confirm(self, sent_ns: int, ran_ns: int, now: int) -> None:
        """Record that an attempt has ended with an answer or with `NotYet`.

        A late end is no later evidence: the node may have been cut off meanwhile, or this process suspended.

        ran_ns: for how long the query itself has run. That has delayed this end, and will delay the next one too.
        """
        self.confirmed_ns = max(self.confirmed_ns, min(now, sent_ns + ATTEMPT_NS + ran_ns) + ran_ns)
        self.has_lost_node = False

    def shorten_attempts(self) -> None:
        """Halve the next attempt, because the latest one was long enough."""
        self._attempt_max_ns = max(SLOWED_ATTEMPT_NS, self.attempt_ns)
        self.attempt_ns = max(ATTEMPT_NS, self.attempt_ns // 2)

    def lengthen_attempts(self, limit_ns: int) -> bool:
        """Double the next attempt, because the latest one has failed. Returns False if the node has had all its time."""
        if self.attempt_ns >= min(limit_ns, self._attempt_max_ns):
            return False
        self.attempt_ns *= 2
        return True

    def node_lost(self) -> None:
        self.attempt_ns, self._attempt_max_ns = ATTEMPT_NS, FAR_NS
        self.has_lost_node = True
