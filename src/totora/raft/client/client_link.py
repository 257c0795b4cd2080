"""`ClientLink`: the requests of a client process. Each is sent until a node has answered it, and gets exactly one outcome.

    submit, ask -> pending -> flush, once for each iteration of the loop -> Connection -> responses -> outcomes
                      ^--------- another node, the same requests -------'

It is the `Backend` of a client. It handles bytes, not entries. `connection` chooses the node. While nothing is
pending, callers may send their requests themselves (`lender`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, TypeVar

from ...config import Settings
from ...errors import (
    ConfigurationError,
    NodeStopped,
    OutcomeUnknown,
    Overloaded,
    ProtocolError,
    RaftError,
    RangeTooLarge,
    Unavailable,
)
from ...ports import Ports, Timer
from ...types import FAR_NS, Address, LogIndex, Membership, NodeId, Term
from ..api.backend import Deliver
from ..api.commits import WATCHERS_MAX, Watchers
from ..api.futures import new_call_future, new_future, settle
from ..api.ranges import RANGES_MAX, RangeGroup, ResolveRanges
from ..core.batch import Batch
from ..core.configuration import Change
from ..core.messages import Propose, ProposeAccepted, ProposeRejected, RunStatement, StatementAnswered
from ..core.rules import Rule
from ..session.groups import Appended, RequestGroup, Resolve, ResolvePart
from ..session.proposals import Proposals
from ..session.requests import LINEARIZABLE, Level, timeout_ns_of
from ..wire import codec
from ..wire.client import (
    AskMachine,
    AwaitCommit,
    ChangeMembers,
    ClientMessage,
    CommandsDone,
    CommitReached,
    HandedOver,
    HandOver,
    MachineAnswered,
    MembersReport,
    QueryState,
    RangesRead,
    ReadRanges,
    RequestFailed,
    RequestMembers,
    SubscribeResults,
    error_of,
)
from ..wire.entries import EntryCodec
from ..wire.results import decode_answer, decode_results
from .client_stream import ClientEnd
from .connection import ClusterConnection
from .lender import LONE_CALLS_MIN, Lender
from .loan import GiveBack, OwnRequest, Turn
from .pending import PendingRequest, RequestQueue, time_for_node
from .progress import ATTEMPT_NS, Kind
from .routine import RoutineQueries
from .stages import Accepted, CatchingUp, Returning, Serving

R = TypeVar("R")

PAGE_ENTRIES: Final = 4_096
"""The first page of a long read."""

PENDING_QUERIES_MAX: Final = 16_384
PENDING_READS_MAX: Final = 1_024

READS_IN_FLIGHT_MAX: Final = 6
"""Each may be answered by a whole page, and a node drops a receiver that is 64 MiB behind."""

POLL_NS: Final = 750_000_000
"""How long a node may delay its answer to a poll. This is less than `progress.ATTEMPT_NS`, so that a healthy node needs no
other sign of life, and a node without contact to the leader is noticed soon."""

SMALL_BYTES: Final = 4_096
UPLOAD_BYTE_NS: Final = 10_000
"""A node of an earlier release does not report that a request is arriving. It gets this time for each byte of a larger
request (100 kB/s), but at most half of the caller's time."""

_NOT_SERVED: Final = frozenset(("not_leader", "gap", "late", "transfer", "executing"))
"""Rejections after which the node still owes the command."""


