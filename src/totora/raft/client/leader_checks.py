"""`LeaderChecks`: when a client asks its node who leads, to connect to that node instead."""

from typing import Final

from ...types import NodeStatus, Term

REQUESTS_MIN: Final = 3
"""How many requests must have needed the leader before a client asks again who leads."""

CHECK_NS: Final = 10_000_000_000
CHECK_MAX_NS: Final = 320_000_000_000

CUT_OFF: Final = 0.9
"""The fraction of the shortest election timeout after which a leader that hears no majority counts as cut off."""


class LeaderChecks:
    """Decides when a client asks its node who leads, in order to connect to the leader instead.

    A check is due after a new term, and from time to time, because answers to reads have no term.

    Each check that finds the client at another node than the leader doubles the interval, up to `CHECK_MAX_NS`. So a
    leader that is unreachable, full or failing is not dialled again and again.

    term: the latest term in an answer.
    is_enabled: False if the client stays at its own node.
    """

    def __init__(self) -> None:
        self.term: Term = 0
        self.is_enabled = True
        self._requests = 0
        self._due_ns = 0
        self._interval_ns = CHECK_NS

    def leader_needed(self, count: int = 1) -> None:
        """Count commands or linearizable queries towards the next check of who leads."""
        self._requests += count

    def term_began(self, term: Term) -> None:
        """End the wait for the next check, because an answer from a later term means that another node may lead.

        The check still needs `REQUESTS_MIN` requests since the last one.
        """
        self.term = term
        self._due_ns = 0
        self._interval_ns = CHECK_NS

    def is_due(self, now: int) -> bool:
        return self.is_enabled and self._requests >= REQUESTS_MIN and now >= self._due_ns

    def asked(self, now: int) -> None:
        """Record that the client has asked who leads, and plan the next check."""
        self._requests = 0
        self._due_ns = now + self._interval_ns

    def found(self, *, is_at_leader: bool) -> None:
        self._interval_ns = CHECK_NS if is_at_leader else min(2 * self._interval_ns, CHECK_MAX_NS)


def is_cut_off(status: NodeStatus, election_min_ns: int) -> bool:
    """Whether this node leads without a majority.

    Such a leader takes longer to step down than the others take to replace it.
    """
    limit_s = CUT_OFF * election_min_ns / 1e9
    silences = [
        peer.silent_s for peer in status.peers if peer.member == "voter" and peer.silent_s is not None
    ]
    return 2 * sum(silent_s >= limit_s for silent_s in silences) > len(silences)
