"""Which confirmation a read needs. The worker must have asked for it after all of these moments:

1. the beginning of the first read of its request, so that the request sees all earlier writes;
2. the last answer of the cluster to this process, so that the process never goes back in time;
3. `VALID_NS` ago. Only this condition uses a clock.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import count
from typing import Final, NamedTuple, Self

from ....raft.system.clock import now_ns

VALID_NS: Final = 100_000_000

next_moment: Final = count(1).__next__
"""Orders the events of all threads without a clock."""

_last_answer = object()
"""It is no moment, because a slow thread could replace a later moment by its own."""


def note_answer() -> None:
    """The cluster has answered a connection of this process, with or without the option. The file may lack that state."""
    global _last_answer
    _last_answer = object()


@dataclass(slots=True)
class Request:
    """One of Django, or a transaction of SQLAlchemy.

    uses_snapshots: its deferred transactions begin without a turn. first_read: the moment of that; 0: there was none.
    """

    uses_snapshots: bool = False
    first_read: int = 0


class Question(NamedTuple):
    """When a worker has asked for a confirmation."""

    moment: int = 0
    last_answer: object = None
    time_ns: int = 0

    @classmethod
    def now(cls) -> Self:
        return cls(next_moment(), _last_answer, now_ns())

    def covers(self, first_read: int) -> bool:
        """Whether its confirmation suffices for a read that begins now."""
        is_recent = now_ns() < self.time_ns + VALID_NS
        return self.moment > first_read and self.last_answer is _last_answer and is_recent
