"""`Confirmations`: read indexes that a node requests every second, so that it can answer stale reads in an outage.

Clients that read at the leader do not confirm the state of their own node.
"""

from dataclasses import dataclass
from typing import Final

from ...types import NUMBER_MAX, LogIndex

CONFIRM_EVERY_NS: Final = 1_000_000_000

CONFIRMATIONS_MAX: Final = 64

UNCONFIRMED_NS: Final = 5_000_000_000


def unconfirmed_max_ns(election_max_ns: int) -> int:
    """Return how old the confirmation may be on which a `NotYet` rests.

    That is longer than two elections, so that neither a lost leader nor a split vote fails a waiting query.
    """
    return max(UNCONFIRMED_NS, 5 * election_max_ns // 2)


@dataclass(slots=True)
class _Confirmation:
    """A background request for a read index.

    index: the leader's response. Until that arrives, it is an index that no log reaches.
    """

    request_id: int
    asked_ns: int
    index: LogIndex = NUMBER_MAX


class Confirmations:
    """The background requests for read indexes, oldest first, which show how recent the state of this node is.

    Nothing waits for a response. A request is sent once, and the next is due by the clock alone, so no lost or rejected
    message can stop the requests or multiply them.

    A read gets the oldest confirmation that is recent enough for it. So a later one, whose index the state machine may be
    far from, never makes it wait longer.
    """

    def __init__(self) -> None:
        self._records: Final[list[_Confirmation]] = []

    def is_due(self, now: int) -> bool:
        return not self._records or now >= self._records[-1].asked_ns + CONFIRM_EVERY_NS

    def asked(self, request_id: int, now: int, applied_index: LogIndex) -> None:
        """Record a request before it is sent, and forget those before the latest one whose index is applied."""
        records = self._records
        del records[: max((at for at, each in enumerate(records) if each.index <= applied_index), default=0)]
        if len(records) >= CONFIRMATIONS_MAX:
            # There are too many records, so drop the least useful one, from the middle.
            # The state machine reaches the indexes of the oldest first, and the newest may still get their responses.
            del records[len(records) // 2]
        records.append(_Confirmation(request_id, now))

    def accepted(self, request_id: int, read_index: LogIndex) -> None:
        for each in self._records:
            if each.request_id == request_id:
                each.index = min(each.index, read_index)

    def proven(self, since_ns: int, commit_index: LogIndex) -> LogIndex | None:
        """Return a read index that was requested since `since_ns` and is committed here, or None if there is none."""
        for each in self._records:
            if each.asked_ns >= since_ns and each.index <= commit_index:
                return each.index
        return None
