"""`ThreadedQueries`: runs the queries of transactional objects that may be slow, on a version of the state.

    a group of ready queries -> a thread, while the event loop waits -> answers
                                          `-> one takes long: it keeps the thread, and the event loop goes on

See docs/design/execution.md#slow-calls.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from ....classes.caller.execution import Execution
from ....classes.declaring.call_types import CallType
from ....classes.declaring.metadata import numbers_of, waiters_of
from ....classes.declaring.state_version import StateVersion
from ....classes.node.user_code.passive import is_passive, is_passive_value
from ....classes.node.user_code.query_code import may_use_plain_objects
from ....classes.node.user_code.short_code import is_short
from ....classes.transactions.query_view import QueryView
from ....classes.transactions.running import HERE
from ....errors import NodeStopped, NotYet, QueryFailed, RaftError, Unavailable
from ....ports import CallInterrupted
from ....types import LogIndex
from ...machine.waiters import Wakes, topic_of
from ...system.rate_limit import RateLimiter
from ...wire.client import error_of, failure
from ...wire.object_entries import name_of_call
from ...wire.results import EncodedAnswer, encode_answer
from ..supervision.naming import REPEAT_NS, Activity
from ..supervision.supervisor import WAIT_NS, SupervisedCall, Supervisor, Terms
from .calls import Calls
from .parked import Query
from .query_runner import Host

if TYPE_CHECKING:
    from ....classes.objects import Objects

THREADS_MAX: Final = 16
THREADS_PER_METHOD_MAX: Final = 4
"""The slow queries that run at a node. Further ones wait. So the calls of one method leave threads for the others.

