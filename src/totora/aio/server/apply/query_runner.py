"""`QueryRunner`: runs the queries of a state machine, one at a time and step by step. The applier decides when."""

from __future__ import annotations

from typing import Final

from ....machines.store.steps import Steps, Unfinished, advance
from ....machines.transactions.running import HERE
from ...api.execution import Execution
from .local_machine import LocalMachine
from .long_calls import LongCalls
from .threaded_queries import Host


class QueryRunner:
    """Runs queries in the thread that creates it.

    host: its `on_end` gets the name of each query that has ended or was dropped, and when it began.
    unfinished: a query, its remaining steps, and when it began. It must be dropped before the state changes.
    """

    def __init__(self, local: LocalMachine, host: Host, long_calls: LongCalls) -> None:
        self._start, self._running = local.start_query, local.running
        self._clock, self._on_end, self._long_calls = host.clock, host.on_end, long_calls
        self._run: Final = Execution()
        self._run.group, self._run.read_time = local.group, host.read_time
        self.unfinished: tuple[object, Steps[object], int] | None = None

    def ask(self, query: object, is_for_client: bool = False) -> object:
        """Run the next step of a query. Raises Unfinished if there are more, and the errors of the query.

        is_for_client: see `CurrentCall`.
        """
        if self.unfinished and self.unfinished[0] is not query:
            self.drop()
        _, steps, began_ns = self.unfinished or (query, None, self._clock.now_ns())
        self.unfinished = self._run.query_ns = None
        self._running[self._run] = None
        long_calls = self._long_calls
        long_calls.turns += 1
        long_calls.query, HERE.call.is_for_client = query, is_for_client
        try:
            return self._start(query) if steps is None else advance(steps)
        except Unfinished as unfinished:
            self.unfinished = query, unfinished.steps, began_ns
            raise
        finally:
            long_calls.query, HERE.call.is_for_client = None, False
            self._running.pop(self._run, None)
            if self.unfinished is None:
                self._on_end(type(query).__name__, began_ns)

    def drop(self) -> None:
        """An unfinished query has timed out, or will begin again."""
        if self.unfinished:
            (query, _, began_ns), self.unfinished = self.unfinished, None
            self._on_end(type(query).__name__, began_ns)
