"""`Channel`: queues for requests and for responses in the same order, without threads. Both are limited.

    offer -> queued -> take (as far as the order allows) -> executed -> answer -> kept until its turn -> poll

Several appends can be in flight, because the session keeps their order. A read waits for every earlier append, and an append for
every earlier read.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Generic, TypeVar

import msgspec

from ...errors import Overloaded

REQUESTS_MAX: Final = 1_024
"""Requests that were sent and not yet taken by the node."""

RESPONSES_MAX: Final = 65_536
"""The maximum number of unread responses and pending requests together."""

Req = TypeVar("Req")
Resp = TypeVar("Resp")


class Ticket(msgspec.Struct, Generic[Resp], eq=False):
    """The position of a request in the order of responses."""

    is_read: bool
    response: Resp | None = None


class Channel(Generic[Req, Resp]):
    """The queues of one pair of channels. Not thread-safe: callers with threads use a lock.

    on_discard: gets each response that nobody will receive.
    """

    def __init__(
        self,
        is_read: Callable[[Req], bool],
        *,
        requests_max: int = REQUESTS_MAX,
        responses_max: int = RESPONSES_MAX,
        on_discard: Callable[[Resp], None] = lambda _: None,
    ) -> None:
        self._is_read = is_read
        self._on_discard = on_discard
        self._requests_max = requests_max
        self._responses_max = responses_max
        self._queued: deque[Req] = deque()
        self._tickets: deque[Ticket[Resp]] = deque()
        self._ready: deque[Resp] = deque()
        self._reads_in_flight = 0
        self._appends_in_flight = 0
        self._closed = False
        self._discard = False

    # -- the sender's end

    @property
    def full(self) -> bool:
        """Whether the queue of requests is full. There is room again when the node has taken some."""
        return len(self._queued) >= self._requests_max

    def offer(self, request: Req) -> bool:
        """Add a request. Returns False if the queue is full. Raises Overloaded if the queue of unread responses is full."""
        assert not self._closed, "a closed sender sends nothing"
        if len(self._ready) + len(self._tickets) + len(self._queued) >= self._responses_max:
            raise Overloaded(self._responses_max, "responses")
        if self.full:
            return False
        self._queued.append(request)
        return True

    def close(self) -> None:
        """No more requests will be sent. Those that were sent are still answered."""
        self._closed = True

    @property
    def closed(self) -> bool:
        return self._closed

    # -- the node's end

    def take(self) -> tuple[Ticket[Resp], Req] | None:
        """The next request that can be executed now; None: there is none, or it must wait for earlier ones."""
        if not self._queued:
            return None
        is_read = self._is_read(self._queued[0])
        if self._appends_in_flight if is_read else self._reads_in_flight:
            return None
        if is_read:
            self._reads_in_flight += 1
        else:
            self._appends_in_flight += 1
        ticket: Ticket[Resp] = Ticket(is_read)
        self._tickets.append(ticket)
        return ticket, self._queued.popleft()

    def answer(self, ticket: Ticket[Resp], response: Resp) -> bool:
        """The response to a request. Returns whether there are new responses to read."""
        ticket.response = response
        if ticket.is_read:
            self._reads_in_flight -= 1
        else:
            self._appends_in_flight -= 1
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
        return self._closed and not self._queued and not self._tickets

    @property
    def wants_node(self) -> bool:
        """Whether there may be a request for the node, or the node can stop."""
        return bool(self._queued) or self._closed

    def abandon(self, response: Resp) -> None:
        """The node stops. Requests that it has not taken get `response`, each in its turn."""
        self._closed = True
        while self._queued:
            ticket: Ticket[Resp] = Ticket(self._is_read(self._queued.popleft()))
            ticket.response = response
            self._tickets.append(ticket)
        self._release()

    # -- the receiver's end

    def poll(self) -> Resp | None:
        """The next response, in the order of the requests; None: it is not there yet."""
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
