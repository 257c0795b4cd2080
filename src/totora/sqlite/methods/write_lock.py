"""`WriteLock`: tells operators and waiting writers who holds the leader's write lock, and terminates that holder.

Only the field `LockHolder.statement` has any SQL. Faults, log events and the errors of writers have none, because they
can all reach the page of `--http`, which is open to everybody.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Final

from ...errors import Unavailable
from ...raft.core.roles import Leader
from ...raft.links.interface import Client
from ...raft.node.health.metrics import Metric, gauge
from ...raft.node.health.state_health import Fault
from ...raft.session.forwarded import ClientRef
from ...raft.wire.client import Termination
from ...raft.wire.texts import describe_holder, describe_waiting, printable
from ...state.replica.context import Context
from ...types import LockHolder
from ...version_numbers import program_of
from ..schema.redaction import redacted
from .holds import Hold, Holds

LONG_NS: Final = 3_000_000_000
"""The time from which a hold of the write lock, or a wait for it, is reported. Writers give up after 5 s by default."""

BLAMED_NS: Final = 250_000_000
"""The error of a writer names only a holder of at least this age. Behind a younger one, it has waited for others."""

SAMPLE_NS: Final = 500_000_000
"""At this interval the waiting writers are counted, which reads the whole queue."""

NAME_CHARACTERS_MAX: Final = 200
"""The length to which the names of processes and operators are cut. Clients choose them."""


class WriteLock:
    """Describes and terminates the holder of the write lock. Any thread may call the methods that only describe.

    process: the name of this node's own process (`Ports.process`).
    waiting_writers: how many transactions and commands waited for the lock at the last count.
    """

    def __init__(self, context: Context, holds: Holds, process: str) -> None:
        self._context: Final = context
        self._clock: Final = context.clock
        self._state: Final = context.raft.state
        self._holds: Final = holds
        self._process: Final = process
        self._numbers: Final = count(1)
        self._is_taken = False
        self._reported: Hold | None = None
        """The holder that has kept writers waiting for long, until its end is logged.

        It is a fault even after the writers have given up.
        """
        self.waiting_writers = 0
        self._longest_wait_ns = 0
        self._next_sample_ns = 0

    def take(self) -> None:
        """Record that a group of calls begins. Its last call counts as the holder until `release`."""
        self._holds.end_call()
        self._is_taken = True

    def release(self) -> None:
        """Record that the entries of the group are applied, or that the group was given up."""
        if (hold := self._holds.of_call) is not None and hold.id:
            self._look_for_entry(hold)  # Later the log may have forgotten the session of its client.
        self._holds.end_call()
        self._is_taken = False

    def _holder(self) -> Hold | None:
        if not isinstance(self._state.role, Leader):
            return None
        return self._holds.of_migration or (self._holds.of_call if self._is_taken else None)

    def _age_ns(self, hold: Hold) -> int:
        now_ns = self._clock.awake_ns()
        if (seen_ns := hold.seen_ns) is None:
            seen_ns = hold.seen_ns = now_ns
        return now_ns - seen_ns

    def review(self, waits: Callable[[], Iterable[tuple[int, int]]]) -> None:
        """Count the waiting writers, and log a long holder once while they wait, and again after its end.

        Call this at each tick of the node.

        waits: returns pairs of a number of writers, and the nanoseconds for which they have waited.
        """
        if (now_ns := self._clock.awake_ns()) >= self._next_sample_ns:
            self._next_sample_ns, found = now_ns + SAMPLE_NS, list(waits())
            self.waiting_writers = sum(writers for writers, _ in found)
            self._longest_wait_ns = max((waited_ns for _, waited_ns in found), default=0)
        hold = self._holder()
        if (ended := self._reported) is not None and ended is not hold:
            self._reported = None
            self._context.log("info", "write_lock_freed", why=_words_of_end(ended))
        if hold is None or self._age_ns(hold) < LONG_NS or hold is self._reported:
            return
        # During a migration, the leader sends all commands back to their clients, so it cannot count them.
        if self.waiting_writers or hold is self._holds.of_migration:
            self._reported = hold
            self._context.log("warning", "write_lock_held", why=self._words_of_fault(hold))

    # -- describing

    def holder(self) -> LockHolder | None:
        """Describe the holder for the status, or return None if the lock is free."""
        hold = self._holder()
        return None if hold is None else self._describe(hold, redacted(hold.statement))

    def blame(self) -> str:
        """Return a sentence about the holder for the error of a waiting writer, or "" if no holder is to blame."""
        if (hold := self._holder()) is None or self._age_ns(hold) < BLAMED_NS:
            return ""
        return describe_holder(self._describe(hold))

    @property
    def _id_prefix(self) -> str:
        """The beginning of all valid IDs. Each term has only one leader, so no other node or start repeats an ID."""
        return f"{self._state.current_term}-"

    def _describe(self, hold: Hold, statement: str = "") -> LockHolder:
        if not hold.id.startswith(self._id_prefix):
            hold.id = f"{self._id_prefix}{next(self._numbers)}"
            self._holds.remember(hold)
        return LockHolder(
            id=hold.id,
            name=hold.name,
            client=self._client_of(hold),
            duration_s=self._age_ns(hold) / 1e9,
            statement=printable(statement) or None,
        )

    def _client_of(self, hold: Hold) -> str | None:
        process, route = hold.process, ""
        match hold.origin:
            case None:
                return None
            case ClientRef(key=Client() as client):
                process = process or client.process
                route = "" if client.stream is None else f" at {client.stream.peer}"
            case origin if origin == self._state.id:
                process = self._process or f"the process of node {origin}"
            case origin:
                route = f" through node {origin}"
        # The process may be unknown, because a follower does not pass on who has called a method.
        return printable(process[:NAME_CHARACTERS_MAX] or "a client") + route

    def _words_of_fault(self, hold: Hold) -> str:
        holder = self._describe(hold)
        remedy = f"; `totora terminate {holder.id}` rolls it back" if hold.is_open else ""
        if hold is self._holds.of_migration:  # Its writers wait at their clients, and are not counted.
            return f"keeps writers waiting: {describe_holder(holder)}{remedy}"
        waiting = describe_waiting(self.waiting_writers)
        return f"has kept writers waiting: {describe_holder(holder)}, and {waiting} now{remedy}"

    def faults(self) -> Iterator[Fault]:
        if (hold := self._holder()) is not None and hold is self._reported:
            yield Fault("write_lock", self._words_of_fault(hold))
        elif (waited_ns := self._longest_wait_ns) >= LONG_NS:
            remedy = "`totora status` names the holder, and the busiest clients"
            yield Fault(
                "write_lock",
                f"has kept a writer waiting for the write lock for {waited_ns / 1e9:.0f} s: {remedy}",
            )

    def metrics(self) -> Iterator[Metric]:
        yield gauge(
            "totora_waiting_writers",
            "Transactions and commands that wait for the write lock at this leader.",
            self.waiting_writers,
        )
        yield gauge(
            "totora_longest_write_wait_seconds",
            "For how long the oldest of the waiting writers has waited for the write lock; 0: none waits.",
            self._longest_wait_ns / 1e9,
        )

    # -- terminating

    def terminate(self, id: str, operator: str) -> Termination:
        """Terminate the holder with this ID unless it has ended, and return its outcome. A repetition does no harm.

        Raises Unavailable until the outcome is committed, because only then is the lock free. Before that, a new leader
        could also run the holder again.
        """
        if not isinstance(self._state.role, Leader):
            raise Unavailable("the leader has changed")
        hold = next((each for each in list(self._holds.named.values()) if each.id == id), None)
        # Another leader may since have run the holder of an earlier term again, with another outcome.
        if hold is None or not id.startswith(self._id_prefix):
            return "unknown"
        if hold is self._holder() and hold.is_open and not hold.termination:
            operator = printable(operator[:NAME_CHARACTERS_MAX])
            hold.terminate(operator)
            if hold.termination:
                holder = describe_holder(self._describe(hold))
                self._context.log("warning", "write_lock_terminated", operator=operator, holder=holder)
        if hold.termination and hold.is_open:
            raise Unavailable(
                f"{hold.name} will be rolled back at its next statement, which it has not reached yet"
            )
        self._look_for_entry(hold)
        if hold.logged_index is None or hold.logged_index > self._state.commit_index:
            raise Unavailable(f"{hold.name} is ending, but its outcome is not committed yet")
        if hold.termination:
            return "terminated"
        return "committed" if hold.has_written else "ended"

    def _look_for_entry(self, hold: Hold) -> None:
        """Set `logged_index` if the log now has the outcome of this holder."""
        if hold.logged_index is None and self._is_logged(hold):
            hold.logged_index = self._state.log.last_index

    def _is_logged(self, hold: Hold) -> bool:
        summary = self._state.log.summary
        if isinstance(hold.call, int):
            if hold.has_written:
                return program_of(summary.machine_version) >= hold.call
            return hold is not self._holder()
        session, sequence = hold.call
        return (known := summary.sessions.get(session)) is not None and sequence < known.next_sequence


def _words_of_end(hold: Hold) -> str:
    """Describe the end of a holder, so that an operator who reads the log does not try to terminate it."""
    words = f"no longer waits for {hold.name} (ID {hold.id}), which has given up the write lock"
    return f"has rolled back {hold.name} (ID {hold.id}), because {hold.loss}" if hold.loss else words
