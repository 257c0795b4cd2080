"""`CommitPolls`: asks the node for new commits, while callers wait for one."""

from collections.abc import Callable
from functools import partial
from typing import Final

from ...errors import RaftError
from ...ports import Clock
from ...types import FAR_NS, LogIndex
from ..api.commits import WATCHERS_MAX, Watchers
from ..wire.client import AwaitCommit
from .pending import PendingRequest, RequestQueue

POLL_NS: Final = 750_000_000
"""How long a node may delay its answer to a client that waits for the next commit. This is less than
`progress.ATTEMPT_NS`, so that a healthy node needs no other sign of life, and a node without contact to the leader is
noticed soon.
"""


class CommitPolls:
    """The callers that wait for a commit, and the requests that they share."""

    def __init__(self, clock: Clock, next_request_id: Callable[[], int]) -> None:
        self.queue: Final = RequestQueue(next_request_id, WATCHERS_MAX)
        self.watchers: Final = Watchers(clock, lambda: self._polled_index)
        self._polled_index: LogIndex = 0
        self._polling_after: LogIndex | None = None

    def poll(self) -> None:
        """Keep one request for commits in flight for all watchers."""
        after = min(self.watchers.waiting.values())
        if self._polling_after is None or after < self._polling_after:
            self._polling_after = after
            poll = PendingRequest(lambda id, _: AwaitCommit(id, POLL_NS, after), partial(self._polled, after))
            self.queue.add(poll, FAR_NS)

    def _polled(self, after: LogIndex, _count: int, outcome: LogIndex | RaftError) -> None:
        if after == self._polling_after:
            self._polling_after = None
        if isinstance(outcome, RaftError):
            self.watchers.stop(outcome)
        elif outcome > self._polled_index:
            self._polled_index = outcome
            self.watchers.committed(outcome)
