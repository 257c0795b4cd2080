"""`Readers`: what a stored machine offers if its queries can run beside its commands. Only `SqliteMachine` does."""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol


class QueryGroup(Protocol):
    """Queries that one thread runs in a row. They share a state, so all must be ready before the first begins."""

    def run[T](self, method: Callable[[object], T], query: object) -> T:
        """Call `method` with a query, on one committed state of the data.

        Raises its errors, and CallInterrupted if the query is interrupted.
        """
        ...

    def close(self) -> None: ...


class Readers(Protocol):
    """Runs the queries of a stored machine beside its commands. Any thread may use it.

    do_commands_wait: the thread of the machine waits for the running queries.
    overdue: the names of those that it has interrupted after that wait. The node removes and logs them.
    """

    do_commands_wait: bool
    overdue: deque[str]

    def new_group(self, is_abandoned: Callable[[], bool]) -> QueryGroup: ...

    def interrupt_abandoned(self) -> None:
        """Interrupt the SQL of abandoned queries, without waiting. It is called repeatedly until they end."""
        ...


class QueryThreads(NamedTuple):
    """How many queries may run at once: in total, and of one type."""

    readers: Readers
    total_max: int
    per_method_max: int
