"""`RunningQueries`: tells clients which of their queries this node is executing.

A client waits for such a query until its timeout, and does not send it to another node if this one is lost. A query that ends
or blocks the process can only be reported before it begins. That costs a message, so it is left out for routine queries.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from ....errors import Unavailable
from ....machines.objects import Objects
from ....ports import Clock
from ....wire.client import AskMachine, QueryState
from ...links.interface import Client

QUICK_NS: Final = 100_000_000
"""A method is routine if its last call has ended within this time."""

NEW_ARGUMENTS_MAX: Final = 32
WINDOW_NS: Final = 1_000_000_000
"""Routine methods are reported too if their arguments differ or a change wakes them, but only this often in this time."""

EARLIER_ATTEMPT_NS: Final = 1_000_000_000
EARLIER_TIMEOUT_NS: Final = 30_000_000_000
"""A client of an earlier release sends its timeout only if that is less than the first time. Otherwise the second is assumed."""


class RunningQueries:
    """The queries of all clients of a node.

    running: those that have begun, and are neither parked nor answered.
    routine: by the type of the query, the hash of the last call. The program has a fixed number of types.
    """

    def __init__(self, clock: Clock) -> None:
        self.clock: Final = clock
        self.running: Final[dict[ClientQuery, None]] = {}
        self.routine: Final[dict[type, int]] = {}
        self._is_safe: dict[type, bool] = {}
        self._window_ns = self._reported = 0

    def caller(
        self, client: Client, message: AskMachine, query: object, machine: object
    ) -> ClientQuery | EarlierQuery:
        if not message.timeout_ns:
            is_whole = message.remaining_ns < EARLIER_ATTEMPT_NS
            timeout_ns = message.remaining_ns if is_whole else EARLIER_TIMEOUT_NS
            return EarlierQuery(self.clock.now_ns() + timeout_ns)
        kind = type(query)
        if (is_safe := self._is_safe.get(kind)) is None:
            is_safe = self._is_safe[kind] = isinstance(machine, Objects) and machine.is_own_query(query)
        return ClientQuery(self, client, message, kind, is_safe)

    def report(self, client: Client) -> None:
        """A client asks for the status, because it misses an answer."""
        for query in self.running:
            if query.client is client:
                query.report()

    def is_risky(self, kind: type, call_hash: int | None, now: int) -> bool:
        """Whether to report a query before it begins. call_hash: None: a change has woken it."""
        last_hash = self.routine.get(kind)
        if last_hash is None or last_hash == call_hash:
            return last_hash is None
        if now >= self._window_ns:
            self._window_ns, self._reported = now + WINDOW_NS, 0
        self._reported += 1
        return self._reported <= NEW_ARGUMENTS_MAX


class EarlierQuery(NamedTuple):
    """The `parked.Caller` for a client of an earlier release, which understands no reports."""

    ends_ns: int

    def started(self) -> None:
        pass

    def parked(self) -> None:
        pass

    def finish(self, respond: Callable[[object], None], answer: object) -> None:
        respond(answer)


class ClientQuery:
    """The `parked.Caller` of one query. It does not keep the encoding of the query in memory."""

    __slots__ = (
        "_all",
        "_began_ns",
        "_hash",
        "_id",
        "_is_repeated",
        "_is_reported",
        "_is_safe",
        "_kind",
        "client",
        "ends_ns",
    )

    def __init__(
        self, queries: RunningQueries, client: Client, message: AskMachine, kind: type, is_safe: bool
    ) -> None:
        self.client, self.ends_ns = client, queries.clock.now_ns() + message.timeout_ns
        self._all, self._id, self._kind, self._is_safe = queries, message.request_id, kind, is_safe
        self._hash, self._is_repeated = hash(message.query), message.is_repeated
        self._began_ns: int | None = None
        self._is_reported = False

    def started(self) -> None:
        queries = self._all
        if self in queries.running:
            return
        queries.running[self] = None
        is_first, self._began_ns = self._began_ns is None, queries.clock.now_ns()
        if self._is_safe:
            return
        call_hash = self._hash if is_first else None
        if (is_first and self._is_repeated) or queries.is_risky(self._kind, call_hash, self._began_ns):
            self.report()
            self.client.flush()

    def report(self) -> None:
        if not self._is_reported:
            self._is_reported = True
            self.client.send(QueryState(self._id, True, self._is_safe))

    def parked(self) -> None:
        self._stop()
        if self._is_reported:
            self._is_reported = False
            self.client.send(QueryState(self._id, False, self._is_safe))
            self.client.flush()

    def finish(self, respond: Callable[[object], None], answer: object) -> None:
        """Send the answer."""
        if self._stop() and isinstance(answer, Unavailable):
            self.report()  # Otherwise the client would conclude that this node cannot begin queries.
        respond(answer)
        if self._is_reported:  # Until the answer is sent, a loss of this node would count against the query.
            self.client.flush()

    def _stop(self) -> bool:
        """Returns whether it was running."""
        queries = self._all
        if self._began_ns is None or self not in queries.running:
            return False
        del queries.running[self]
        if queries.clock.now_ns() - self._began_ns < QUICK_NS:
            queries.routine[self._kind] = self._hash
        else:
            queries.routine.pop(self._kind, None)
        return True