class ClientLink:
    """Keeps requests until one of the `nodes` has answered them.

    Every request gets exactly one outcome, at the latest at its deadline or at `close`. Requests belong to this object
    and not to a connection, so the loss of a node only means that they are sent to the next one. That is safe because
    reads change nothing, a proposal keeps its session and its numbers, and a change of the members names the version
    that it applies to. A new kind of request needs such a reason too, or a lost response would make it take effect
    twice.

    A request whose outcome depends on the node is only sent to the client's own node, and so are all later ones. Each
    request begins with `_begin`, which assumes that it does unless it is told otherwise.

    packages: of the state machine of the cluster (`Signature.packages`); None: the client has no state machine.
    """

    def __init__(
        self,
        nodes: Mapping[NodeId, Address],
        entries: EntryCodec[Any],
        ports: Ports,
        settings: Settings,
        packages: frozenset[str] | None = None,
    ) -> None:
        self.clock = ports.clock
        self.random = ports.random
        self._timeout_ns = settings.request_timeout_ns
        self._request_id = ports.random.getrandbits(48)
        new_session = partial(Proposals, ports.random, self._next_request_id, settings.batch_limit_bytes)
        self._proposals = new_session(has_calls=packages is not None)
        self._renewals = new_session(are_renewals=True)
        self._sessions = self._proposals, self._renewals
        self._reads = RequestQueue(self._next_request_id, READS_IN_FLIGHT_MAX)
        self._queries = RequestQueue(self._next_request_id, PENDING_QUERIES_MAX)
        self._polls = RequestQueue(self._next_request_id, WATCHERS_MAX)
        self._pending = self._reads, self._queries, self._polls
        self._open_reads: list[RangeGroup] = []
        self._packages = packages
        self._interface = entries.types.interface
        self._results: tuple[LogIndex, Sequence[object]] = 0, ()
        """Of the commands that are being answered, the first at this index."""
        self._watchers = Watchers(ports.clock, lambda: self._polled_index)
        self._polled_index: LogIndex = 0
        self._polling_after: LogIndex | None = None
        self._commit_index: LogIndex = 0
        self._page_entries = PAGE_ENTRIES
        self._connection = ClusterConnection(
            nodes,
            entries,
            ports,
            settings,
            self._next_request_id,
            welcomed=self._welcomed,
            delivered=self._delivered,
            lost=lambda loss: self._queries.lost(loss, self.clock.now_ns()),
            refused=self._fail_pending,
            changed=self._flush_soon,
        )
        self.lender: Lender | None = None
        """None: callers never send their requests themselves."""
        self._timer: Timer | None = None
        self._timer_ns = 0
        self._flush_scheduled = False
        self._open = False

    def _next_request_id(self) -> int:
        self._request_id += 1
        return self._request_id

    # -- life

    def start(self) -> None:
        self._open = True

    @property
    def is_open(self) -> bool:
        return self._open

    def stay_at_node(self) -> None:
        """Send all further requests to the client's own node."""
        self._begin()
        self._flush_soon()

    @contextmanager
    def only_this_node(self) -> Generator[None]:
        """After `stay_at_node`: within the block, wait for the own node if it fails, instead of using another one."""
        self._connection.keeps_node = True
        try:
            yield
        finally:
            self._connection.keeps_node = False

    async def close(self) -> None:
        """Give every request an outcome, and disconnect."""
        if not self._open:
            return
        if self.lender is not None:
            self.lender.end_loan()
        self._open = False
        if self._timer is not None:
            self._timer.cancel()
        self._fail_pending("the client was closed")
        await self._connection.close()

    def _fail_pending(self, why: str) -> None:
        self._expire(FAR_NS, lambda: why)
        self._watchers.stop(Unavailable(why))

    # -- requests

    def submit(
        self,
        payloads: Sequence[bytes],
        condition: tuple[LogIndex, Term] | None,
        timeout_s: float | None,
        resolve: Callable[[Appended | RaftError], None],
    ) -> None:
        """Append these entries. `resolve` is called once, later. Raises Overloaded, ConfigurationError, Unavailable."""
        self._begin(at_any_node=True)
        self._flush_soon()
        self._proposals.submit(
            payloads,
            condition,
            self.deadline_ns(timeout_s),
            lambda outcome: resolve(self._or_refusal(outcome)),
        )

    def renew(self, payload: bytes, timeout_s: float, resolve: Resolve) -> None:
        self._begin(at_any_node=True)
        self._flush_soon()
        self._renewals.submit((payload,), None, self.deadline_ns(timeout_s), resolve)

    def open_group(
        self, need_bytes: int, limit_bytes: int, timeout_s: float | None, resolve: ResolvePart
    ) -> RequestGroup:
        """A group for requests with one entry each, of this iteration of the event loop. Raises the errors of `submit`."""
        self._begin(at_any_node=True)
        self._flush_soon()
        return self._proposals.open_group(
            need_bytes,
            limit_bytes,
            self.deadline_ns(timeout_s),
            lambda start, stop, outcome: resolve(start, stop, self._or_refusal(outcome)),
        )

    def open_reads(
        self, timeout_s: float | None, resolve: ResolveRanges, level: Level = LINEARIZABLE
    ) -> RangeGroup:
        """A group for ranges to read, of this iteration. `resolve` is called once for each. Raises the errors of `submit`."""
        self._begin()
        group = RangeGroup(
            self.deadline_ns(timeout_s), min(self._room_for_reads(), RANGES_MAX), resolve, level
        )

        def message(id: int, left_ns: int) -> ReadRanges:
            return ReadRanges(id, self._attempt_ns(left_ns), tuple(group.unresolved), *level)

        def respond(count: int, read: RangesRead | RaftError) -> None:
            group.answered(count, read.batches if isinstance(read, RangesRead) else self._or_refusal(read))

        self._open_reads.append(group)
        self._add(self._reads, PendingRequest(message, respond, group), timeout_s)
        return group

    def _attempt_ns(self, left_ns: int) -> int:
        return min(left_ns, self._connection.progress.limit_ns)

    def _room_for_reads(self) -> int:
        room = PENDING_READS_MAX - sum(read.count for read in self._reads.requests.values())
        if room <= 0:
            raise Overloaded(PENDING_READS_MAX, "reads")
        return room

    def _add(self, pending: RequestQueue, request: PendingRequest, timeout_s: float | None) -> None:
        self._flush_soon()
        pending.add(request, self.deadline_ns(timeout_s))

    def admit(self) -> None:
        self._check()
        if self._packages is None:
            raise ConfigurationError("this client knows no state machine: pass machine= to Client")

    def await_results(self, index: LogIndex, count: int, deadline_ns: int, deliver: Deliver) -> None:
        """The results arrived with the response that is being handled now."""
        first_index, outcomes = self._results
        start = index - first_index
        if start >= 0 and start + count <= len(outcomes):
            deliver(outcomes[start : start + count])
        else:
            deliver(OutcomeUnknown(f"committed at {index}; what the machine returned is not known any more"))

    def ask_machine(
        self, query: bytes | None, timeout_s: float | None, respond: Callable[[object], None], level: Level
    ) -> None:
        """Query the state machine of the cluster; None: ask for its version. Raises the errors of `submit`."""
        self._begin(at_any_node=not level.max_age_ns)
        self._ask_machine(query, level, self.deadline_ns(timeout_s), respond)

    def _ask_machine(
        self, query: bytes | None, level: Level, deadline_ns: int, respond: Callable[[object], None]
    ) -> None:
        def message(id: int, wait_ns: int) -> AskMachine:
            timeout_ns = max(1, deadline_ns - self.clock.now_ns())
            return AskMachine(id, wait_ns, query or b"", *level, timeout_ns, has_query=query is not None)

        if query == b"":
            respond = partial(self._empty_query_answered, respond)
        self._ask(message, deadline_ns, respond, query=query)

    def _empty_query_answered(self, respond: Callable[[object], None], answer: object) -> None:
        """A node of an earlier release has answered with its version, which must not pass for the machine's answer."""
        if isinstance(answer, RaftError) or self._connection.knows(Rule.EMPTY_QUERIES):
            respond(answer)
        else:
            respond(
                Unavailable("a node before release 0.8.0 cannot answer an empty query: upgrade the nodes")
            )

    def _ask(
        self,
        message: Callable[[int, int], ClientMessage | RunStatement],
        deadline_ns: int,
        respond: Callable[[Any], None],
        *,
        changes: bool = False,
        is_step: bool = False,
        query: bytes | None = None,
    ) -> None:
        """Send a request with a single response. changes: one node gets all of the time; see `PendingRequest`."""
        if len(self._queries.requests) >= PENDING_QUERIES_MAX:
            raise Overloaded(PENDING_QUERIES_MAX, "queries")
        request = PendingRequest(
            lambda id, left_ns: message(
                id, min(time_for_node(left_ns), FAR_NS if changes else self._attempt_ns(left_ns))
            ),
            lambda _, answer: respond(self._or_refusal(answer)),
            changes=changes,
            is_step=is_step,
            query=query,
        )
        self._flush_soon()
        self._queries.add(request, deadline_ns)

    def ask_version(self, timeout_s: float | None, respond: Callable[[object], None]) -> None:
        self.ask_machine(None, timeout_s, respond, LINEARIZABLE)

    def run_statement(
        self, body: bytes, timeout_s: float | None, respond: Callable[[bytes | RaftError], None]
    ) -> None:
        self._begin(at_any_node=True)
        self._run_statement(body, self.deadline_ns(timeout_s), respond)

    def _run_statement(
        self, body: bytes, deadline_ns: int, respond: Callable[[bytes | RaftError], None]
    ) -> None:
        """A node of an earlier release would close the stream. It is asked for its version instead, to end the request."""

        def message(id: int, left_ns: int) -> RunStatement | AskMachine:
            is_known = self._connection.knows(Rule.SQL_CONNECTIONS)
            return RunStatement(id, left_ns, body) if is_known else AskMachine(id, left_ns, b"")

        def answered(answer: object) -> None:
            if not isinstance(answer, bytes | RaftError):
                answer = Unavailable(
                    "a node before release 0.9.0 cannot serve connections: upgrade the nodes"
                )
            respond(answer)

        self._ask(message, deadline_ns, answered, is_step=True)

    async def read_index(self, timeout_s: float | None) -> LogIndex:
        self._begin()
        self._room_for_reads()
        future: asyncio.Future[RangesRead] = new_future()
        request = PendingRequest(
            lambda id, left_ns: ReadRanges(id, self._attempt_ns(left_ns), (), *LINEARIZABLE),
            lambda _, read: settle(future, self._or_refusal(read)),
        )
        self._add(self._reads, request, timeout_s)
        return (await future).commit_index

    async def await_commit(self, after: LogIndex, timeout_s: float | None = None) -> LogIndex:
        """timeout_s: None: no limit."""
        self._begin()
        self._flush_soon()
        return await self._watchers.wait(after, timeout_s)

    def _poll(self) -> None:
        """Keep one request for commits in flight for all watchers."""
        after = min(self._watchers.waiting.values())
        if self._polling_after is None or after < self._polling_after:
            self._polling_after = after
            poll = PendingRequest(lambda id, _: AwaitCommit(id, POLL_NS, after), partial(self._polled, after))
            self._polls.add(poll, FAR_NS)

    def _polled(self, after: LogIndex, _count: int, outcome: LogIndex | RaftError) -> None:
        if after == self._polling_after:
            self._polling_after = None
        if isinstance(outcome, RaftError):
            self._watchers.stop(outcome)
        elif outcome > self._polled_index:
            self._polled_index = outcome
            self._watchers.committed(outcome)

    async def load_page(
        self, start: LogIndex, end: LogIndex, timeout_s: float | None
    ) -> tuple[Sequence[Batch], LogIndex]:
        """Committed batches from `start` on, up to `end`, and the index to continue at. Pages grow while they fit into a
        response.
        """
        last = min(end, start + self._page_entries - 1)
        while True:
            try:
                batches = await self._read_alone(start, last, timeout_s)
            except RangeTooLarge as error:
                last = error.next_index - 1
                self._page_entries = max(1, error.next_index - start)
            else:
                if last == start + self._page_entries - 1:
                    self._page_entries *= 2
                return batches, last + 1

    async def _read_alone(self, start: LogIndex, end: LogIndex, timeout_s: float | None) -> Sequence[Batch]:
        future: asyncio.Future[Sequence[Batch]] = new_future()
        self.open_reads(timeout_s, lambda _start, _stop, outcome: settle(future, outcome)).add(
            start, end, alone=True
        )
        return await future

    def transfer(self, target: NodeId | None, timeout_s: float | None) -> asyncio.Future[NodeId]:
        """Transfer leadership. The result is the ID of the new leader."""
        self._begin(at_any_node=True)
        return self._awaited(lambda id, left_ns: HandOver(id, left_ns, target), timeout_s, changes=True)

    def members(self, timeout_s: float | None) -> asyncio.Future[Membership]:
        """The members of the cluster."""
        self._begin(at_any_node=True)
        return self._awaited(RequestMembers, timeout_s)

    def change(self, change: Change, timeout_s: float | None) -> asyncio.Future[Membership]:
        """Change the members. The change names the version that it applies to, so it may be sent to several nodes."""
        self._begin()  # It may take minutes, and a move or a return would have to wait for it.
        return self._awaited(lambda id, left_ns: ChangeMembers(id, left_ns, change), timeout_s, changes=True)

    def _awaited(
        self, message: Callable[[int, int], ClientMessage], timeout_s: float | None, *, changes: bool = False
    ) -> asyncio.Future[Any]:
        future: asyncio.Future[Any] = new_call_future()
        self._ask(message, self.deadline_ns(timeout_s), partial(settle, future), changes=changes)
        return future

    def _or_refusal(self, outcome: R | RaftError) -> R | RaftError:
        """If all nodes have rejected this client, its settings are wrong, and waiting does not help."""
        if isinstance(outcome, Unavailable):
            return self._connection.refusal or outcome
        return outcome

    def check_open(self) -> None:
        """Raises NodeStopped unless the client is open."""
        if not self._open:
            raise NodeStopped(
                ConfigurationError("the client is closed, or was never opened: use `async with`")
            )

    def _check(self) -> None:
        """Raises unless a request is possible. Takes the connection back if it is lent."""
        self.check_open()
        if self.lender is not None and self.lender.loan is not None:
            self.lender.end_loan()
        if (refusal := self._connection.refusal) is not None:
            raise refusal

    def _begin(self, *, at_any_node: bool = False) -> None:
        """Prepare for a request. at_any_node: it needs the leader, and has the same outcome at every node."""
        self._check()
        if at_any_node:
            self._connection.checks.leader_needed()
        else:
            self._connection.stay()

    def deadline_ns(self, timeout_s: float | None) -> int:
        return self.clock.now_ns() + (self._timeout_ns if timeout_s is None else timeout_ns_of(timeout_s))

    @property
    def _outstanding(self) -> bool:
        return bool(
            self._proposals.pending
            or self._renewals.waiting
            or self._renewals.in_flight
            or self._reads.requests
            or self._queries.requests
            or self._watchers.waiting
        )

    # -- sending

    def _flush_soon(self) -> None:
        """Send the requests of this iteration of the event loop together. Call it before adding one."""
        self._connection.dial()
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self.clock.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_scheduled = False
        self._proposals.close_group()
        while self._open_reads:
            self._open_reads.pop().room = 0
        if not self._open:
            return
        stage = self._connection.stage
        if isinstance(stage, Serving):
            self._send_or_move(stage)
        elif isinstance(stage, Returning):
            self._continue_return(stage)
        self._arm()

    def _send_or_move(self, stage: Serving) -> None:
        # A move to the leader waits for running queries, which would run again.
        is_moving = stage.move is not None and self._connection.can_move and not self._queries.running
        if is_moving and not self._awaits_outcome():
            self._connection.move()  # `_welcomed` sends everything.
            return
        end = stage.end
        now = self.clock.now_ns()
        if is_moving:  # Further commands would put the move off for ever.
            calls = self._proposals.outgoing_rest(now)
        else:
            calls = self._proposals.outgoing(now, self._commit_index)
        if self._renewals.waiting or self._renewals.in_flight:  # A move may wait for a slow command.
            calls += self._renewals.outgoing(now, self._commit_index)
        for call in calls:
            end.write(codec.encode(call))
            self._command_sent(call, now)
        if self._watchers.waiting:
            self._poll()
        for pending in self._pending:
            if pending.requests:
                self._send_requests(end, pending, now)
        end.flush()

    def _send_requests(self, end: ClientEnd, pending: RequestQueue, now: int) -> None:
        for message in pending.outgoing(now):
            end.write(codec.encode(message))
            self._request_sent(pending, message, now)

    def _continue_return(self, stage: Returning) -> None:
        """Nothing is sent on the way back to the own node. Take the next step when its wait is over."""
        self._connection.hurry(min(self._reads.deadline(), self._queries.deadline()))
        has_reason_to_wait = isinstance(stage, CatchingUp) or self._awaits_outcome()
        if not has_reason_to_wait or self.clock.now_ns() >= stage.until_ns:
            self._connection.move()

    def _command_sent(self, call: Propose, now: int) -> None:
        progress = self._connection.progress
        allowed_ns = max(ATTEMPT_NS, self._attempt_ns(call.remaining_ns))
        progress.sent("command", call.request_id, now, allowed_ns)
        if call.is_renewal:  # It has a session of its own, so that it waits for no command.
            progress.may_overtake(call.request_id)
        else:
            first = self._proposals.in_flight[0]
            # The rest of a proposal that was answered in part precedes proposals that were sent before it.
            if first.is_rest and first.sequence == call.sequence:
                progress.may_overtake(call.request_id)
        if len(call.body) > SMALL_BYTES:
            self._allow_upload(len(call.body), call.remaining_ns, now)

    def _request_sent(self, pending: RequestQueue, message: Any, now: int) -> None:
        progress = self._connection.progress
        allowed_ns = max(ATTEMPT_NS, message.remaining_ns)
        kind: Kind | None = pending.kind_of(message.request_id)
        if isinstance(message, AwaitCommit):  # The node asks the leader after its wait.
            kind = "wait"
            allowed_ns = POLL_NS + progress.limit_ns
        elif isinstance(message, AskMachine) and len(message.query) > SMALL_BYTES:
            self._allow_upload(len(message.query), message.timeout_ns, now)
        if kind is not None:
            progress.sent(kind, message.request_id, now, allowed_ns)

    def _allow_upload(self, size_bytes: int, left_ns: int, now: int) -> None:
        if not self._connection.reports_progress:
            self._connection.progress.in_transit(now + min(size_bytes * UPLOAD_BYTE_NS, left_ns // 2))

    def _awaits_outcome(self) -> bool:
        """Whether a request that changes something was sent. Another node might not have its outcome."""
        if any(proposal.is_sent for proposal in self._proposals.in_flight):
            return True
        return any(request.changes and request.was_sent for request in self._queries.requests.values())

    # -- for the `Lender`

    def allow_loans(self, give_back: GiveBack, is_idle: Callable[[], bool]) -> Lender:
        """Let callers of the state machine send their requests themselves. For the arguments, see `Lender`."""
        assert self._packages is not None, "only commands and queries are sent by their callers"
        self.lender = Lender(self, self._connection, self.clock, give_back, is_idle)
        return self.lender

    @property
    def is_idle(self) -> bool:
        """Whether no request is pending."""
        return not (self._outstanding or self._polls.requests or self._flush_scheduled)

    @property
    def has_only_command(self) -> bool:
        """Whether nothing is pending but one command, which was sent."""
        proposals = self._proposals
        has_others = self._renewals.pending or any(each.requests for each in self._pending)
        is_sent = proposals.pending == len(proposals.in_flight) == 1 and proposals.in_flight[0].is_sent
        return is_sent and not (has_others or self._watchers.waiting or self._flush_scheduled)

    def pause(self, now: int) -> Turn:
        """Stop the timer, and return the numbers of the next request. Call `resume` before any other request."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return Turn(self._request_id + 1, self._proposals.position(now), self._commit_index, {})

    def calls_before(self, turn: Turn) -> int:
        """Before `resume`: how many requests callers have completed since `pause`."""
        return turn.request_id - 1 - self._request_id

    def resume(self, turn: Turn, routine: RoutineQueries) -> None:
        """Continue with the numbers of this turn."""
        self._queries.routine.update(routine)
        self._request_id = turn.request_id - 1
        self._commit_index = turn.commit_index
        if turn.position is not None:
            self._proposals.resume(turn.position)
        elif self._proposals.in_flight:  # That of an open transaction needs the timer again.
            self._flush_soon()

    def adopt(self, request: OwnRequest) -> None:
        """After `resume`: a caller may have sent this request. It gets the same numbers here, so it can be repeated."""
        deadline_ns = request.sent_ns + request.timeout_ns
        respond = request.respond

        def deliver(outcomes: Sequence[object] | RaftError) -> None:
            respond(outcomes if isinstance(outcomes, RaftError) else outcomes[0])

        def resolve(outcome: Appended | RaftError) -> None:
            if isinstance(outcome, RaftError):
                respond(self._or_refusal(outcome))
            else:
                self.await_results(outcome.first_index, 1, deadline_ns, deliver)

        if request.is_statement:
            self._run_statement(request.payload, deadline_ns, respond)
        elif request.level is not None:
            self._ask_machine(request.payload, request.level, deadline_ns, respond)
        else:
            self._flush_soon()
            self._proposals.adopt(request.payload, request.sent_ns, deadline_ns, resolve)
            call = self._proposals.in_flight[-1].call(request.timeout_ns)
            self._command_sent(call, request.sent_ns)
        for message in self._queries.outgoing(request.sent_ns):  # The caller sends it.
            self._request_sent(self._queries, message, request.sent_ns)

    # -- responses

    def _welcomed(self, commit_index: LogIndex) -> None:
        """There is a new stream. Send every pending request again: proposals with the same session and numbers."""
        self._commit_index = max(self._commit_index, commit_index)
        for session in self._sessions:
            session.leader_changed()
        end = self._connection.end
        if end is not None and end.welcome is not None and end.welcome.join_limit_bytes:
            for session in self._sessions:
                session.limit_joining(end.welcome.join_limit_bytes)
        for pending in self._pending:
            pending.send_again(None if end is None else end.process, self.clock.now_ns())
        if self._packages is not None and end is not None:
            end.write(codec.encode(SubscribeResults(self._next_request_id(), self._interface_for(end))))
        self._flush()

    def _interface_for(self, end: ClientEnd) -> bytes:
        """The description of this client's calls; b"": the node has the same calls, or does not compare them."""
        node_digest = 0 if end.welcome is None else end.welcome.interface
        if self._interface is None or node_digest in (0, self._interface.digest):
            return b""
        return self._interface.encoded

    def _delivered(self, node: str, message: codec.WireMessage) -> None:
        lender = self.lender
        if lender is not None and lender.lone_calls >= LONE_CALLS_MIN:
            # Before the caller learns its outcome, and makes the next call.
            self.clock.call_soon(lender.lend)
        owed_ns = self._count_progress(message)
        match message:
            case ProposeAccepted():
                self._commit_index = max(self._commit_index, message.first_index)
                if not self._repeat_for_results(message):
                    self._accepted(message, message.count)
                self._connection.served(message.entry_term)
            case CommandsDone():
                self._done(message)
                self._connection.served(message.entry_term)
            case ProposeRejected():
                self._rejected(message)
            case MachineAnswered():
                answer = decode_answer(message.answer, self._packages or frozenset())
                self._queries.remember(message.request_id, self.clock.now_ns())
                self._queries.answered(node, message.request_id, answer)
                self._connection.served()
            case StatementAnswered():
                self._queries.answered(node, message.request_id, message.body)
                self._connection.served()
            case QueryState():
                self._state_reported(message)
            case MembersReport():
                self._queries.answered(node, message.request_id, message.membership)
            case HandedOver():
                self._queries.answered(node, message.request_id, message.leader_id)
            case RangesRead():
                self._reads.answered(node, message.request_id, message, message.count)
                self._connection.served()
            case CommitReached():
                self._polls.answered(node, message.request_id, message.commit_index)
            case RequestFailed():
                self._failed(node, message, owed_ns)
            case _:
                raise ProtocolError(node, f"sent {type(message).__name__} to a client")
        if self._outstanding or self._connection.can_move or not self._connection.progress.is_idle:
            self._flush_soon()

    def _accepted(self, message: ProposeAccepted | CommandsDone, count: int) -> None:
        for session in self._sessions:
            if session.in_flight:
                session.accepted(message.request_id, message.first_index, message.entry_term, count)

    def _rejected(self, message: ProposeRejected) -> None:
        if message.reason == "executing":
            self._connection.progress.executing(self.clock.now_ns())
        for session in self._sessions:
            session.rejected(message, self.clock.now_ns())

    def _count_progress(self, message: codec.WireMessage) -> int | None:
        """Returns how long the node has owed this message; None: it did not, or a command must be sent again."""
        if isinstance(message, ProposeRejected) and message.reason in _NOT_SERVED:
            return None
        is_served = not isinstance(message, RequestFailed | ProposeRejected)
        request_id = getattr(message, "request_id", 0)
        return self._connection.progress.answered(request_id, self.clock.now_ns(), is_served=is_served)

    def _state_reported(self, state: QueryState) -> None:
        """A query that is running or queued has the whole time of its caller. One that is parked is owed again."""
        self._queries.state_reported(state, self.clock.now_ns())
        if state.do_commands_wait and state.request_id in self._queries.running:
            self._connection.progress.excuse(self.clock.now_ns())  # At another node, it would run again.
        if state.request_id not in self._queries.requests:
            return
        progress = self._connection.progress
        if state.is_running or state.is_queued:
            # Such a query makes a healthy node silent, and leaving would only turn its answer into an error.
            if state.blocks_node and not self._queries.may_repeat(state.request_id):
                progress.blocks(state.request_id)
            else:
                progress.accepted(state.request_id)
        elif self._queries.kind_of(state.request_id) is not None:
            progress.sent("wait", state.request_id, self.clock.now_ns(), progress.limit_ns)

    def _repeat_for_results(self, message: ProposeAccepted) -> bool:
        """Send a proposal again that was accepted without results, if that may bring them. Returns whether it does.

        A node of an earlier release waits for results only until its own timeout, but again for a repeated proposal.
        If it answers quickly, it has no results.
        """
        stage = self._connection.stage
        if self._packages is None or not isinstance(stage, Accepted):
            return False
        if stage.welcome.rules >= Rule.CALL_TIMEOUTS:
            return False
        return self._proposals.repeat(message.request_id, self.clock.now_ns() - ATTEMPT_NS // 2)

    def _done(self, message: CommandsDone) -> None:
        first_index = message.first_index
        self._commit_index = max(self._commit_index, first_index)
        self._results = (
            first_index,
            decode_results(message.results, first_index, self._packages or frozenset()),
        )
        self._accepted(message, message.results.count)
        self._results = 0, ()

    def _failed(self, node: str, message: RequestFailed, owed_ns: int | None) -> None:
        """End the request with its error, or leave the node if another one may be able to answer."""
        error = error_of(message)
        request_id = message.request_id
        was_running = request_id in self._queries.running
        now = self.clock.now_ns()
        if any(pending.failed(node, request_id, error, message.count, now) for pending in self._pending):
            return
        if not isinstance(error, Unavailable | OutcomeUnknown):
            return
        is_wanted = any(request_id in pending.requests for pending in self._pending)
        if not is_wanted and owed_ns is None:
            return  # A query that ran until its caller's timeout says nothing about the node.
        self._queries.given_up(request_id)
        if (
            isinstance(error, Unavailable)
            and owed_ns
            and self._queries.blocked_ns(self.clock.now_ns()) > owed_ns // 2
        ):
            # It has mostly waited for a query of this client, which another node would begin again.
            for pending in self._pending:
                pending.given_up(request_id)
            return
        # A node gives up a little before the client's limit (`time_for_node`).
        used_its_time = (owed_ns or 0) >= self._connection.progress.limit_ns * 7 // 8
        self._connection.give_up(message.text, is_late=was_running or used_its_time)

    # -- time

    def _arm(self) -> None:
        """Keep one timer, which is never late. If it is early, it is set again."""
        when = self._due_ns()
        if when < FAR_NS and (self._timer is None or when < self._timer_ns):
            if self._timer is not None:
                self._timer.cancel()
            self._timer_ns = when
            self._timer = self.clock.call_at(when, self._tick)

    def _due_ns(self) -> int:
        when = min(self._proposals.deadline(), self._connection.deadline())
        if self._renewals.due_ns < when:
            when = min(when, self._renewals.deadline())
        for pending in self._reads, self._queries:
            if pending.requests:
                when = min(when, pending.deadline())
        return when

    def _tick(self) -> None:
        self._timer = None
        if not self._open:
            return
        now = self.clock.now_ns()
        self._expire(now, self._connection.why_waiting)
        self._connection.check_progress()
        self._flush()

    def _expire(self, now: int, why: Callable[[], str]) -> None:
        for pending in (*self._sessions, *self._pending):
            pending.expire(now, why)
