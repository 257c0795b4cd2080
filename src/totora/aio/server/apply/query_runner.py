"""`QueryRunner`: runs the queries of a state machine, one at a time and step by step. The applier decides when."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ....machines.running import RUNNING
from ....machines.signature import Signature
from ....machines.steps import Steps, Unfinished, advance
from ....ports import Clock, StateMachine
from ...api.execution import Execution
from .long_calls import LongCalls


class QueryRunner:
    """Runs queries in the thread that creates it.

    on_end: gets the name of each query that has ended or was dropped, and when it began.
    read_time: returns the time for a query.
    unfinished: a query, its remaining steps, and when it began. It must be dropped before the state changes.
    """

    def __init__(
        self,
        machine: StateMachine[Any, Any, Any, Any],
        signature: Signature,
        clock: Clock,
        on_end: Callable[[str, int], None],
        read_time: Callable[[], int] | None,
        long_calls: LongCalls,
    ) -> None:
        self._has_objects: Final = signature.has_objects
        objects = machine if signature.has_objects else None
        self._start: Final[Callable[[Any], object]] = getattr(objects, "start_query", machine.query)
        self._clock, self._on_end, self._long_calls = clock, on_end, long_calls
        self._run: Final = Execution()
        self._run.group, self._run.read_time = objects, read_time
        self.unfinished: tuple[object, Steps[object], int] | None = None

    def ask(self, query: object) -> object:
        """Run the next step of a query. Raises Unfinished if there are more, and the errors of the query."""
        if self.unfinished and self.unfinished[0] is not query:
            self.drop()
        _, steps, began_ns = self.unfinished or (query, None, self._clock.now_ns())
        self.unfinished = self._run.query_ns = None
        if self._has_objects:
            RUNNING[self._run] = None
        long_calls = self._long_calls
        long_calls.turns += 1
        long_calls.query = query
        try:
            return self._start(query) if steps is None else advance(steps)
        except Unfinished as unfinished:
            self.unfinished = query, unfinished.steps, began_ns
            raise
        finally:
            long_calls.query = None
            RUNNING.pop(self._run, None)
            if self.unfinished is None:
                self._on_end(type(query).__name__, began_ns)

    def drop(self) -> None:
        """An unfinished query has timed out, or will begin again."""
        if self.unfinished:
            (query, _, began_ns), self.unfinished = self.unfinished, None
            self._on_end(type(query).__name__, began_ns)
