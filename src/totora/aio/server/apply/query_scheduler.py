"""`QueryScheduler`: decides when the queries of a state machine run, so that neither they nor the commands starve."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ....errors import InvalidRequest
from ....ports import Clock
from ....types import LogIndex
from ....wire.entries import EntryCodec
from .calls import Calls
from .local_machine import AnyLocalMachine
from .long_calls import LongCalls
from .parked import Caller, Query
from .query_runner import QueryRunner


class QueryScheduler:
    """Gives queries as much time between two slices of commands as one such slice has.

    slice_steps, slice_ns: the limits of a slice. on_end: see `QueryRunner`.
    """

    def __init__(
        self,
        local: AnyLocalMachine,
        calls: Calls,
        clock: Clock,
        slice_steps: int,
        slice_ns: int,
        on_end: Callable[[str, int], None],
        long_calls: LongCalls,
    ) -> None:
        self._calls, self._clock = calls, clock
        self._slice_steps, self._slice_ns = slice_steps, slice_ns
        self.runner: Final = QueryRunner(local.machine, local.signature, clock, on_end, long_calls)
        self._query_type = local.signature.query
        self._codec: EntryCodec[Any] | None = None
        # The time that queries have taken outside a slice since the last one ended.
        self._asked_ns = 0

    def decode(self, query: bytes) -> Any:
        """Decode a query of a client. Raises InvalidRequest."""
        if self._codec is None:
            self._codec = EntryCodec(self._query_type, name="the machine's query type")
        try:
            return self._codec.decode(query)
        except ValueError as error:
            raise InvalidRequest(f"this is not a query of the state machine: {error}") from error

    @property
    def has_ready(self) -> bool:
        return bool(self._calls.ready) and not self._calls.is_held

    def ask_later(
        self,
        index: LogIndex,
        query: object,
        deadline_ns: int,
        respond: Callable[[Any], None],
        caller: Caller | None,
    ) -> None:
        """Ask once the entries up to `index` are executed."""
        self._calls.await_index(index, deadline_ns, partial(self.runner.ask, query), respond, caller)

    def ask_soon(
        self,
        index: LogIndex,
        query: object,
        deadline_ns: int,
        respond: Callable[[Any], None],
        caller: Caller | None,
        is_busy: bool,
    ) -> None:
        """Ask at once, unless a command is unfinished (`is_busy`), or queries have used the time of a slice."""
        calls = self._calls
        if calls.ready or is_busy or self._asked_ns >= self._slice_ns:
            self.ask_later(index, query, deadline_ns, respond, caller)
            calls.reached(index)
        else:
            began_ns = self._clock.now_ns()
            calls.ask(Query(index, 0, deadline_ns, partial(self.runner.ask, query), respond, caller))
            self._asked_ns += self._clock.now_ns() - began_ns

    def answer(self) -> None:
        """Answer ready queries for one slice."""
        until_ns, continued = self._clock.now_ns() + self._slice_ns, self.runner.unfinished
        for _ in range(self._slice_steps):
            self._calls.ask_next()
            if not self.has_ready or self._clock.now_ns() >= until_ns:
                return
            if continued and self.runner.unfinished is None:  # Commands go before the next long query.
                return

    def end_slice(self) -> None:
        self._asked_ns = 0
