"""`Connections`: the parts of a node that serve SQL connections. A client never loads this module."""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from msgspec.structs import replace

from ....raft.node.health.metrics import Metric, Sample, counter
from ....raft.node.requests.statements import Respond
from ....types import NodeStatus
from ..local.confirmer import Confirmer
from ..steps import fetch_in
from .kept_results import KeptResults
from .turns import Turns


class Connections(NamedTuple):
    """Passes each message of a connection to the part that serves it, as the node's `StepTaker`.

    turns: executes the statements of transactions.
    results: keeps the files of large results.
    confirmer: tells the processes of this host when they may read the node's file.
    """

    turns: Turns
    results: KeptResults
    confirmer: Confirmer

    def take(self, body: bytes, respond: Respond, is_gone: Callable[[], bool], is_repeated: bool, /) -> None:
        if (fetch := fetch_in(body)) is None:
            self.turns.take(body, respond, is_gone, is_repeated)
        else:
            self.turns.note_fetch(fetch.transaction)
            self.results.take(fetch, respond)

    def is_for_this_node(self, body: bytes, /) -> bool:
        """Whether this message fetches the result of a read outside of a transaction, which any node may have answered."""
        return (fetch := fetch_in(body)) is not None and not fetch.transaction

    def tick(self) -> None:
        self.results.remove_unused()
        self.confirmer.review()

    def describe(self, status: NodeStatus) -> NodeStatus:
        open_ns = self.turns.open_ns
        return replace(status, open_transaction_s=None if open_ns is None else open_ns / 1e9)

    def metrics(self) -> Iterable[Metric]:
        open_ns = self.turns.open_ns
        yield counter(
            "totora_local_confirmations",
            "How often this node has told a process of its host that its SQLite file is current.",
            self.confirmer.confirmations,
        )
        yield Metric(
            "totora_open_transaction_seconds",
            "gauge",
            "For how long this leader has kept the transaction of a connection open; 0: none is open.",
            (Sample((open_ns or 0) / 1e9),),
        )
