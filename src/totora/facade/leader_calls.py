"""`LeaderCalls`: sends the commands and entries of `Leading.apply` and `Leading.propose`."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from ..errors import LeaseLost, NodeStopped, NotLeader, RaftError, Unavailable
from ..raft.api.futures import Ask, asked, settle
from ..raft.api.leadership import Leading
from ..raft.node.requests.requests import Requests
from ..raft.session.groups import Appended, Resolve
from ..types import Entry
from .machine_api import MachineApi, unwrapped


class LeaderCalls:
    """Sends the calls of a node's `Leading` blocks, on the event loop of that node. This implements `LeaderSender`.

    The node encodes the calls and decodes their results as it does for its other calls. Only their session differs
    (`Engine.leading`).

    requests: returns the requests of the node, which exist before any block begins.
    """

    def __init__(self, node: MachineApi[Any, Any, Any, Any], requests: Callable[[], Requests]) -> None:
        self._node: Final = node
        self._requests: Final = requests

    def apply(
        self, lead: Leading, command: Any, timeout_s: float | None, key: str | None
    ) -> asyncio.Future[Any]:
        ask = partial(self._node._command, command, timeout_s, key=key, submit=partial(self._submit, lead))
        return self._asked(lead, ask, unwraps=lead._unwraps_errors or self._node._unwraps_errors)

    def propose(self, lead: Leading, entry: Any, timeout_s: float | None) -> asyncio.Future[Entry[Any]]:
        def ask(respond: Callable[[Entry[Any] | RaftError], None]) -> None:
            def resolve(outcome: Appended | RaftError) -> None:
                if isinstance(outcome, RaftError):
                    respond(outcome)
                else:
                    respond(Entry(outcome.first_index, outcome.term, encoded.values[0]))

            encoded = self._node._appends.encode([entry], None)
            self._submit(lead, encoded.payloads, timeout_s, resolve)
            self._node._warn_if_machine_sends()

        return self._asked(lead, ask, unwraps=False)

    def _asked(self, lead: Leading, ask: Ask, *, unwraps: bool) -> asyncio.Future[Any]:
        """Send a call with `ask` unless its block has ended, and return a future for its outcome.

        unwraps: raise an exception of the machine without CommandFailed.
        """

        def ask_if_leading(respond: Callable[[Any], None]) -> None:
            self._check(lead)
            ask(respond)

        def deliver(future: asyncio.Future[Any], outcome: object) -> None:
            # These errors advise a retry, which cannot succeed in a block that has ended.
            if isinstance(outcome, NotLeader | Unavailable | NodeStopped) and lead.lost.is_set():
                outcome = LeaseLost(
                    f"the leadership or its block has ended, and this call has had no effect: {outcome}"
                )
            settle(future, unwrapped(outcome) if unwraps else outcome)

        return asked(ask_if_leading, deliver)

    def _submit(
        self, lead: Leading, payloads: Sequence[bytes], timeout_s: float | None, resolve: Resolve
    ) -> None:
        # The block may have ended while the command has waited for the cluster's version.
        self._check(lead)
        self._requests().submit_in_term(lead.term, payloads, timeout_s, resolve)

    def _check(self, lead: Leading) -> None:
        """Raise LeaseLost if the block has ended, and count that as a failed write."""
        try:
            lead.check()
        except LeaseLost as error:
            self._requests().count_failure(error)
            raise
