"""Decides whether the node's last confirmation that its file is current is recent enough for a local read.

The process must have asked for that confirmation after all of these moments:

1. the beginning of the first read of its request, so that the request sees all earlier writes;
2. the last answer of the cluster to this process, so that the process never goes back in time;
3. `VALID_NS` ago. Only this condition uses a clock.
"""

from dataclasses import dataclass
from itertools import count
from typing import Final, NamedTuple, Self

from ....raft.system.clock import now_ns

VALID_NS: Final = 100_000_000

next_moment: Final = count(1).__next__
"""Returns an increasing number, a *moment*, which orders the events of all threads without a clock."""

_last_answer = object()
"""A marker that is replaced at each answer of the cluster to this process.

It is no number from `next_moment`, because a slow thread could overwrite a later number with its own.
"""


def note_answer() -> None:
    """Make the next local read ask whether the file is current, because the cluster has answered this process.

    The local file may still lack the state of that answer, so a local read could miss the process's own write.
    Connections without `read="local"` call this too.
    """
    global _last_answer
    _last_answer = object()


@dataclass(slots=True)
class Request:
    """A request of Django or a transaction of SQLAlchemy, whose local reads share one check that the file is current.

    uses_snapshots: whether its deferred transactions begin on a local snapshot, without the write lock.
    first_read: the value of `next_moment` at its first read, or 0 before that.
    has_failed: whether Django has turned an exception of it into a response with the status 500.
    """

    uses_snapshots: bool = False
    first_read: int = 0
    has_failed: bool = False


class Question(NamedTuple):
    """The moment at which this process has asked its host's node whether the database file is current."""

    moment: int = 0
    last_answer: object = None
    time_ns: int = 0

    @classmethod
    def now(cls) -> Self:
        return cls(next_moment(), _last_answer, now_ns())

    def covers(self, first_read: int) -> bool:
        """Whether the node's answer to this question is recent enough for a read that begins now."""
        is_recent = now_ns() < self.time_ns + VALID_NS
        return self.moment > first_read and self.last_answer is _last_answer and is_recent
