"""`QuerySource`: what `ThreadedQueries` needs from a state that other threads can read while commands change it."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Protocol

from ...errors import RaftError
from ..machine.view import View
from ..machine.waiters import Waiters


@dataclass(slots=True)
class Method:
    """The properties of a query method that decide whether it runs on the event loop or in a thread.

    is_own: whether it is code of totora, and not of the user.
    is_short: whether it is proven to end quickly.
    may_get_thread: whether it runs in a thread, unless it is short.
    is_pinned: whether it reads data of which no earlier version is kept, so that commands must wait until it ends.
    running: the number of its slow calls that are running now.
    """

    name: str
    is_own: bool
    is_short: bool
    may_get_thread: bool
    is_pinned: bool
    running: int = 0


class Reading(Protocol):
    """The state as one group of queries sees it. It is created on the event loop, between two commands."""

    def new_view(self, method: Method) -> View:
        """Create the `View` of one query. Called on the event loop, before the thread begins."""
        ...

    def run(self, job: Callable[[], None]) -> None:
        """Call `job`, which executes the queries. This runs in their thread."""
        ...

    def ask(self, view: View, decode: Callable[[], object], *, is_for_client: bool) -> object:
        """Decode and execute one query, within the job of `run`. Raises the errors of the query.

        is_for_client: the answer is only sent, so it may stay encoded.
        """
        ...

    def keep(self, view: View) -> None:
        """Keep the state for a query that is still running, so that it sees no later command.

        Called on the event loop.
        """
        ...


class QuerySource(Protocol):
    """The queries of one state machine. All methods but `is_passive` are called on the event loop.

    threads_max, threads_per_method_max: see `THREADS_MAX`.
    survives_restore: whether a running query can keep its version while a snapshot replaces the state.
    """

    threads_max: int
    threads_per_method_max: int
    survives_restore: bool

    def analyze(self, message: type) -> Method:
        """Find out how queries of this type must be run. Called once for each type."""
        ...

    def message_to_decode_later(self, query: bytes) -> type | None:
        """Return the type of an encoded query if only its thread may decode it, or else None.

        Raises ValueError or RecursionError if the query is malformed.
        """
        ...

    def ask_for_client(self, ask: Callable[[object], object], query: object) -> object:
        """Call `ask` with a short query of a client. The answer is only sent, so it may stay encoded."""
        ...

    def begin_reading(self, read_time: Callable[[], int] | None) -> Reading:
        """Return the present state for a group of queries.

        read_time: returns the time for a query, in any thread.
        """
        ...

    def pins_all(self) -> bool:
        """Whether commands would wait for any running query, because no unchanged state can be kept for it now."""
        ...

    def waiters(self) -> Iterable[Waiters]:
        """Return the `Waiters` through which commands wake queries.

        A query that waits in none of them runs again after any change.
        """
        ...

    def interrupt_abandoned(self) -> None:
        """Interrupt the work outside of Python, such as SQL statements, of queries that nobody waits for any more.

        This does not wait. It is called repeatedly until those queries end.
        """
        ...

    def is_passive(self, error: RaftError) -> bool:
        """Whether this error can be described and encoded without running code of the user."""
        ...
