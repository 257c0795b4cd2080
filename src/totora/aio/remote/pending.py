"""Requests of a client other than proposals. Each is sent to one node after the other until it has an outcome."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from ...errors import NotYet, OutcomeUnknown, ProtocolError, RaftError, Unavailable
from ...machines.containers.deadlines import Deadlines
from ...types import FAR_NS
from ...wire.client import AskMachine, ClientMessage
from ..api.ranges import RangeGroup

PARKED_NS: Final = 10_000_000_000
"""The maximum time for which a node keeps a query that had no answer before."""


CALM_NS: Final = 10_000_000_000
DOUBLINGS_MAX: Final = 8


def time_for_node(left_ns: int) -> int:
    """The part of the remaining time that a node gets. It must give up first, because it knows why there is no answer."""
    return left_ns - left_ns // 8


class Attempts:
    """The time that one node gets to answer a read, before the client tries the next.

    It doubles whenever all nodes were too slow, because then they are busy, and a new attempt only waits again. It begins
    anew after `CALM_NS` without a failure.
    """

    def __init__(self, first_ns: int, node_count: int) -> None:
        self._first_ns, self._node_count = first_ns, node_count
        self._failures, self._failed_ns = 0, -FAR_NS

    def timeout_ns(self, now: int) -> int:
        timeout_ns = self._first_ns << min(self._failures // self._node_count, DOUBLINGS_MAX)
        if now < self._failed_ns + timeout_ns + CALM_NS:
            return timeout_ns
        self._failures = 0
        return self._first_ns

    def failed(self, now: int) -> None:
        """A node has not answered. One that refuses at once was not too slow."""
        if now >= self._failed_ns + self.timeout_ns(now) // 2:
            self._failures, self._failed_ns = self._failures + 1, now


class PendingRequest(Struct):
    """A request without an outcome.

    message: makes the message from a request ID and the remaining time in nanoseconds.
    respond: gets a number of parts, and their response or a RaftError.
    ranges: its parts, which a node may answer a few at a time; None: it has one part.
    changes: whether it changes something. Then it may have taken effect once it was sent.
    refusal: the error of the last node that had no answer yet.
    """

    message: Callable[[int, int], ClientMessage]
    respond: Callable[[int, Any], None]
    ranges: RangeGroup | None = None
    changes: bool = False
    was_sent: bool = False
    refusal: NotYet | None = None

    @property
    def count(self) -> int:
        """The number of parts without an outcome."""
        return 1 if self.ranges is None else self.ranges.count


class RequestQueue:
    """Requests of one kind, by their IDs. They are sent in order.

    Of the queries that wait for a change, only one is repeated with its short timeout, to notice a node
    that is cut off. The others stay parked at the node.
    """

    def __init__(self, next_request_id: Callable[[], int], in_flight_max: int) -> None:
        self._next_request_id, self._in_flight_max = next_request_id, in_flight_max
        self.requests: Final[dict[int, PendingRequest]] = {}
        self._unsent: OrderedDict[int, PendingRequest] = OrderedDict()
        self._deadlines_ns: Final[dict[int, int]] = {}
        self._by_deadline: Final = Deadlines(self._deadlines_ns)
        self._parked: dict[int, PendingRequest] = {}
        self._repeated: int | None = None

    def add(self, request: PendingRequest, deadline_ns: int) -> None:
        request_id = self._next_request_id()
        self.requests[request_id] = self._unsent[request_id] = request
        self._by_deadline.put(request_id, deadline_ns)

    def outgoing(self, now: int) -> Iterator[ClientMessage]:
        """The messages to send now."""
        if self._parked and self._repeated not in self.requests:
            self._repeated, request = self._parked.popitem()
            self._unsent[self._repeated] = request
        while self._unsent and len(self.requests) - len(self._unsent) < self._in_flight_max:
            request_id, request = self._unsent.popitem(last=False)
            request.was_sent = True
            remaining_ns = max(1, self._deadlines_ns[request_id] - now)
            message = request.message(request_id, remaining_ns)
            if request_id in self._parked and isinstance(message, AskMachine):
                message = replace(message, remaining_ns=min(remaining_ns, PARKED_NS))
            yield message

    @property
    def expects_answer(self) -> bool:
        """Whether there is a request that does not just wait for a change."""
        return len(self.requests) > len(self._parked) + (self._repeated in self.requests)

    def send_again(self) -> None:
        """There is another stream, so requests over the former one will not be answered."""
        self._unsent = OrderedDict(self.requests)

    def answered(self, node: str, request_id: int, outcome: object, count: int = 1) -> None:
        """The next `count` parts of a request have this outcome, if it is in flight. The rest is sent again.

        Raises ProtocolError if it has fewer parts.
        """
        request = self.requests.get(request_id)
        if request is None or request_id in self._unsent:
            return
        if count == request.count:
            del self.requests[request_id]
            self._by_deadline.drop(request_id)
            self._parked.pop(request_id, None)
        elif 1 <= count < request.count:
            self._unsent[request_id] = request
            self._unsent.move_to_end(request_id, last=False)
        else:
            raise ProtocolError(node, f"answers {count} of {request.count} ranges")
        request.respond(count, outcome)

    def failed(self, node: str, request_id: int, error: RaftError, count: int) -> bool:
        """Like `answered`, but a request is sent again if the state machine has no answer yet.

        False: it is not one of these requests, or another node may be able to answer.
        """
        request = self.requests.get(request_id)
        if request is None or isinstance(error, Unavailable):
            return False
        if isinstance(error, OutcomeUnknown) and not request.changes:
            return False
        if isinstance(error, NotYet):
            request.was_sent, request.refusal = False, error
            self._unsent[request_id] = request
            if request_id != self._repeated:
                self._parked[request_id] = request
        else:
            self.answered(node, request_id, error, count)
        return True

    def deadline(self) -> int:
        """When to call `expire` next."""
        return FAR_NS if (earliest := self._by_deadline.earliest()) is None else earliest

    def expire(self, now: int, why: Callable[[], str]) -> None:
        """End requests whose deadline has passed. why: returns the reason why there is no answer."""
        for request_id in list(self._by_deadline.take_due(now)):
            request = self.requests.pop(request_id)
            self._unsent.pop(request_id, None)
            self._parked.pop(request_id, None)
            if request.ranges is not None:
                request.ranges.room = 0
            if request.changes and request.was_sent:
                request.respond(1, OutcomeUnknown(f"it was sent, and may still take effect: {why()}"))
            else:
                request.respond(request.count, request.refusal or Unavailable(why()))
