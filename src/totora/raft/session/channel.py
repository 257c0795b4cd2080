"""`Channel`: queues for requests and for responses in the same order, without threads. Both are limited.

    offer -> queued -> take (as far as the order allows) -> executed -> answer -> kept until its turn -> poll

Several appends can be in flight, because the session keeps their order. A read waits for every earlier append, and an append for
every earlier read.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Generic, TypeVar

import msgspec

from ...errors import Overloaded

REQUESTS_MAX: Final = 1_024
"""The maximum number of requests that were sent and not yet taken by the node."""

RESPONSES_MAX: Final = 65_536
"""The maximum number of unread responses and pending requests together."""

Req = TypeVar("Req")
Resp = TypeVar("Resp")


class Ticket(msgspec.Struct, Generic[Resp], eq=False):
    """The position of a request in the order of responses."""

    response: Resp | None = None


class Channel(Generic[Req, Resp]):
    """The queues of one pair of channels. Not thread-safe: callers with threads use a lock.

    read_type: the class of the requests that are reads. All others are appends.
    on_discard: gets each response that nobody will receive.
    """

    def __init__(
        self,
        read_type: type,
        *,
        requests_max: int = REQUESTS_MAX,
        responses_max: int = RESPONSES_MAX,
        on_discard: Callable[[Resp], None] = lambda _: None,
    ) -> None:
        self._read_type = read_type
        self._on_discard = on_discard
        self._requests_max = requests_max
        self._responses_max = responses_max
        self._queued: deque[Req] = deque()
        self._tickets: deque[Ticket[Resp]] = deque()
        self._ready: deque[Resp] = deque()
        self._in_flight = 0
        self._are_reads_in_flight = False
        self.closed = False
        self._discard = False

    # -- the sender's end

    @property
    def full(self) -> bool:
        """Whether the queue of requests is full. There is room again when the node has taken some."""
        return len(self._queued) >= self._requests_max

    def offer(self, request: Req) -> bool:
        """Add a request. Returns False if the queue is full. Raises Overloaded if the queue of unread responses is full."""
        assert not self.closed, "a closed sender sends nothing"
        if len(self._ready) + len(self._tickets) + len(self._queued) >= self._responses_max:
            raise Overloaded(self._responses_max, "responses")
        if self.full:
            return False
        self._queued.append(request)
        return True

    def close(self) -> None:
        """Close the sender's end. Requests that were already sent are still answered."""
        self.closed = True

    # -- the node's end

    def take(self) -> list[tuple[Ticket[Resp], Req]]:
        """Take the next consecutive reads or appends. Returns none while requests of the other kind are in flight."""
        queued, read_type = self._queued, self._read_type
        if not queued:
            return []
        is_read = isinstance(queued[0], read_type)
        if self._in_flight and is_read != self._are_reads_in_flight:
            return []
        taken: list[tuple[Ticket[Resp], Req]] = []
        while queued and isinstance(queued[0], read_type) == is_read:
            ticket: Ticket[Resp] = Ticket()
            self._tickets.append(ticket)
            taken.append((ticket, queued.popleft()))
        self._in_flight += len(taken)
        self._are_reads_in_flight = is_read
        return taken

    def answer(self, tickets: Sequence[Ticket[Resp]], responses: Sequence[Resp]) -> bool:
        """Store the responses to requests from `take`. Returns whether there are new responses to read."""
        for ticket, response in zip(tickets, responses, strict=True):
            ticket.response = response
        self._in_flight -= len(tickets)
        return self._release()

    def _release(self) -> bool:
        became_ready = False
        while self._tickets and (head := self._tickets[0].response) is not None:
            self._tickets.popleft()
            if self._discard:
                self._on_discard(head)
            else:
                self._ready.append(head)
                became_ready = True
        return became_ready

    @property
    def drained(self) -> bool:
        """Whether the sender is closed and everything was answered, so that the node can stop."""
        return self.closed and not self._queued and not self._tickets

    @property
    def wants_node(self) -> bool:
        """Whether there may be a request for the node, or the node can stop."""
        return bool(self._queued) or self.closed

    def abandon(self, response: Resp) -> None:
        """Close the channel because the node stops. Each request that it has not taken gets `response`, in order."""
        self.closed = True
        self._tickets += [Ticket(response) for _ in self._queued]
        self._queued.clear()
        self._release()

    # -- the receiver's end

    def poll(self) -> Resp | None:
        """Take the next response in the order of the requests, or return None if it is not there yet."""
        return self._ready.popleft() if self._ready else None

    @property
    def unread(self) -> list[Resp]:
        return list(self._ready)

    def discard(self) -> None:
        """Drop all responses from now on, because the receiver is closed."""
        self._discard = True
        dropped, self._ready = self._ready, deque()
        for response in dropped:
            self._on_discard(response)
