"""`ThreadedScheduler`: gives a thread to the queries of replicated objects that may be slow."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ....errors import Unavailable
from ....raft.state.apply.parked import Caller
from ....raft.state.apply.query_scheduler import QueryScheduler, _decoded, _invalid
from ....raft.state.apply.threaded_queries import EncodedQuery, ThreadedQueries, ThreadedQuery
from ....raft.wire.entries import EntryCodec
from ...transactions.running import HERE


class ThreadedScheduler(QueryScheduler):
    _in_thread = ThreadedQuery

    def __init__(self, threaded: ThreadedQueries, *others: Any) -> None:
        super().__init__(*others)
        self.threaded: Final = threaded

    def decode(self, query: bytes) -> Any:
        """Decode a query of a client, or leave that to its thread. Raises InvalidRequest."""
        if self._codec is None:
            self._codec = EntryCodec(self._query_type, name="the machine's query type")
        try:
            message = self.threaded.message_to_decode_later(query)
        except (ValueError, RecursionError) as error:
            raise _invalid(error) from error
        if message is None:
            return _decoded(self._codec, query)
        return EncodedQuery(message, partial(_decoded, self._codec, query))

    def judge(self, query: object) -> tuple[bool, bool]:
        method = self.threaded.method_of(query)
        return method.is_own, method.is_short

    def refuse(self, why: str) -> None:
        self.threaded.refuse(lambda: Unavailable(why))

    @property
    def do_commands_wait(self) -> bool:
        return self.threaded.do_commands_wait

    def prepare(self, query: object, caller: Caller | None) -> Callable[[], object]:
        if not (method := self.threaded.method_of(query)).may_get_thread:
            return partial(self.runner.ask, query)
        if method.is_short:
            return partial(self.runner.ask if caller is None else self._ask_for_client, query)
        return ThreadedQuery(query, method)

    def _ask_for_client(self, query: object) -> object:
        HERE.call.is_for_client = True
        try:
            return self.runner.ask(query)
        finally:
            HERE.call.is_for_client = False

    def _ask_in_thread(self) -> bool:
        return self.threaded.ask_next()