An abandoned query that does not end counts only for its method."""

GROUP_MAX: Final = 256
"""The queries that a thread gets at once. It begins none after half of the time that the event loop waits."""


@dataclass(slots=True)
class Method:
    """What is known about a query method.

    is_own: it is code of totora. is_short: see `short_code.is_short`. may_get_thread: it gets a thread unless it is short.
    is_pinned: see `QueryView`. running: its slow calls.
    """

    name: str
    is_own: bool
    is_short: bool
    may_get_thread: bool
    is_pinned: bool
    running: int = 0


class EncodedQuery(NamedTuple):
    """A query whose arguments are not passive, so its thread decodes them. decode: raises InvalidRequest."""

    message: type
    decode: Callable[[], object]


class ThreadedQuery:
    """The function `Query.ask` of a query that needs a thread. It returns or raises the outcome that the thread has left.

    waits_until_ns: its `Query.deadline_ns`, which is the caller's timeout while it has begun; None: it has not.
    """

    __slots__ = ("answer", "error", "message", "method", "view", "waits_until_ns")

    def __init__(self, message: object, method: Method) -> None:
        self.message, self.method = message, method
        self.view: QueryView
        self.answer: object = None
        self.error: Exception | None = None
        self.waits_until_ns: int | None = None

    def decoded(self) -> object:
        return self.message.decode() if isinstance(self.message, EncodedQuery) else self.message

    def __call__(self) -> object:
        answer, error, self.answer, self.error = self.answer, self.error, None, None
        if error is not None:
            raise error
        return answer


def _threaded(query: Query) -> ThreadedQuery:
    return cast(ThreadedQuery, query.ask)


def _is_unwanted(query: Query) -> bool:
    return query.caller is not None and query.caller.is_gone


class _Group:
    """The job of a thread. It takes queries from the left of `rest`, and the event loop takes them back from the right."""

    def __init__(self, objects: Objects, queries: list[Query], host: Host) -> None:
        self._objects, self._clock, self._read_time = objects, host.clock, host.read_time
        self.version: Final = StateVersion.of(objects.group)
        for query in queries:
            threaded = _threaded(query)
            threaded.view = QueryView(is_pinned=threaded.method.is_pinned or self.version is None)
        self._first: Final = queries[0]
        self.rest: Final = deque(queries[1:])

    def __call__(self) -> None:
        until_ns, query = self._clock.awake_ns() + WAIT_NS // 2, self._first
        if self.version is not None:
            self.version.show_to(HERE.call)
        with Execution() as execution:
            execution.group, execution.read_time = self._objects.group, self._read_time
            while True:
                execution.query_ns = None
                self._execute(query)
                if not self.rest or self._clock.awake_ns() >= until_ns:
                    return
                try:
                    query = self.rest.popleft()
                except IndexError:  # The event loop was faster.
                    return

    def _execute(self, query: Query) -> None:
        threaded = _threaded(query)
        HERE.call.view, HERE.call.is_for_client = threaded.view, query.caller is not None
        try:
            threaded.answer = self._answer_of(threaded, is_for_client=query.caller is not None)
        except Exception as error:
            threaded.error = error
        except BaseException as error:  # A query has no effect, so it need not end the process.
            is_ours = isinstance(error, CallInterrupted)
            threaded.error = RuntimeError(f"{threaded.method.name} raised {type(error).__name__}")
            threaded.error.__cause__ = None if is_ours else error

    def _answer_of(self, threaded: ThreadedQuery, *, is_for_client: bool) -> object:
        """Describing or encoding an outcome may run code of the user too. So the event loop gets one that needs neither."""
        try:
            answer = self._objects.query(threaded.decoded())
        except QueryFailed as error:
            answer = error
        except RaftError as error:
            if is_for_client and not is_passive_value(error):
                raise error_of(failure(0, error)) from None  # This is all that the client would get of it.
            raise
        except Exception as error:
            answer = QueryFailed(error)
        return EncodedAnswer(encode_answer(answer)) if is_for_client else answer


@dataclass(slots=True, eq=False)
class _Slow:
    """A query that has kept its thread. index: the last entry that it sees.

    wakes, generation: what has been woken since it began, and `Parked.generation` at that time.
    """

    query: Query
    view: QueryView
    call: SupervisedCall
    index: LogIndex
    began_ns: int
    wakes: Wakes
    generation: int

    def activity(self) -> Activity:
        is_pinned = self.view.is_pinned and not self.view.is_outdated
        return Activity(
            "pinned query" if is_pinned else "query in a thread",
            _threaded(self.query).method.name,
            self.index,
        )


class ThreadedQueries:
    """Each query gets exactly one outcome: from its thread, at its timeout, or when its caller or the node gives up.

    A query begins again only if it was not executed on one state: its state was replaced because it was in doubt, or it
    used a plain object in a way that its code does not show.

    slow: the queries that run beside the event loop. They are not in `calls` meanwhile.
    do_commands_wait: committed commands wait for one of them.
    """

    def __init__(self, objects: Objects, calls: Calls, supervisor: Supervisor, host: Host) -> None:
        self._objects, self._calls, self._supervisor, self._host = objects, calls, supervisor, host
        self._clock: Final = host.clock
        self._methods: Final[dict[type, Method]] = {}
        self.slow: Final[list[_Slow]] = []
        self.do_commands_wait = False
        self._former_index: LogIndex = 0
        self._logged: Final = RateLimiter(REPEAT_NS)

    def method_of(self, query: object) -> Method:
        message = query.message if type(query) is EncodedQuery else type(query)
        try:
            return self._methods[message]
        except KeyError:
            method = self._methods[message] = self._analyze(message)
            return method

    def _analyze(self, message: type) -> Method:
        kind = self._objects.kind_of_query(message)
        if self._may_run_code_for_export(kind):
            # It belongs to no object with versions, so commands wait for it.
            return Method(message.__name__, is_own=False, is_short=False, may_get_thread=True, is_pinned=True)
        is_own = self._objects.is_own_query(message)
        is_transactional = kind.replica.__totora_transactional__
        has_plain = not all(each.__totora_transactional__ for each in self._objects.listed.values())
        return Method(
            message.__name__,
            is_own=is_own,
            is_short=(is_transactional or not is_own) and is_short(kind),
            may_get_thread=is_transactional,
            is_pinned=is_transactional and has_plain and may_use_plain_objects(kind),
        )

    def _may_run_code_for_export(self, kind: CallType) -> bool:
        """The description of the records compares each attribute with its initial value. All else of an export uses bytes."""
        program = self._objects.program
        if kind.replica is not program.records or kind.method.name != "describe":
            return False
        places = program.release.places.values()
        return not all(is_passive(each.hint) for each in places if each.store and each.store.keys is None)

    @cached_property
    def _decoded_later(self) -> dict[str, type]:
        """By their names, the messages of the transactional queries whose arguments are not passive."""
        return {
            message.__name__: message
            for message, kind in self._objects.program.queries.items()
            if kind.replica.__totora_transactional__ and not is_passive(message)
        }

    def message_to_decode_later(self, query: bytes) -> type | None:
        """The type of an encoded query, if only its thread may decode it. Raises ValueError, RecursionError."""
        return self._decoded_later.get(name_of_call(query)) if self._decoded_later else None

    def took_long(self, name: str) -> None:
        """A call was slow. If it is a query that looked short, the next ones no longer count as short."""
        for method in self._methods.values():
            if method.name == name:
                method.is_short = False

    # -- running

    def ask_next(self) -> bool:
        """Run the first ready queries that need a thread. Returns False if the event loop has waited its whole time."""
        queries, passed = self._take()
        if not queries:
            return True
        callers = [query.caller for query in queries if query.caller is not None]
        for caller in callers:
            caller.started(in_group=True)
        for caller in callers:
            caller.flush()
        call = SupervisedCall(self._supervisor)
        group, began_ns = _Group(self._objects, queries, self._host), self._clock.now_ns()
        has_ended = call.run(group)
        if not has_ended and group.version is not None:
            group.version.keep()
        with suppress(IndexError):
            while group.rest:
                self._calls.ask_first(group.rest.pop(), after=passed)
                # Unless they were behind a slow one, they begin within a slice. Two more reports would only delay them.
                if (unserved := queries.pop().caller) is not None and not has_ended:
                    unserved.queued()
        if not has_ended:
            self._detach(queries.pop(), call, began_ns)
        for query in queries:
            self._answer(query)
        for caller in callers:
            caller.flush()
        return has_ended

    def _take(self) -> tuple[list[Query], int]:
        """The next group, and the number of other queries between them. Those stay ready, and must run before the next group."""
        calls, queries, passed = self._calls, list[Query](), 0
        for _ in range(GROUP_MAX):
            if passed >= len(calls.ready):
                break
            if type((query := calls.ready[passed]).ask) is not ThreadedQuery:
                passed += 1
                continue
            del calls.ready[passed]
            threaded, method = _threaded(query), _threaded(query).method
            if threaded.waits_until_ns is None:
                threaded.waits_until_ns, query.deadline_ns = query.deadline_ns, query.ends_ns
            if _is_unwanted(query):
                calls.count -= 1
                self._drop(query)
            elif self._has_room(method):
                calls.count -= 1
                queries.append(query)
            else:
                calls.deferred.append(query)
                if query.caller is not None:
                    query.caller.queued()
        return queries, passed

    def _drop(self, query: Query) -> None:
        """If the connection was only reset, the client sends the query again, and that is a new one here."""
        self._calls.parked.unsubscribe(query.number)
        query.respond(Unavailable("the connection of the caller has ended"))

    def _has_room(self, method: Method) -> bool:
        """Pinned queries that overlap must not keep commands waiting for ever."""
        return not self.slow or (
            sum(not slow.call.is_abandoned for slow in self.slow) < THREADS_MAX
            and method.running < THREADS_PER_METHOD_MAX
            and not (
                self.do_commands_wait and (method.is_pinned or StateVersion.of(self._objects.group) is None)
            )
        )

    def _answer(self, query: Query) -> None:
        """Pass the outcome on, as if the query had just run on the event loop."""
        self._end_attempt(query)
        self._calls.ask(query)

    def _end_attempt(self, query: Query) -> None:
        threaded = _threaded(query)
        if threaded.waits_until_ns is not None:
            query.deadline_ns, threaded.waits_until_ns = threaded.waits_until_ns, None

    # -- slow queries

    def _detach(self, query: Query, call: SupervisedCall, began_ns: int) -> None:
        threaded = _threaded(query)
        threaded.view.numbers = numbers_of(self._objects.listed.values())
        threaded.method.running += 1
        wakes = Wakes(waiters_of(each) for each in self._objects.listed.values())
        generation = self._calls.parked.generation
        slow = _Slow(query, threaded.view, call, self._host.readable_index(), began_ns, wakes, generation)
        self.slow.append(slow)
        call.watch(
            Terms(
                slow.activity,
                query.deadline_ns - began_ns,
                partial(self._timed_out, slow),
                partial(self._ended, slow),
                partial(self._review, slow),
                counts_pauses=True,
            )
        )

    def _review(self, slow: _Slow) -> None:
        if not slow.call.is_abandoned and _is_unwanted(slow.query):
            self._abandon(slow)
            self._drop(slow.query)

    def _timed_out(self, slow: _Slow, place: str) -> None:
        query, name, now_ns = slow.query, slow.activity().name, self._clock.now_ns()
        self._abandon(slow)
        # The last attempt of a waiting query has only a moment.
        if not query.is_late and self._logged.allows((name, place), now_ns):
            duration_s = (now_ns - slow.began_ns) / 1e9
            self._host.log("warning", "query_interrupted", call=name, duration_s=duration_s, place=place)
        self._calls.parked.unsubscribe(query.number)
        query.respond(query.refusal or Unavailable(f"{name} did not end within its timeout: {place}"))

    def _abandon(self, slow: _Slow) -> None:
        slow.wakes.stop()
        slow.call.abandon()
        self._make_room()

    def _make_room(self) -> None:
        self.do_commands_wait = False
        self._calls.undefer()
        self._host.wake()

    def _ended(self, slow: _Slow) -> None:
        self.slow.remove(slow)
        query, view, threaded = slow.query, slow.view, _threaded(slow.query)
        slow.wakes.stop()
        threaded.method.running -= 1
        threaded.method.is_pinned |= not view.is_consistent and not slow.call.is_abandoned
        self._make_room()
        self._host.on_end(threaded.method.name, slow.began_ns)
        if slow.call.is_abandoned:
            return
        if self._calls.is_held or not view.is_consistent:
            self._repeat(query)
        elif not isinstance(threaded.error, NotYet):
            self._answer(query)
        else:
            self._wait_for_change(slow, threaded.error)
        if query.caller is not None:
            query.caller.flush()

    def _wait_for_change(self, slow: _Slow, refusal: NotYet) -> None:
        """A command may have woken the key of the query while it ran. Then it must not be parked."""
        query = slow.query
        was_woken = slow.generation != self._calls.parked.generation or (
            slow.view.is_outdated and slow.wakes.include(topic_of(refusal))
        )
        self._end_attempt(query)
        query.is_late = query.is_late or self._clock.now_ns() >= query.deadline_ns
        if query.is_late or not was_woken:
            self._answer(query)
            return
        query.refusal = refusal.with_traceback(None)
        if query.caller is not None:
            query.caller.parked()
        self._repeat(query)

    def _repeat(self, query: Query) -> None:
        """The former thread may still write to the old `ThreadedQuery`, so this makes a new query."""
        old = _threaded(query)
        new = ThreadedQuery(old.message, old.method)
        new.waits_until_ns = old.waits_until_ns
        index = max(query.index, self._former_index)
        self._calls.ask_again(replace(query, ask=new, index=index))
        self._calls.reached(self._host.readable_index())
        self._host.wake()

    # -- events of the applier

    def may_change_state(self) -> bool:
        """Whether the applier may go on. If so, the slow queries see an earlier state from now on."""
        views = [slow.view for slow in self.slow if not slow.call.is_abandoned]
        self.do_commands_wait = any(view.is_pinned and not view.is_outdated for view in views)
        for view in () if self.do_commands_wait else views:
            view.is_outdated = True
        return not self.do_commands_wait

    def state_replaced(self, former_index: LogIndex) -> None:
        """Another thread is about to restore the state. A version of rows stays valid, unless it was in doubt."""
        self._former_index = former_index
        for slow in self.slow:
            slow.view.is_outdated = True
            if not slow.call.is_abandoned and (self._calls.is_held or slow.view.is_pinned):
                self._abandon(slow)
                self._repeat(slow.query)

    def refuse(self, error: Callable[[], RaftError]) -> None:
        """End all slow queries with an error."""
        for slow in list(self.slow):
            if not slow.call.is_abandoned:
                self._abandon(slow)
                slow.query.respond(error())

    def stop(self, cause: BaseException | None) -> None:
        """The node stops, and closes the threads."""
        self.refuse(lambda: NodeStopped(cause))
